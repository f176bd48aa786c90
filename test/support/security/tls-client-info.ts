import type { TLSSocket } from "node:tls";

/** What a client told a server by TLS: the server name, and the names in its certificate. */
export function tlsClientInfo(socket: TLSSocket): string {
  const { servername } = socket as unknown as { readonly servername: string | false };
  const names = (socket.getPeerCertificate() as { subjectaltname?: string }).subjectaltname;
  return `${servername} ${names ?? "nobody"}`;
}
