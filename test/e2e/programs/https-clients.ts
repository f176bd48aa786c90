// Continuous HTTPS load, run under Node until SIGTERM: two keep-alive clients, one HTTP/2 client,
// and two clients with a new connection per request. Prints each server certificate when it first
// appears, and the outcome as the last line.
import { connect } from "node:http2";
import { Agent, get } from "node:https";
import { connect as connectTls, type TLSSocket } from "node:tls";

export interface ClientsJob {
  readonly address: string;
  readonly host: string;
  readonly path: string;
  /** The trusted CA certificates, as concatenated PEM. */
  readonly authority: string;
}
export interface ClientsOutcome {
  readonly succeeded: number;
  /** Failed requests, and persistent connections that the server closed. */
  readonly lost: readonly string[];
  /** SHA-256 fingerprints of the server's certificates, in order of first appearance. */
  readonly certificates: readonly string[];
}

const { address, host, path, authority } = JSON.parse(process.argv[2] ?? "") as ClientsJob;
let isOver = false;
let succeeded = 0;
const lost: string[] = [];
const certificates = new Set<string>();

function count(status: number | undefined, socket: TLSSocket): void {
  const fingerprint = socket.getPeerCertificate().fingerprint256;
  if (fingerprint !== undefined && !certificates.has(fingerprint)) {
    certificates.add(fingerprint);
    process.stdout.write(`shown ${fingerprint}\n`);
  }
  if (status !== 201) lost.push(`status ${status}`);
  else if (succeeded++ === 0) process.stdout.write("begun\n");
}

function send(agent: Agent): Promise<TLSSocket | undefined> {
  return new Promise((resolve) => {
    const options = { agent, host: address, servername: host, ca: authority, path };
    const request = get({ ...options, headers: { host } }, (response) => {
      const socket = response.socket as TLSSocket;
      count(response.statusCode, socket);
      response.resume().on("end", () => resolve(socket));
    });
    request.on("error", (error) => {
      lost.push(error.message);
      resolve(undefined);
    });
  });
}

async function client(keepAlive: boolean): Promise<void> {
  const agent = new Agent({ keepAlive, maxSockets: 1, maxCachedSessions: 0 });
  const first = await send(agent);
  while (!isOver) {
    const socket = await send(agent);
    if (keepAlive && socket !== first) lost.push("a connection that was kept");
  }
  agent.destroy();
}

async function clientOfHttp2(): Promise<void> {
  const tls = { host: address, port: 443, servername: host, ca: authority, ALPNProtocols: ["h2"] };
  const socket = connectTls(tls);
  const session = connect(`https://${host}`, { createConnection: () => socket });
  session.on("error", (error) => lost.push(`HTTP/2: ${error.message}`));
  session.on("goaway", () => lost.push("a connection of HTTP/2"));
  while (!isOver && !session.destroyed)
    await new Promise<void>((resolve) => {
      const request = session.request({ ":path": path });
      request.on("response", (fields) => count(fields[":status"], socket));
      request.on("error", (error) => lost.push(`HTTP/2: ${error.message}`));
      request.on("close", resolve).resume();
    });
  session.close();
}

process.on("SIGTERM", () => {
  isOver = true;
});
await Promise.all([...[true, true, false, false].map(client), clientOfHttp2()]);
const outcome: ClientsOutcome = { succeeded, lost, certificates: [...certificates] };
process.stdout.write(JSON.stringify(outcome));
