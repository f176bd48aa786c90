// Tests WebSocket over HTTP/2 (RFC 8441) by section, with the agent as server and as client.
import { describe, expect, test } from "bun:test";
import { createHash } from "node:crypto";
import { CODE, FLAG, FRAME, SETTING } from "#agent/protocol/http2/frames/frame.ts";
import { type Fields, GET_FIELDS, Http2End } from "#test/support/http/http2-end.ts";
import { ClientHop, EACH, ServerHop } from "#test/support/http/http2-hop.ts";

const OFFER: Fields = [
  ["sec-websocket-version", "13"],
  ["sec-websocket-protocol", "chat, superchat"],
  ["sec-websocket-extensions", "permessage-deflate"],
  ["origin", "http://server"],
];
const connectFields = (protocol: string, more: Fields = OFFER): Fields => [
  [":method", "CONNECT"],
  [":protocol", protocol],
  ...GET_FIELDS.slice(1),
  ...more,
];
const WEBSOCKET = connectFields("websocket");
const without = (name: string): Fields => WEBSOCKET.filter((field) => field[0] !== name);

const acceptOf = (key: string): string =>
  createHash("sha1").update(`${key}258EAFA5-E914-47DA-95CA-C5AB0DC85B11`).digest("base64");
const keyIn = (text: string): string => /sec-websocket-key: (.*)\r\n/.exec(text)?.[1] ?? "";
const switching = (accept: string): string =>
  `HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: ${accept}\r\nSec-WebSocket-Protocol: chat\r\n\r\n`;
const OPENED = "HEADERS 1 :status=200 sec-websocket-protocol=chat";

/** Returns a hop whose client has requested a WebSocket on stream 1. */
function requested(options: ConstructorParameters<typeof ServerHop>[0] = {}): ServerHop {
  const hop = new ServerHop({ ...options, response: false });
  hop.client.headers(1, WEBSOCKET, false);
  return hop.pass();
}

/** Returns a hop whose app has accepted that WebSocket. */
function opened(options?: Parameters<typeof requested>[0]): ServerHop {
  const hop = requested(options);
  hop.apps[0]?.send(switching(acceptOf(keyIn(hop.seen))));
  hop.pass();
  expect(hop.client.take()).toEqual([OPENED]);
  const [app] = hop.apps;
  if (app !== undefined) app.text = "";
  return hop;
}

const GET_WEBSOCKET =
  "GET /chat HTTP/1.1\r\nhost: server\r\nconnection: Upgrade\r\nupgrade: websocket\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\nsec-websocket-version: 13\r\n\r\n";
const offering = (): Http2End => {
  const end = new Http2End("server", true);
  end.setting(SETTING.enableConnectProtocol, 1);
  return end;
};
/**
 * Returns a hop whose HTTP/1.1 client has requested a WebSocket from an HTTP/2 app that supports
 * extended CONNECT.
 */
const requestedOfApp = (splits = false): ClientHop => {
  const hop = new ClientHop({ splits }, offering);
  hop.client.send(GET_WEBSOCKET);
  return hop.pass();
};
const headsIn = (hop: ClientHop): string[] =>
  hop
    .app()
    .take()
    .filter((line) => line.startsWith("HEADERS"));
const SWITCHED =
  "HTTP/1.1 101 Switching Protocols\r\nupgrade: websocket\r\nsec-websocket-accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n";
function openedByApp(splits = false): ClientHop {
  const hop = requestedOfApp(splits);
  hop.app().take();
  hop.app().headers(1, [[":status", "200"]], false);
  hop.pass();
  expect(hop.client.take()).toBe(`${SWITCHED}connection: upgrade\r\n\r\n`);
  return hop;
}

describe("RFC 8441 3: SETTINGS_ENABLE_CONNECT_PROTOCOL", () => {
  test("the agent's first SETTINGS frame enables extended CONNECT", () => {
    const hop = new ServerHop();
    const end = new Http2End("client");
    const settings: number[][] = [];
    const { onData } = end;
    end.onData = (stream, bytes, start, stop) => {
      if (bytes[start + 3] === FRAME.settings && settings.length === 0)
        for (let at = start + 9; at < start + 9 + (bytes[start + 2] ?? 0); at += 6)
          settings.push([...bytes.subarray(at, at + 6)]);
      onData.call(end, stream, bytes, start, stop);
    };
    end.attach(hop.mesh.client.dialOut({ address: "240.240.0.1", port: 80 }, end));
    hop.pass();
    expect(settings).toContainEqual([0, SETTING.enableConnectProtocol, 0, 0, 0, 1]);
  });

  const WRONG: readonly (readonly [string, readonly number[]])[] = [
    ["a value other than 0 or 1", [2]],
    ["0 after 1", [1, 0]],
  ];
  test.each(WRONG)("PROTOCOL_ERROR if a client sets %s", (_rule, values) => {
    const hop = new ServerHop();
    for (const value of values) hop.client.setting(SETTING.enableConnectProtocol, value);
    hop.expectOver(CODE.protocolError);
  });

  test.each(WRONG)("PROTOCOL_ERROR if an app sets %s", (_rule, values) => {
    const hop = new ClientHop().request();
    for (const value of values) hop.app().setting(SETTING.enableConnectProtocol, value);
    hop.expectOver(CODE.protocolError);
  });

  test("the agent sends extended CONNECT only after the app has enabled it", () => {
    const hop = new ClientHop({}, () => {
      const end = new Http2End("server", true);
      end.isPolite = false; // no ACK of our SETTINGS before the app's own SETTINGS
      return end;
    });
    hop.client.send(GET_WEBSOCKET);
    hop.pass();
    expect(hop.app().take()).toEqual([]);
    hop.app().setting(SETTING.enableConnectProtocol, 1);
    hop.pass();
    expect(headsIn(hop)[0]).toStartWith("HEADERS 1 :method=CONNECT :protocol=websocket");
  });

  test("a WebSocket to an app without extended CONNECT gets a local 501, and the connection stays usable", () => {
    const hop = new ClientHop();
    hop.client.send(GET_WEBSOCKET);
    hop.pass();
    expect(hop.statuses).toEqual([501]);
    expect(hop.client.text).toContain("does not support WebSockets over HTTP/2 (RFC 8441");
    expect(headsIn(hop)).toEqual([]);
    expect(hop.refused("no_tunnels")).toBe(1);
    hop.expectServing(0, 1);
    hop.expectNothingLeft();
  });
});

describe("RFC 8441 4: the extended CONNECT method", () => {
  test.each([
    ["`:protocol` with a method other than CONNECT", [[":protocol", "websocket"], ...GET_FIELDS]],
    ["without :scheme", without(":scheme")],
    ["without :path", without(":path")],
    ["`:protocol` twice", [[":protocol", "websocket"], ...WEBSOCKET]],
    ["an empty protocol", connectFields("")],
    ["a protocol that is not a token", connectFields("web socket")],
    ["`:protocol` after a regular field", [...without(":protocol"), [":protocol", "websocket"]]],
    ["a content-length", [...WEBSOCKET, ["content-length", "5"]]],
    ["an Upgrade header (RFC 9113 8.2.2)", [...WEBSOCKET, ["upgrade", "websocket"]]],
    ["a Connection header (RFC 9113 8.2.2)", [...WEBSOCKET, ["connection", "upgrade"]]],
  ] as readonly (readonly [string, Fields])[])("malformed: %s", (_rule, fields) => {
    for (const options of EACH) {
      const hop = new ServerHop(options);
      hop.client.headers(1, fields, false);
      hop.pass();
      expect(hop.client.take()).toEqual([`RST 1 ${CODE.protocolError}`]);
      expect(hop.seen).toBe("");
      hop.expectServing(3);
    }
  });

  test.each(["connect-udp", "connect-ip", "webtransport", "x"])(
    "the unsupported protocol %s gets 501 and is counted",
    (protocol) => {
      const hop = new ServerHop();
      hop.client.headers(1, connectFields(protocol), false);
      hop.pass();
      expect(hop.client.take()).toEqual(["HEADERS 1 :status=501 END", `RST 1 ${CODE.noError}`]);
      expect(hop.refused("protocol_unsupported")).toBe(1);
      expect(hop.seen).toBe("");
      hop.expectServing(3);
    },
  );

  test("CONNECT without :protocol gets 400", () => {
    const hop = new ServerHop();
    hop.client.headers(1, [
      [":method", "CONNECT"],
      [":authority", "server:80"],
    ]);
    hop.pass();
    expect(hop.client.take()[0]).toStartWith("HEADERS 1 :status=400 ");
    expect(hop.seen).toBe("");
  });

  test(":authority becomes the Host and does not choose the upstream address", () => {
    const hop = new ServerHop({ response: false });
    const fields = WEBSOCKET.map((field) =>
      field[0] === ":authority" ? ([":authority", "10.9.9.9:22"] as const) : field,
    );
    hop.client.headers(1, fields, false);
    hop.pass();
    expect(hop.seen).toContain("GET /a?b=c HTTP/1.1\r\nhost: 10.9.9.9:22\r\n");
  });
});

describe("RFC 8441 5: WebSocket from an HTTP/2 client", () => {
  test("an HTTP/1.1 app gets an RFC 6455 handshake with the agent's key and the client's fields", () => {
    for (const options of EACH) {
      const hop = requested(options);
      const [head = ""] = hop.seen.split("\r\n\r\n");
      expect(head).toStartWith("GET /a?b=c HTTP/1.1\r\nhost: server\r\n");
      const lines = head.split("\r\n");
      for (const [name, value] of OFFER) expect(lines).toContain(`${name}: ${value}`);
      expect(lines).toContain("upgrade: websocket");
      expect(lines).toContain("connection: upgrade");
      expect(keyIn(hop.seen)).toMatch(/^[A-Za-z0-9+/]{22}==$/);
      expect(head).not.toMatch(/transfer-encoding|content-length/);
    }
  });

  test("each handshake gets a new key, and a client's key is dropped", () => {
    const keys = [1, 2].map(() => {
      const hop = new ServerHop({ response: false });
      hop.client.headers(1, [...WEBSOCKET, ["sec-websocket-key", "client"]], false);
      hop.pass();
      expect(hop.seen).not.toContain("client");
      return keyIn(hop.seen);
    });
    expect(keys[0]).not.toBe(keys[1]);
  });

  test("the app's 101 becomes a 200 without HTTP/1.1 fields, and bytes pass unchanged both ways", () => {
    for (const options of EACH) {
      const hop = opened(options);
      hop.client.data(1, "\x01\x00GET / HTTP/1.1\r\n\r\n");
      hop.pass();
      hop.apps[0]?.send("0\r\n\r\nHTTP/1.1 200 OK\r\n\r\n");
      hop.pass();
      expect(hop.seen).toBe("\x01\x00GET / HTTP/1.1\r\n\r\n");
      expect(hop.received()).toEqual(["DATA 1 0\r\n\r\nHTTP/1.1 200 OK\r\n\r\n"]);
      hop.client.end.stream?.reset();
      hop.expectNothingLeft();
    }
  });

  test.each([
    ["no Sec-WebSocket-Accept", () => switching("").replace(/Sec-WebSocket-Accept: \r\n/, "")],
    [
      "a Sec-WebSocket-Accept for another key",
      () => switching(acceptOf("dGhlIHNhbXBsZSBub25jZQ==")),
    ],
    [
      "two Sec-WebSocket-Accept headers",
      (key: string) =>
        `${switching(acceptOf(key))}`.replace(
          "Sec-WebSocket-P",
          "Sec-WebSocket-Accept: x\r\nSec-WebSocket-P",
        ),
    ],
    ["another protocol", (key: string) => switching(acceptOf(key)).replace("websocket\r", "x\r")],
    [
      "a 200, which the client would treat as an open tunnel",
      () => "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok",
    ],
    ["a 204", () => "HTTP/1.1 204 X\r\n\r\n"],
  ])("an invalid handshake response from the app gives 502: %s", (_how, response) => {
    for (const options of EACH) {
      const hop = requested(options);
      hop.apps[0]?.send(response(keyIn(hop.seen)));
      hop.pass();
      expect(hop.client.take()[0]).toStartWith("HEADERS 1 :status=502 ");
      hop.expectNothingLeft();
    }
  });

  test("the app's rejection is forwarded, and early tunnel data from the client is discarded", () => {
    for (const options of EACH) {
      const hop = requested(options);
      hop.client.data(1, "GET /smuggled HTTP/1.1\r\nhost: server\r\n\r\n");
      hop.pass();
      hop.apps[0]?.send("HTTP/1.1 403 No\r\ncontent-length: 2\r\n\r\nno");
      hop.pass();
      expect(hop.received()).toEqual([
        "HEADERS 1 :status=403 content-length=2",
        "DATA 1 no END",
        `RST 1 ${CODE.noError}`,
      ]);
      expect(hop.seen).not.toContain("smuggled");
      // The virtual connection is reused for the next stream.
      hop.client.headers(3, GET_FIELDS);
      hop.pass();
      expect(hop.seen).toContain("GET /a?b=c HTTP/1.1\r\nhost: server\r\nx-request-id");
      expect(hop.seen).not.toContain("smuggled");
    }
  });

  test("early data and END_STREAM from the client reach the app after its 101", () => {
    for (const options of EACH) {
      const hop = requested(options);
      hop.client.data(1, "early ");
      hop.client.data(1, "bird", true);
      hop.pass();
      expect(hop.seen).not.toContain("early");
      const [app] = hop.apps;
      app?.send(switching(acceptOf(keyIn(hop.seen))));
      hop.pass();
      expect(hop.seen).toEndWith("\r\n\r\nearly bird");
      expect(app?.hasEnded).toBe(true);
      app?.send("bye");
      app?.end();
      hop.pass();
      const received = hop.received();
      expect(received[0]).toBe(OPENED);
      expect(received.slice(1).join("")).toBe("DATA 1 bye END");
      hop.expectNothingLeft();
    }
  });

  test("END_STREAM on the request half-closes the tunnel", () => {
    const hop = new ServerHop({ response: false });
    hop.client.headers(1, WEBSOCKET, true);
    hop.pass();
    const [app] = hop.apps;
    app?.send(`${switching(acceptOf(keyIn(hop.seen)))}hi`);
    hop.pass();
    expect(app?.hasEnded).toBe(true);
    app?.end();
    hop.pass();
    expect(hop.received()).toEqual([OPENED, "DATA 1 hi END"]);
    hop.expectNothingLeft();
  });

  test("END_STREAM half-closes either direction, and the other stays open", () => {
    for (const options of EACH) {
      const first = opened(options);
      first.client.data(1, "last", true);
      first.pass();
      expect(first.seen).toBe("last");
      expect(first.apps[0]?.hasEnded).toBe(true);
      first.apps[0]?.send("still here");
      first.pass();
      expect(first.received()).toEqual(["DATA 1 still here"]);
      first.apps[0]?.end();
      first.pass();
      expect(first.client.take()).toEqual(["DATA 1  END"]);
      first.expectNothingLeft();

      const second = opened(options);
      second.apps[0]?.send("last");
      second.apps[0]?.end();
      second.pass();
      expect(second.received().join("")).toBe("DATA 1 last END");
      second.client.data(1, "still here");
      second.pass();
      expect(second.seen).toBe("still here");
      second.client.frame(FRAME.data, FLAG.endStream, 1);
      second.pass();
      expect(second.apps[0]?.closed).toEqual({ is: "ended" });
      second.expectNothingLeft();
    }
  });

  test("a reset propagates in both directions, as CANCEL towards the client", () => {
    for (const options of EACH) {
      const hop = opened(options);
      hop.client.word(FRAME.rstStream, 1, CODE.cancel);
      hop.pass();
      expect(hop.apps[0]?.closed).toEqual({ is: "failed", code: "ECONNRESET" });
      hop.expectNothingLeft();

      const other = opened(options);
      other.apps[0]?.stream?.reset();
      other.pass();
      expect(other.client.take()).toEqual([`RST 1 ${CODE.cancel}`]);
      other.expectNothingLeft();
    }
  });

  test("a stream or connection reset, during or after the handshake, resets the app's connection", () => {
    for (const send of [
      (hop: ServerHop) => hop.client.word(FRAME.rstStream, 1, CODE.cancel),
      (hop: ServerHop) => hop.client.end.stream?.reset(),
    ]) {
      for (const begin of [requested, opened]) {
        const hop = begin();
        hop.client.data(1, "unread");
        send(hop);
        hop.pass();
        expect(hop.apps[0]?.closed).toEqual({ is: "failed", code: "ECONNRESET" });
        hop.expectNothingLeft();
      }
    }
  });

  test("RFC 9113 8.5: HEADERS in a tunnel is a stream error", () => {
    const hop = opened();
    hop.client.headers(1, [["x-end", "1"]]);
    hop.pass();
    expect(hop.client.take()).toEqual([`RST 1 ${CODE.protocolError}`]);
    expect(hop.apps[0]?.closed).toEqual({ is: "failed", code: "ECONNRESET" });
    expect(hop.refused("fields_in_tunnel")).toBe(1);
  });

  test("a tunnel carries bulk data, and applies backpressure when the app does not read", () => {
    const big = "x".repeat(300_000);
    for (const options of EACH) {
      const hop = opened(options);
      hop.apps[0]?.send(big);
      hop.pass(2_000);
      expect(hop.received().join("").slice(7)).toBe(big);
      hop.apps[0]?.stream?.pause();
      let sent = 0;
      for (let allowed = 65_535; sent + 16_384 <= allowed && sent < 2_000_000; sent += 16_384) {
        hop.client.data(1, "y".repeat(16_384));
        hop.pass(20);
        allowed = 65_535 + (hop.client.credit.get(1) ?? 0);
      }
      expect(sent).toBeLessThan(600_000);
      hop.client.end.stream?.reset();
      hop.expectNothingLeft();
    }
  });

  test("other streams of the connection are served alongside a WebSocket request", () => {
    const hop = new ServerHop();
    hop.client.headers(1, WEBSOCKET, false);
    hop.pass();
    hop.client.take();
    for (let id = 3; id < 20; id += 2) hop.expectServing(id);
  });
});

describe("RFC 8441 5: WebSocket to an HTTP/2 app", () => {
  test("the app gets an extended CONNECT without HTTP/1.1 handshake fields, and the client gets a valid 101", () => {
    for (const splits of [false, true]) {
      const hop = requestedOfApp(splits);
      const [head = ""] = headsIn(hop);
      expect(head).toStartWith(
        "HEADERS 1 :method=CONNECT :protocol=websocket :scheme=http :path=/chat :authority=server sec-websocket-version=13",
      );
      expect(head).not.toMatch(/sec-websocket-key|upgrade|connection=| END$/);
      hop.app().headers(
        1,
        [
          [":status", "200"],
          ["sec-websocket-protocol", "chat"],
          ["sec-websocket-accept", "mine"],
        ],
        false,
      );
      hop.pass();
      expect(hop.client.take()).toBe(
        `${SWITCHED}sec-websocket-protocol: chat\r\nconnection: upgrade\r\n\r\n`,
      );
    }
  });

  test("bytes pass both ways, and each direction closes independently", () => {
    for (const splits of [false, true]) {
      const hop = openedByApp(splits);
      hop.app().data(1, "hello");
      hop.client.send("\x01GET / HTTP/9\r\n\r\n");
      hop.pass();
      expect(hop.client.take()).toBe("hello");
      expect(hop.app().take().join("")).toContain("HTTP/9");
      hop.client.end();
      hop.pass();
      expect(hop.app().take()).toEqual(["DATA 1  END"]);
      hop.app().data(1, "bye", true);
      hop.pass();
      expect(hop.client.take()).toBe("bye");
      expect(hop.client.hasEnded || hop.client.closed?.is === "ended").toBe(true);
      hop.expectNothingLeft();
    }
  });

  test("a reset propagates in both directions", () => {
    const hop = openedByApp();
    hop.app().word(FRAME.rstStream, 1, CODE.cancel);
    hop.pass();
    expect(hop.client.closed).toEqual({ is: "failed", code: "ECONNRESET" });
    hop.expectServing(0, 3);
    const ended = openedByApp();
    ended.app().data(1, "", true);
    ended.app().word(FRAME.rstStream, 1, CODE.noError);
    ended.pass();
    expect(ended.client.closed).toEqual({ is: "failed", code: "ECONNRESET" });
    const other = openedByApp();
    other.client.stream?.reset();
    other.pass();
    expect(other.app().take()).toEqual([`RST 1 ${CODE.cancel}`]);
    for (const one of [hop, ended, other]) one.expectNothingLeft();
  });

  test("the app's rejection is forwarded, and the agent ends its side of the stream", () => {
    const hop = requestedOfApp();
    hop.app().take();
    hop.app().headers(1, [[":status", "403"]], false);
    hop.app().data(1, "no", true);
    hop.pass();
    expect(hop.statuses).toEqual([403]);
    expect(hop.app().take()).toEqual(["DATA 1  END"]);
    hop.expectServing(0, 3);
    hop.expectNothingLeft();
  });

  test.each([
    ["no key", GET_WEBSOCKET.replace(/sec-websocket-key: .*\r\n/, "")],
    ["a key of the wrong length", GET_WEBSOCKET.replace("dGhl", "")],
    [
      "two keys",
      GET_WEBSOCKET.replace("\r\n\r\n", "\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"),
    ],
    ["another method", GET_WEBSOCKET.replace("GET", "POST")],
  ])("a handshake with %s gets 400 and is not forwarded", (_rule, text) => {
    const hop = new ClientHop({}, offering);
    hop.client.send(text);
    hop.pass();
    expect(hop.statuses).toEqual([400]);
    expect(headsIn(hop)).toEqual([]);
    expect(hop.refused("no_websocket")).toBe(1);
  });

  test("an Upgrade to another protocol is forwarded as a plain GET", () => {
    const hop = new ClientHop({}, offering);
    hop.client.send(GET_WEBSOCKET.replace("upgrade: websocket", "upgrade: echo"));
    hop.pass();
    expect(headsIn(hop)[0]).toStartWith("HEADERS 1 :method=GET ");
  });
});
