// Scenarios for every kind of exchange with HTTP/2 on one side. Each is small enough to inject a
// fault at every step. The HTTP/2 counterpart of exchange-scenarios.ts.
import { createHash } from "node:crypto";
import { CODE, FLAG, FRAME, SETTING } from "#agent/protocol/http2/frames/frame.ts";
import { type Fields, GET_FIELDS, Http2End, POST_FIELDS } from "./http2-end.ts";
import type { ClientHop, HopOptions, ServerHop } from "./http2-hop.ts";

const LONG = "x".repeat(60_000);
const GET = "GET / HTTP/1.1\r\nhost: a\r\n\r\n";

export type AnyHop = ServerHop | ClientHop;

export interface Scenario<H extends AnyHop> {
  readonly steps: readonly ((hop: H) => void)[];
  readonly options?: HopOptions;
  /** How an HTTP/2 app responds to the nth complete request. */
  readonly respond?: (app: Http2End, id: number, nth: number) => void;
  /** Text that the client receives if no fault occurs. Default: the response on stream 1 or 3. */
  readonly ends?: string;
  /** The app accepts WebSockets (extended CONNECT). */
  readonly offersTunnels?: true;
  /** The client's connection is reset, and bytes not yet sent to it are lost. */
  readonly isCut?: true;
}

/** An HTTP/2 app that calls `respond` for each complete request. */
export class App extends Http2End {
  readonly #respond: (app: Http2End, id: number) => void;
  #read = 0;

  constructor(respond: (app: Http2End, id: number) => void, offersTunnels: boolean) {
    super("server");
    if (offersTunnels) this.setting(SETTING.enableConnectProtocol, 1);
    this.#respond = respond;
  }

  override onData(...event: Parameters<Http2End["onData"]>): void {
    super.onData(...event);
    for (; this.#read < this.seen.length; this.#read++) {
      const id = /^(?:HEADERS|DATA) (\d+).* END$/.exec(this.seen[this.#read] ?? "")?.[1];
      if (id !== undefined) this.#respond(this, Number(id));
    }
  }
}

export const served = (app: Http2End, id: number): void => {
  app.headers(id, [[":status", "200"]], false);
  app.data(id, "ok", true);
};

const CHUNKED = `HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n${"ea60\r\n"}${LONG}\r\n`;
const WEBSOCKET: Fields = [
  [":method", "CONNECT"],
  [":protocol", "websocket"],
  ...GET_FIELDS.slice(1),
  ["sec-websocket-version", "13"],
];
const acceptOf = (text: string): string => {
  const key = /sec-websocket-key: (.*)\r\n/.exec(text)?.[1] ?? "";
  return createHash("sha1").update(`${key}258EAFA5-E914-47DA-95CA-C5AB0DC85B11`).digest("base64");
};
const UPGRADE =
  "GET / HTTP/1.1\r\nhost: a\r\nconnection: Upgrade\r\nupgrade: websocket\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\nsec-websocket-version: 13\r\n\r\n";
const TRAILERS: Fields = [["x-end", "1"]];

export const OF_CLIENTS: Readonly<Record<string, Scenario<ServerHop>>> = {
  "one request after another": {
    steps: [
      ({ client }) => client.headers(1, GET_FIELDS),
      ({ client }) => client.headers(3, GET_FIELDS),
    ],
  },
  "concurrent streams": {
    steps: [
      ({ client }) => {
        for (const id of [1, 3, 5]) client.headers(id, GET_FIELDS);
      },
    ],
  },
  "bodies and trailers in both directions": {
    ends: "okHEADERS x=1 END",
    steps: [
      ({ client }) => client.headers(1, POST_FIELDS, false),
      ({ client }) => client.data(1, "abc"),
      ({ client }) => client.headers(1, TRAILERS),
    ],
    options: {
      response: "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nok\r\n0\r\nx: 1\r\n\r\n",
    },
  },
  "window-sized bodies in both directions": {
    ends: `${LONG}${LONG} END`,
    steps: [
      ({ client }) => {
        client.headers(1, POST_FIELDS, false);
        for (let at = 0; at < LONG.length; at += 15_000)
          client.data(1, LONG.slice(at, at + 15_000));
        client.frame(FRAME.data, FLAG.endStream, 1);
      },
    ],
    options: { response: `${CHUNKED}ea60\r\n${LONG}\r\n0\r\n\r\n` },
  },
  "a request that its client cancels": {
    ends: "GOAWAY",
    steps: [
      ({ client }) => client.headers(1, POST_FIELDS, false),
      ({ client }) => client.word(FRAME.rstStream, 1, CODE.cancel),
    ],
  },
  "a response interrupted by a reset": {
    ends: `${LONG}RST ${CODE.internalError}`,
    steps: [({ client }) => client.headers(1, GET_FIELDS), ({ apps }) => apps[0]?.stream?.reset()],
    options: { response: CHUNKED },
  },
  "a response before the request is complete": {
    ends: "413 content-length=0 END",
    steps: [
      ({ client }) => client.headers(1, POST_FIELDS, false),
      ({ apps }) => apps[0]?.send("HTTP/1.1 413 Large\r\ncontent-length: 0\r\n\r\n"),
      ({ client }) => client.data(1, "abc", true),
    ],
  },
  "a client that sends GOAWAY": {
    steps: [
      ({ client }) => client.headers(1, GET_FIELDS),
      ({ client }) => client.frame(FRAME.goaway, 0, 0, new Uint8Array(8)),
    ],
  },
  "an agent that drains": {
    steps: [
      ({ client }) => client.headers(1, GET_FIELDS),
      ({ host }) => host.plane.drain.start(),
      ({ client }) => client.headers(3, GET_FIELDS),
    ],
  },
  "a response to a slow client": {
    ends: `${LONG} END`,
    steps: [
      ({ client }) => {
        client.end.stream?.pause();
        client.headers(1, GET_FIELDS);
      },
      ({ client }) => client.end.stream?.resume(),
    ],
    options: { response: `${CHUNKED}0\r\n\r\n` },
  },
  "a response larger than the send buffer, within the client's window": {
    ends: `${LONG.repeat(4)} END`,
    steps: [
      ({ client }) => {
        client.isPolite = false; // Sends no more credit, because that would wake the blocked writer.
        client.setting(SETTING.initialWindowSize, 1_000_000);
        client.word(FRAME.windowUpdate, 0, 1_000_000);
        client.headers(1, GET_FIELDS);
      },
    ],
    options: {
      windowBytes: 1_000_000, // Large enough that a flush leaves nothing, so no writable event follows.
      response: `HTTP/1.1 200 OK\r\ncontent-length: ${4 * LONG.length}\r\n\r\n${LONG.repeat(4)}`,
    },
  },
  "a malformed request concurrent with a valid one": {
    ends: `RST ${CODE.protocolError}"],["3","HEADERS :status=200`,
    steps: [
      ({ client }) => {
        client.headers(1, [...GET_FIELDS, ["X", "1"]]);
        client.headers(3, GET_FIELDS);
      },
    ],
  },
  "a WebSocket that both sides close": {
    ends: "pong END",
    steps: [
      ({ client }) => client.headers(1, WEBSOCKET, false),
      ({ apps }) => {
        const [app] = apps;
        app?.send(
          `HTTP/1.1 101 Up\r\nupgrade: websocket\r\nconnection: Upgrade\r\nsec-websocket-accept: ${acceptOf(app.text)}\r\n\r\n`,
        );
      },
      ({ client }) => client.data(1, "ping"),
      ({ apps }) => apps[0]?.send("pong"),
      ({ client }) => client.frame(FRAME.data, FLAG.endStream, 1),
      ({ apps }) => apps[0]?.end(),
    ],
    options: { response: false },
  },
  "an idle WebSocket": {
    ends: "HEADERS :status=200",
    steps: [
      ({ client }) => client.headers(1, WEBSOCKET, false),
      ({ apps }) => {
        const [app] = apps;
        app?.send(
          `HTTP/1.1 101 Up\r\nupgrade: websocket\r\nconnection: Upgrade\r\nsec-websocket-accept: ${acceptOf(app.text)}\r\n\r\n`,
        );
      },
    ],
    options: { response: false },
    isCut: true,
  },
};

/** The end of a served response, escaped as in JSON. */
const SERVED = "ok\\r\\n0\\r\\n";

export const OF_APPS: Readonly<Record<string, Scenario<ClientHop>>> = {
  "one request after another": {
    ends: SERVED,
    steps: [({ client }) => client.send(GET), ({ client }) => client.send(GET)],
  },
  "concurrent clients": {
    ends: SERVED,
    steps: [
      (hop) => {
        const other = hop.dial();
        other.send(GET);
        hop.client.send(GET);
      },
    ],
  },
  "chunks and trailers": {
    ends: "ok\\r\\n0\\r\\nx-end: 1",
    steps: [
      ({ client }) =>
        client.send("POST / HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n"),
      ({ client }) => client.send("3\r\nabc\r\n0\r\nx: 1\r\n\r\n"),
    ],
    respond: (app, id) => {
      app.headers(id, [[":status", "200"]], false);
      app.data(id, "ok");
      app.headers(id, TRAILERS);
    },
  },
  "bodies larger than a window, and interim responses": {
    ends: `${LONG.slice(0, 15_000)}\\r\\n0\\r\\n`,
    steps: [
      ({ client }) =>
        client.send(`POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 120000\r\n\r\n${LONG}${LONG}`),
    ],
    respond: (app, id) => {
      app.headers(id, [[":status", "103"]], false);
      app.headers(id, [[":status", "200"]], false);
      for (let at = 0; at < LONG.length; at += 15_000) app.data(id, LONG.slice(at, at + 15_000));
      app.frame(FRAME.data, FLAG.endStream, id);
    },
  },
  "a retry after REFUSED_STREAM": {
    ends: SERVED,
    steps: [
      ({ client }) => client.send("POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 3\r\n\r\nabc"),
    ],
    respond: (app, id, nth) => {
      if (nth === 0) app.word(FRAME.rstStream, id, CODE.refusedStream);
      else served(app, id);
    },
  },
  "an app that sends GOAWAY before it processes the request": {
    ends: SERVED,
    steps: [({ client }) => client.send(GET)],
    respond: (app, id, nth) => {
      if (nth === 0) app.frame(FRAME.goaway, 0, 0, new Uint8Array(8));
      else served(app, id);
    },
  },
  "an app that sends GOAWAY and completes its response": {
    ends: SERVED,
    steps: [({ client }) => client.send(GET), ({ client }) => client.send(GET)],
    respond: (app, id) => {
      app.frame(FRAME.goaway, 0, 0, Uint8Array.of(0, 0, 0, id, 0, 0, 0, 0));
      served(app, id);
    },
  },
  "a stream that its app resets in the middle": {
    ends: "HTTP/1.1 200 ",
    steps: [({ client }) => client.send(GET)],
    respond: (app, id) => {
      app.headers(id, [[":status", "200"]], false);
      app.word(FRAME.rstStream, id, CODE.internalError);
    },
    isCut: true,
  },
  "a malformed response": {
    ends: "HTTP/1.1 502 ",
    steps: [({ client }) => client.send(GET)],
    respond: (app, id) => app.headers(id, [[":status", "20"]]),
  },
  "an app that causes a connection error": {
    ends: "HTTP/1.1 503 ",
    steps: [({ client }) => client.send(GET)],
    respond: (app) => app.frame(FRAME.ping, 0, 1, new Uint8Array(8)),
  },
  "a client that resets its connection": {
    ends: "HTTP/1.1 200 ",
    steps: [({ client }) => client.send(GET), ({ client }) => client.stream?.reset()],
    respond: (app, id) => app.headers(id, [[":status", "200"]], false),
  },
  "a WebSocket that both sides close": {
    ends: "pong",
    steps: [
      ({ client }) => client.send(UPGRADE),
      ({ apps }) => apps.at(-1)?.headers(1, [[":status", "200"]], false),
      ({ client }) => client.send("ping"),
      ({ apps }) => apps.at(-1)?.data(1, "pong"),
      ({ client }) => client.end(),
      ({ apps }) => apps.at(-1)?.frame(FRAME.data, FLAG.endStream, 1),
    ],
    offersTunnels: true,
  },
  "a WebSocket that its app resets": {
    ends: "HTTP/1.1 101 ",
    steps: [
      ({ client }) => client.send(UPGRADE),
      ({ apps }) => apps.at(-1)?.headers(1, [[":status", "200"]], false),
      ({ apps }) => apps.at(-1)?.word(FRAME.rstStream, 1, CODE.cancel),
    ],
    offersTunnels: true,
    isCut: true,
  },
};
