// Sends audit records as syslog over TLS (RFC 5425). Syslog has no acknowledgements, and a
// completed write only proves that the local kernel has the bytes. So each batch has its own
// connection, and the closure of RFC 5425 4.4 confirms it:
//
//   handshake -> write -> the server stays connected for SETTLE_MS -> close_notify -> the server closes
//
// A server reads close_notify only after all messages. Any other order of events fails the batch.
// It uses no forward proxy, whose own close would confirm a batch that the server never read.
import { connect as connectTcp, isIP, type Socket } from "node:net";
import { Duplex } from "node:stream";
import { connect, type TLSSocket } from "node:tls";
import { readHostCas } from "#agent/io/external/host-cas.ts";
import type { ClientTls } from "#agent/io/http-client.ts";
import { octetCounted, serverOf, syslogHeader } from "./syslog.ts";

/** Time for a server to reject the client's certificate, and to write the messages out. */
const SETTLE_MS = 1_000;
const HANDSHAKE_TIMEOUT_MS = 10_000;
const TRANSFER_TIMEOUT_MS = 60_000;

export interface SyslogTarget {
  /** `tls://HOST:PORT`. The port defaults to 6514. */
  readonly address: string;
  readonly facility: number;
  readonly tls: ClientTls;
  readonly signal: AbortSignal;
}

/** Resolves once the server has read all lines. After a rejection, it may have any part of them. */
export async function sendOverTls(target: SyslogTarget, lines: readonly string[]): Promise<void> {
  const ca = target.tls.ca ?? (await readHostCas());
  target.signal.throwIfAborted();
  const server = serverOf(new URL(target.address), 6514);
  const name = isIP(server.host) === 0 ? { servername: server.host } : {};
  const tcp = connectTcp(server);
  try {
    const options = { ...server, ...name, ...target.tls, ca, rejectUnauthorized: true };
    await transfer(tcp, connect({ ...options, socket: streamOf(tcp) }), target, lines);
  } finally {
    tcp.on("error", () => undefined).destroy(); // a late error concerns no batch
  }
}

async function transfer(
  tcp: Socket,
  socket: TLSSocket,
  { facility, signal }: SyslogTarget,
  lines: readonly string[],
): Promise<void> {
  const { promise, resolve, reject } = Promise.withResolvers<void>();
  const expire = (): void => reject(new Error("the syslog server does not respond"));
  const abort = (): void => reject(signal.reason);
  let deadline = setTimeout(expire, HANDSHAKE_TIMEOUT_MS);
  let settling: ReturnType<typeof setTimeout> | undefined;
  let isClosing = false;
  const closedEarly = (): void =>
    reject(new Error("the syslog server closed the connection before the end of the batch"));
  signal.addEventListener("abort", abort);
  tcp.on("error", reject).on("close", closedEarly);
  tcp.on("end", () => (isClosing ? resolve() : closedEarly()));
  socket.on("error", reject).resume();
  socket.on("end", () => isClosing || closedEarly());
  socket.once("secureConnect", () => {
    clearTimeout(deadline);
    deadline = setTimeout(expire, TRANSFER_TIMEOUT_MS);
    const header = syslogHeader(facility, "audit");
    socket.write(octetCounted(lines.map((line) => header + line)), (cause) => {
      if (cause) return reject(cause);
      settling = setTimeout(() => {
        isClosing = true;
        socket.end();
      }, SETTLE_MS);
    });
  });
  try {
    await promise;
  } finally {
    clearTimeout(deadline);
    clearTimeout(settling);
    signal.removeEventListener("abort", abort);
    socket.destroy();
  }
}

/**
 * Hides the TCP socket from the TLS layer, so that it still emits its own events. Deno's TLS socket
 * reports a reset as an orderly end, which would confirm a batch that a killed server never read.
 */
function streamOf(tcp: Socket): Duplex {
  const stream = new Duplex({
    read: () => undefined,
    write: (bytes, _encoding, done) => void tcp.write(bytes, done),
    final: (done) => void tcp.end(done),
  });
  tcp.on("data", (bytes) => stream.push(bytes));
  return stream.on("error", (cause) => tcp.destroy(cause));
}
