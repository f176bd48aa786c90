// Tests connection errors (RFC 9113 5.4.1) caused by a hostile client and by a hostile app. The
// agent sends GOAWAY with the right code and closes the connection. No partial message looks
// complete, and the next connection is served.
import { describe, expect, test } from "bun:test";
import { CODE, FLAG, FRAME, PREFACE, SETTING } from "#agent/protocol/http2/frames/frame.ts";
import { frameOf, GET_FIELDS, Http2End, POST_FIELDS } from "#test/support/http/http2-end.ts";
import { ClientHop, EACH, okFrames, ServerHop } from "#test/support/http/http2-hop.ts";
import { CONTROL, FRAMES, STREAMS } from "./connection-errors.ts";

describe.each([
  ["frames", FRAMES],
  ["streams", STREAMS],
  ["control", CONTROL],
] as const)("connection errors: %s", (_what, table) => {
  test.each(table)("%s, by a client", (_rule, code, send) => {
    for (const options of EACH) {
      const hop = new ServerHop(options).begin();
      send(hop.client);
      hop.expectOver(code);
    }
  });

  test.each(table)("%s, by an app", (_rule, code, send) => {
    for (const splits of [false, true]) {
      const hop = new ClientHop({ splits }).request();
      send(hop.app());
      hop.expectOver(code);
    }
  });
});

/** Hand-built frames for the preface tests. */
const settings = frameOf(FRAME.settings, 0, 0);
const ping = frameOf(FRAME.ping, 0, 0, new Uint8Array(8));
const ack = frameOf(FRAME.settings, FLAG.ack, 0);

describe("RFC 9113 3.4: the preface", () => {
  test.each([
    ["a preface and no SETTINGS", [PREFACE, ping]],
    ["a SETTINGS ACK instead of SETTINGS", [PREFACE, ack]],
    ["a preface with wrong final bytes", [PREFACE.slice(0, 20), new Uint8Array(4), settings]],
  ])("an invalid client preface closes the connection: %s", (what, pieces) => {
    for (const options of EACH) {
      const client = new Http2End("client", true);
      const hop = new ServerHop(options, client);
      for (const piece of pieces) client.end.send(piece);
      hop.pass(3_000);
      // A malformed preface is treated as an HTTP/1.1 request with an unsupported version.
      if (!what.includes("wrong"))
        expect(client.take()).toContain(`GOAWAY 0 ${CODE.protocolError}`);
      expect(client.isClosed).toBe(true);
      expect(hop.seen).toBe("");
      hop.expectNothingLeft();
    }
  });

  test("a server whose first frame is not SETTINGS gets PROTOCOL_ERROR", () => {
    const hop = new ClientHop({}, () => {
      const app = new Http2End("server", true);
      app.isPolite = false; // otherwise the ACK of our SETTINGS would be the first frame
      return app;
    }).request();
    hop.app().frame(FRAME.ping, 0, 0, new Uint8Array(8));
    hop.pass();
    expect(hop.app().take()).toEqual([`GOAWAY 0 ${CODE.protocolError}`]);
    expect(hop.app().isClosed).toBe(true);
    hop.expectNoAppResponse();
  });

  test("the connection to a server that responds in HTTP/1.1 is closed", () => {
    const hop = new ClientHop({}, () => new Http2End("server", true)).request();
    hop.app().end.send("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok");
    hop.pass();
    hop.expectNoAppResponse();
    expect(hop.app().isClosed).toBe(true);
  });
});

describe("connection errors specific to the client or server role", () => {
  test("5.1.1 a skipped stream id cannot be opened", () => {
    const hop = new ServerHop({ response: false });
    hop.client.headers(9, GET_FIELDS);
    hop.client.headers(5, GET_FIELDS);
    hop.expectOver(CODE.protocolError);
  });

  test("5.1 HEADERS or DATA from a client on a closed stream is STREAM_CLOSED", () => {
    for (const send of [
      (end: Http2End) => end.headers(1, GET_FIELDS),
      (end: Http2End) => end.data(1, "more"),
    ]) {
      const hop = new ServerHop();
      hop.expectServing(1);
      send(hop.client);
      hop.expectOver(CODE.streamClosed);
    }
  });

  test("5.1 HEADERS or DATA from an app on a closed stream is STREAM_CLOSED", () => {
    for (const send of [
      (end: Http2End) => end.headers(1, [[":status", "200"]]),
      (end: Http2End) => end.data(1, "more"),
    ]) {
      const hop = new ClientHop().request();
      hop.app().headers(1, [[":status", "204"]]);
      hop.pass();
      expect(hop.statuses).toEqual([204]);
      send(hop.app());
      hop.pass();
      expect(hop.app().take()).toContain(`GOAWAY 0 ${CODE.streamClosed}`);
      hop.expectServing(1, 1);
    }
  });

  test("5.1.1 a response on an idle stream is PROTOCOL_ERROR", () => {
    const hop = new ClientHop().request();
    hop.app().headers(3, [[":status", "200"]]);
    hop.expectOver(CODE.protocolError);
  });

  test("6.5.2 ENABLE_PUSH=1 from a server is PROTOCOL_ERROR", () => {
    const hop = new ClientHop().request();
    hop.app().setting(SETTING.enablePush, 1);
    hop.expectOver(CODE.protocolError);
  });

  test("6.9.1 exceeding the connection window is FLOW_CONTROL_ERROR", () => {
    const hop = new ServerHop({ response: false });
    hop.mesh.fabric.silent.add("10.0.0.2:8080"); // the upstream is unresponsive, so the data stays buffered
    const { client } = hop;
    hop.host.plane.deps.http2.budget.charge("another peer", 1 << 30); // the window cannot grow
    hop.host.plane.deps.http2.budget.addBacklog(1 << 28, "another service");
    // Each stream keeps to its first window, and ignores the SETTINGS that lower it.
    for (let id = 1; id < 100 && !client.isClosed; id += 2) {
      client.headers(id, POST_FIELDS, false);
      for (let sent = 0; sent + 16_000 <= 65_535 + (client.credit.get(id) ?? 0); sent += 16_000) {
        client.frame(FRAME.data, 0, id, new Uint8Array(16_000));
        hop.pass(10);
      }
    }
    hop.pass(2_000);
    expect(hop.client.take().at(-1)).toEndWith(` ${CODE.flowControlError}`);
    expect(hop.client.isClosed).toBe(true);
  });

  test("6.8 GOAWAY names the last processed stream", () => {
    const hop = new ServerHop();
    hop.expectServing(1);
    hop.expectServing(7);
    hop.client.frame(FRAME.ping, 0, 0, new Uint8Array(7));
    hop.pass(2_000);
    expect(hop.client.take()).toEqual([`GOAWAY 7 ${CODE.frameSizeError}`]);
    hop.expectNothingLeft();
  });

  test("5.4.1 a response completed before the error is not sent after GOAWAY", () => {
    const hop = new ServerHop({ response: false });
    hop.client.headers(1, GET_FIELDS);
    hop.pass();
    hop.apps[0]?.send("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok");
    hop.client.frame(FRAME.ping, 0, 1, new Uint8Array(8));
    hop.pass(2_000);
    const seen = hop.client.take();
    expect(seen.at(-1)).toBe(`GOAWAY 1 ${CODE.protocolError}`);
    if (seen.length > 1) expect(seen.slice(0, -1)).toEqual(okFrames(1));
  });
});
