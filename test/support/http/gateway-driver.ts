// Drives a gateway between HTTP/2 clients and the agent of the app's host, without kernel and TLS.
// Each batch has a hundred concurrent streams on each of eight connections.
import { bytesOf } from "#agent/base/bytes.ts";
import type { StreamHandler } from "#agent/base/net/net.ts";
import { FLAG, FRAME, PREFACE } from "#agent/protocol/http2/frames/frame.ts";
import {
  FRAME_HEADER_BYTES,
  type Frame,
  readFrameHeader,
  FRAME as STREAM_FRAME,
  WORD_BYTES,
  writeFrameHeader,
} from "#agent/protocol/mesh/mux/frame.ts";
import { serveGateway } from "#agent/proxy/gateway/gateway.ts";
import { compileFor, GATEWAY_WORKLOAD, readAll } from "#test/support/gateway/gateway-mesh.ts";
import { blockOf, frameOf } from "#test/support/http/http2-end.ts";
import { IGNORED, planeOf, TakingStream } from "./cost-proxy.ts";

const CONNECTIONS = 8;
const STREAMS = 100;
export const REQUESTS_A_TURN = CONNECTIONS * STREAMS;

const PORT = 8451;
const RESOURCES = `${GATEWAY_WORKLOAD}
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: backend }
spec:
  hosts: [apps]
  serviceAccount: backend
  process: { user: backend }
  services: [{ name: backend, ports: [{ port: 9000, protocol: HTTP }] }]
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: edge }
spec:
  selector: { istio: ingressgateway }
  servers: [{ port: { number: ${PORT}, name: http, protocol: HTTP }, hosts: ["*"] }]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: edge }
spec:
  hosts: ["*"]
  gateways: [edge]
  http: [{ route: [{ destination: { host: backend, port: { number: 9000 } } }] }]
`;

const QUESTION = frameOf(
  FRAME.headers,
  FLAG.endHeaders | FLAG.endStream,
  0,
  blockOf([
    [":method", "GET"],
    [":scheme", "https"],
    [":authority", `10.78.1.1:${PORT}`],
    [":path", "/100"],
    ["user-agent", "h2load nghttp2/1.52.0"],
  ]),
);
const CONTENT = "x".repeat(100);
const ANSWER = bytesOf(
  `HTTP/1.1 200 OK\r\nserver: nginx/1.22.1\r\ndate: Tue, 24 Nov 2026 15:15:21 GMT\r\ncontent-type: text/plain\r\ncontent-length: ${CONTENT.length}\r\n\r\n${CONTENT}`,
);
/** The most bytes that one event delivers. */
const EVENT_BYTES = 60_000;

/** The proxy's peer on one connection. Collects the bytes written to it. */
class End {
  readonly bytes = new Uint8Array(1 << 20);
  length = 0;
  readonly stream: TakingStream;
  constructor(handler: StreamHandler, alpn?: string) {
    const peer = alpn === undefined ? undefined : { identity: "apps", serverName: "", alpn };
    this.stream = new TakingStream(handler, peer, (_, bytes, start, end) => {
      this.bytes.set(bytes.subarray(start, end), this.length);
      this.length += end - start;
    });
  }
}

/**
 * Responds to all requests that reached the app's host on this connection. Returns their number.
 */
function answerAll(end: End, out: Uint8Array): number {
  const frame: Frame = { length: 0, kind: STREAM_FRAME.data, stream: 0 };
  let count = 0;
  let to = 0;
  for (let at = 0; at < end.length; at += FRAME_HEADER_BYTES + frame.length) {
    if (!readFrameHeader(end.bytes, at, frame, "dialler") || frame.kind === STREAM_FRAME.reset)
      throw new Error("a stream was reset");
    if (frame.kind === STREAM_FRAME.secret) {
      writeFrameHeader(out, to, { kind: STREAM_FRAME.ack, stream: 0, length: WORD_BYTES });
      new DataView(out.buffer).setUint32(
        to + FRAME_HEADER_BYTES,
        FRAME_HEADER_BYTES + frame.length,
      );
      to += FRAME_HEADER_BYTES + WORD_BYTES;
    }
    if (frame.kind !== STREAM_FRAME.data) continue;
    writeFrameHeader(out, to, { ...frame, length: ANSWER.length });
    out.set(ANSWER, to + FRAME_HEADER_BYTES);
    to += FRAME_HEADER_BYTES + ANSWER.length;
    count++;
  }
  end.length = 0;
  for (let at = 0; at < to; at += EVENT_BYTES)
    end.stream.receive(out.subarray(at, Math.min(to, at + EVENT_BYTES)));
  return count;
}

/**
 * Returns a function that runs one batch of REQUESTS_PER_BATCH requests and responses. Batches
 * reuse the connections.
 */
export function edgeTurns(): () => void {
  const hosts = { edge: "10.0.0.1", apps: "10.0.0.2" };
  const { snapshot } = compileFor("edge", hosts, readAll(RESOURCES));
  const carriers: End[] = [];
  const dial = (handler: StreamHandler): TakingStream => {
    const end = new End(handler, "streams");
    carriers.push(end);
    return end.stream;
  };
  const plane = planeOf("edge", snapshot, dial, true);
  const place = { address: undefined, port: PORT };
  const clients = Array.from({ length: CONNECTIONS }, () => {
    const client = new End(IGNORED);
    plane.accept.gateway(client.stream, (view) =>
      serveGateway(plane, view, { listenAddress: place }, client.stream, () => {}),
    );
    client.stream.receive(PREFACE);
    client.stream.receive(frameOf(FRAME.settings, 0, 0));
    return client;
  });
  const questions = new Uint8Array(QUESTION.length * STREAMS);
  for (let i = 0; i < STREAMS; i++) questions.set(QUESTION, i * QUESTION.length);
  const view = new DataView(questions.buffer);
  const out = new Uint8Array(1 << 20);
  const credit = new Uint8Array(4);
  new DataView(credit.buffer).setUint32(0, CONTENT.length * STREAMS);
  let next = 1;
  return () => {
    for (let i = 0; i < STREAMS; i++, next += 2) view.setUint32(i * QUESTION.length + 5, next);
    for (const client of clients) client.stream.receive(questions);
    for (let answered = 0; answered < REQUESTS_A_TURN; )
      for (const carrier of carriers) answered += answerAll(carrier, out);
    for (const client of clients) {
      client.length = 0;
      client.stream.receive(frameOf(FRAME.windowUpdate, 0, 0, credit));
    }
  };
}
