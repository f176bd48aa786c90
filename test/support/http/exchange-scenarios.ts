// Scenarios for every kind of HTTP/1 exchange between a client, the agent and an app. Each is small
// enough to inject a fault at every step.
import { endpoint, forwardRoute, service } from "#test/support/mesh/mesh-fixture.ts";
import { type Hop, OK, type Responder, respondEach } from "./one-hop.ts";

const GET = "GET / HTTP/1.1\r\nhost: a\r\n\r\n";
const CHUNKS = "3\r\nabc\r\n0\r\nx: 1\r\n\r\n";
const LARGE = "x".repeat(150_000);
const head = (fields: string, method = "POST"): string =>
  `${method} / HTTP/1.1\r\nhost: a\r\n${fields}\r\n`;

export interface Scenario {
  /**
   * Bytes that the client sends, or actions. Time advances after each, so that the bytes are
   * delivered.
   */
  readonly clientSteps: readonly (string | ((hop: Hop) => void))[];
  readonly makeApp: () => Responder;
  /** The end of the text that the client receives if no fault occurs. */
  readonly ends: string;
  readonly prepare?: (hop: Hop) => void;
  readonly isTunnel?: true;
}

/** Responds with `text` once the received request ends with `end`. */
const after =
  (end: string, text: string): Responder =>
  (app) =>
    app.text.endsWith(end) ? app.take() && text : undefined;
const retry = {
  attempts: 2,
  perTryTimeoutMs: 500,
  on: ["5xx", "connect-failure"] as const,
  statusCodes: [],
  backoffBaseMs: 25,
};
const withRoute = (changes: Parameters<typeof forwardRoute>[0]) => (hop: Hop) =>
  hop.mesh.swapClient({
    endpoints: [endpoint(0, { mesh: undefined })],
    services: [service({}, [forwardRoute(changes)])],
  });

export const SCENARIOS: Readonly<Record<string, Scenario>> = {
  "one request after another": {
    clientSteps: [GET, GET],
    makeApp: () => respondEach(OK),
    ends: OK,
  },
  "pipelined requests": {
    clientSteps: [GET + GET + GET],
    makeApp: () => respondEach(OK),
    ends: OK + OK + OK,
  },
  "fragmented heads in both directions": {
    clientSteps: ["GET / HTTP/1.1\r\nho", "st: a\r\n\r", "\n"],
    makeApp: () => (app) => {
      if (!app.text.endsWith("\r\n\r\n")) return undefined;
      app.send("HTTP/1.1 200 OK\r\ncontent-le");
      return "ngth: 2\r\n\r\nok";
    },
    ends: OK,
  },
  "bodies with Content-Length": {
    clientSteps: [head("content-length: 6\r\n"), "abc", "def"],
    makeApp: () => after("abcdef", OK),
    ends: OK,
  },
  "chunks and trailers": {
    clientSteps: [head("transfer-encoding: chunked\r\n"), "3\r\na", "bc\r\n0\r\nx: 1\r\n\r\n"],
    makeApp: () => after(CHUNKS, `HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n${CHUNKS}`),
    ends: CHUNKS,
  },
  "bodies larger than every buffer": {
    clientSteps: [head(`content-length: ${LARGE.length}\r\n`) + LARGE],
    makeApp: () => (app) =>
      app.bytesReceived > LARGE.length
        ? `HTTP/1.1 200 OK\r\ncontent-length: ${LARGE.length}\r\n\r\n${LARGE}`
        : undefined,
    ends: LARGE,
  },
  "100 (Continue)": {
    clientSteps: [head("expect: 100-continue\r\ncontent-length: 3\r\n", "PUT"), "abc"],
    makeApp: () => (app) =>
      app.text.endsWith("abc")
        ? OK
        : app.text.endsWith("\r\n\r\n")
          ? "HTTP/1.1 100 Continue\r\n\r\n"
          : undefined,
    ends: OK,
  },
  "a response before the request is complete": {
    clientSteps: [head("content-length: 1000\r\n"), "abc"],
    makeApp: () => (app) =>
      app.text.endsWith("\r\n\r\n")
        ? "HTTP/1.1 413 Large\r\ncontent-length: 3\r\n\r\nbig"
        : undefined,
    ends: "big",
  },
  "a response delimited by connection close": {
    clientSteps: [GET],
    makeApp: () => (app) => {
      app.send("HTTP/1.1 200 OK\r\n\r\nall there is");
      app.end();
      return undefined;
    },
    ends: "all there is",
  },
  "a chunked response to an HTTP/1.0 client": {
    clientSteps: ["GET / HTTP/1.0\r\nhost: a\r\n\r\n"],
    makeApp: () => respondEach(`HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n${CHUNKS}`),
    ends: "\r\n\r\nabc",
  },
  "a tunnel": {
    clientSteps: [head("connection: upgrade\r\nupgrade: x\r\n", "GET"), "ping"],
    makeApp: () => (app) =>
      app.text.endsWith("ping")
        ? "pong"
        : "HTTP/1.1 101 Up\r\nconnection: upgrade\r\nupgrade: x\r\n\r\n",
    ends: "pong",
    isTunnel: true,
  },
  "a retry": {
    clientSteps: [head("content-length: 3\r\n"), "abc"],
    makeApp: () => {
      let attempts = 0;
      return (app) =>
        app.text.endsWith("abc") && app.take()
          ? attempts++ === 0
            ? "HTTP/1.1 503 No\r\ncontent-length: 0\r\n\r\n"
            : OK
          : undefined;
    },
    ends: OK,
    prepare: withRoute({ retry }),
  },
  "a request delayed before its body arrives": {
    clientSteps: [head("content-length: 3\r\n"), "abc"],
    makeApp: () => after("abc", OK),
    ends: OK,
    prepare: withRoute({ fault: { delay: { percent: 100, ms: 300 }, abort: undefined } }),
  },
  "a delayed request without a body": {
    clientSteps: [GET, (hop) => hop.pass()],
    makeApp: () => respondEach(OK),
    ends: OK,
    prepare: withRoute({ fault: { delay: { percent: 100, ms: 300 }, abort: undefined } }),
  },
  "bidirectional streaming": {
    clientSteps: [head("transfer-encoding: chunked\r\n"), "3\r\nabc\r\n", "0\r\n\r\n"],
    makeApp: () => (app) => {
      const text = app.take();
      if (text.startsWith("POST")) return "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n";
      return text.endsWith("abc\r\n") ? "2\r\nok\r\n" : "0\r\n\r\n";
    },
    ends: "\r\n\r\n2\r\nok\r\n0\r\n\r\n",
  },
  "a response to a slow client": {
    clientSteps: [
      (hop) => {
        hop.client.stream?.pause();
        hop.send(GET);
      },
      (hop) => {
        hop.client.stream?.resume();
        hop.pass();
      },
    ],
    makeApp: () =>
      respondEach(`HTTP/1.1 200 OK\r\ncontent-length: 70000\r\n\r\n${LARGE.slice(0, 70_000)}`),
    ends: "xxx",
  },
  "a response with an invalid chunk": {
    clientSteps: [GET],
    makeApp: () =>
      respondEach("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n3\r\nabc\r\nx"),
    ends: "",
  },
  "a request with an invalid chunk": {
    clientSteps: [head("transfer-encoding: chunked\r\n"), "x\r\n"],
    makeApp: () => () => undefined,
    ends: "chunk_size_invalid\n",
  },
};
