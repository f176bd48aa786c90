// An independent HBONE client that behaves like Istio's ztunnel: node:http2 over node:tls, with a
// certificate of the mesh's CA, TLS 1.3, ALPN `h2` and no SNI. `hbone-client.mjs JOB` sends one
// CONNECT and prints the outcome.
import { connect as connectHttp2 } from "node:http2";
import { connect } from "node:tls";

export interface HboneJob {
  readonly host: string;
  readonly authority: string;
  readonly certificates: readonly string[];
  readonly keyPem: string;
  /** The SNI. None is sent by default. */
  readonly servername?: string;
  /** Sent through the tunnel `times` times, followed by a half-close. */
  readonly send: string;
  readonly times?: number;
  /**
   * If set, the payload is sent as the body of HTTP/2 POSTs to this path, on one connection inside
   * the tunnel. The responses must echo it.
   */
  readonly path?: string;
}

export interface HboneOutcome {
  /** The server's SPIFFE ID. */
  readonly peer: string;
  readonly status: number;
  readonly bytes: number;
  /** The last bytes received. */
  readonly tail: string;
  readonly error: string;
}

const TAIL_CHARS = 20_000;
/** The number of concurrent POSTs. */
const POSTS = 20;

const job = JSON.parse(process.argv[2] ?? "{}") as HboneJob;
const outcome = { peer: "", status: 0, bytes: 0, tail: "", error: "" };
const done = (error = ""): never => {
  console.log(JSON.stringify({ ...outcome, error }));
  process.exit(0);
};
const socket = connect({
  host: job.host,
  port: 15_008,
  key: job.keyPem,
  cert: job.certificates.join("\n"),
  ALPNProtocols: ["h2"],
  minVersion: "TLSv1.3",
  rejectUnauthorized: false, // SPIFFE certificates have no host names, so the test compares the ID in the outcome
  ...(job.servername === undefined ? {} : { servername: job.servername }),
});
socket.on("secureConnect", () => {
  outcome.peer = (socket.getPeerCertificate().subjectaltname ?? "").replace("URI:", "");
});
const session = connectHttp2(`https://${job.host}:15008`, { createConnection: () => socket });
session.on("error", (error: Error & { code?: string }) => done(error.code ?? error.message));
const fields = { baggage: "k8s.namespace.name=shop", forwarded: "for=192.0.2.1" };
const connectTo = { ":method": "CONNECT", ":authority": job.authority, ...fields };
const stream = session.request(connectTo, { endStream: false });
stream.on("response", (headers) => {
  outcome.status = Number(headers[":status"]);
  if (outcome.status !== 200) return;
  if (job.path !== undefined) return void postAll(job.path);
  for (let i = 0; i < (job.times ?? 1); i++) stream.write(job.send);
  stream.end();
});
if (job.path === undefined) stream.on("data", record);
stream.on("error", (error: Error & { code?: string }) => done(error.code ?? error.message));
stream.on("close", () => done());

function record(piece: Buffer): void {
  outcome.bytes += piece.length;
  outcome.tail = (outcome.tail + piece.toString("latin1")).slice(-TAIL_CHARS);
}

/** Sets `tail` to each response's status and whether it echoed the whole body. */
async function postAll(path: string): Promise<void> {
  const inner = connectHttp2("http://web", { createConnection: () => stream });
  inner.on("error", (error) => done(error.message));
  const body = job.send.repeat(job.times ?? 1);
  const posts = Array.from({ length: POSTS }, async () => {
    const post = inner.request({ ":method": "POST", ":path": path });
    post.end(body);
    let status = 0;
    post.on("response", (headers) => {
      status = Number(headers[":status"]);
    });
    let text = "";
    for await (const piece of post) text += piece;
    return `${status} ${text === body}`;
  });
  outcome.tail = (await Promise.all(posts)).join(", ");
  done();
}
