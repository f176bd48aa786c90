// The error of a listener that cannot be opened, with a remedy for each errno.

/** Thrown when a listener cannot be opened. The message names the address and the remedy. */
export class CannotListen extends Error {
  /** The errno name, such as EADDRINUSE. */
  readonly code: string;

  constructor(address: string, port: number, code: string) {
    const where = address.includes(":") ? `[${address}]:${port}` : `${address}:${port}`;
    super(`cannot listen on ${where}: ${code}; ${hintFor(code, port)}`);
    this.code = code;
  }
}

function hintFor(code: string, port: number): string {
  if (code === "EACCES") return "use a port above 1023, or grant CAP_NET_BIND_SERVICE";
  if (code === "EPERM") return "the agent needs CAP_NET_ADMIN for transparent sockets";
  if (code !== "EADDRINUSE") return "use an address of this host (`ip address` lists them)";
  return `another process has port ${port}: stop it (\`ss -ltunp 'sport = :${port}'\` names it) and start again`;
}
