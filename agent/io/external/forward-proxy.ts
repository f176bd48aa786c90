// Connects through a forward proxy: by CONNECT for TLS (RFC 9110 9.3.6), and otherwise to the proxy
// itself. We do not use https-proxy-agent, which passes a proxy's refusal on as the server's response.
import type { Socket } from "node:net";
import type { ConnectionOptions } from "node:tls";
import { codeOf, messageOf } from "#agent/base/errors.ts";
import { ipFamily } from "#agent/base/net/ip-text.ts";
import { readHostCas } from "./host-cas.ts";
import { authorityOf, type Destination, type ForwardProxy } from "./proxy-environment.ts";

const HEAD_BYTES_MAX = 16_384;

/**
 * For a TLS destination, resolves with a tunnel in which the caller starts TLS. `signal` ends only
 * the attempt. Rejects with an error that names the proxy, and quotes nothing from its response.
 */
export async function dialProxy(
  proxy: ForwardProxy,
  destination: Destination,
  signal: AbortSignal,
): Promise<Socket> {
  try {
    const { host, port } = proxy;
    const socket = proxy.isTls
      ? await dialTls({ host, port, ca: await readHostCas() }, signal)
      : await dialTcp(proxy, signal);
    if (!destination.isTls) return socket;
    const authority = authorityOf(destination);
    const fields = Object.entries({ host: authority, "user-agent": "ironmesh", ...proxy.headers });
    const lines = fields.map(([name, value]) => `${name}: ${value}\r\n`);
    socket.write(`CONNECT ${authority} HTTP/1.1\r\n${lines.join("")}\r\n`);
    return await until(socket, signal, (done) => readTunnelResponse(socket, destination, done));
  } catch (cause) {
    throw new Error(`${proxy.label}: ${messageOf(cause) || codeOf(cause)}`);
  }
}

/** Explains a proxy's status, with the next action. */
export const refusalText = (status: number, destination: Destination): string =>
  `status ${status} for ${authorityOf(destination)}; ${
    status === 407
      ? "check the user and password in its URL"
      : "allow that address in the proxy, or add it to NO_PROXY"
  }`;

function readTunnelResponse(socket: Socket, destination: Destination, done: Done): void {
  let head = "";
  socket.on("data", function read(bytes: Buffer) {
    head += bytes.toString("latin1");
    const end = head.indexOf("\r\n\r\n");
    if (end < 0 && head.length <= HEAD_BYTES_MAX) return;
    socket.off("data", read);
    const status = Number(/^HTTP\/1\.[01] (\d{3})\b/.exec(head)?.[1]);
    if (status >= 300) return done(new Error(refusalText(status, destination)));
    // In TLS the client sends first, so nothing may follow the head.
    const isValid = status >= 200 && end + 4 === head.length;
    done(isValid ? undefined : new Error("its response to CONNECT is malformed"));
  });
}

/** Resolves once connected. */
export function dialTcp({ host, port }: Destination, signal: AbortSignal): Promise<Socket> {
  const socket = process.getBuiltinModule("node:net").connect({ host, port });
  return until(socket, signal, (done) => socket.once("connect", () => done()));
}

/** Resolves once the peer is verified. `options.socket` may be a tunnel. */
export function dialTls(
  options: ConnectionOptions & { readonly host: string },
  signal: AbortSignal,
): Promise<Socket> {
  const name = ipFamily(options.host) === 0 ? { servername: options.host } : {};
  const { connect } = process.getBuiltinModule("node:tls");
  const socket = connect({ ...name, ...options, rejectUnauthorized: true });
  return until(socket, signal, (done) => socket.once("secureConnect", () => done()));
}

type Done = (error?: Error) => void;

/** Waits for one step of connecting. Destroys the socket after a failure. */
async function until(
  socket: Socket,
  signal: AbortSignal,
  start: (done: Done) => void,
): Promise<Socket> {
  const { promise, resolve, reject } = Promise.withResolvers<Socket>();
  const abort = (): void => reject(signal.reason);
  socket.on("error", reject).once("close", () => reject(new Error("the connection closed")));
  signal.addEventListener("abort", abort);
  if (signal.aborted) abort();
  start((error) => (error === undefined ? resolve(socket) : reject(error)));
  try {
    return await promise;
  } catch (cause) {
    socket.destroy();
    throw cause;
  } finally {
    signal.removeEventListener("abort", abort);
  }
}
