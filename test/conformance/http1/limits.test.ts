// Tests HTTP/1.1 size limits and timeouts. RFC 9112 2.2, 3, 5 and RFC 9110 5.4 leave the limits to
// the server; docs/reference/limits.md lists ours.
import { describe, expect, test } from "bun:test";
import { app, responding, sendRequest } from "#test/support/http/http-conversation.ts";
import {
  expectDistrusted,
  expectRefused,
  Hop,
  OK,
  respondEach,
  WAYS,
} from "#test/support/http/one-hop.ts";
import { MeshFixture } from "#test/support/mesh/mesh-fixture.ts";

const KIB = 1024;
const HEAD_BYTES = 60 * KIB;
const fields = (count: number): string =>
  Array.from({ length: count }, (_, i) => `x-${i}: 1\r\n`).join("");

/** Builds a head of exactly `bytes` bytes. */
function headOf(bytes: number, line: string): string {
  const frame = `${line}\r\nhost: a\r\ncontent-length: 0\r\nx: \r\n\r\n`;
  return frame.replace("x: ", `x: ${"v".repeat(bytes - frame.length)}`);
}

describe("limits of a head", () => {
  test("a head of 60 KiB passes in both directions", () => {
    for (const way of WAYS) {
      const hop = new Hop(respondEach(headOf(HEAD_BYTES, "HTTP/1.1 200 OK")), { way });
      hop.send(headOf(HEAD_BYTES, "GET / HTTP/1.1"));
      expect(hop.statuses).toEqual([200]);
      expect(hop.client.text.length).toBeGreaterThan(HEAD_BYTES - 100);
      hop.expectNothingLeft();
    }
  });

  test("a head at the limit passes both agents, despite the fields that they add", () => {
    const mesh = new MeshFixture();
    app(
      mesh,
      responding(() => headOf(HEAD_BYTES, "HTTP/1.1 200 OK")),
    );
    for (const request of [
      headOf(HEAD_BYTES, "GET / HTTP/1.1"),
      `GET / HTTP/1.1\r\nhost: a\r\n${fields(99)}\r\n`,
      "GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n",
    ]) {
      expect(sendRequest(mesh, request)).toStartWith("HTTP/1.1 200 OK\r\n");
    }
  });

  test("a head one byte over the limit gives 431 for a request and 502 for a response", () => {
    const hop = new Hop(respondEach(OK));
    hop.send(headOf(HEAD_BYTES + 1, "GET / HTTP/1.1"));
    expect(hop.statuses).toEqual([431]);
    expect(hop.isOver).toBe(true);
    const oversizedResponse = new Hop(respondEach(headOf(HEAD_BYTES + 1, "HTTP/1.1 200 OK")));
    oversizedResponse.send("GET / HTTP/1.1\r\nhost: a\r\n\r\n");
    expect(oversizedResponse.statuses).toEqual([502]);
  });

  test("a request target that fills the head gives 414", () => {
    const hop = new Hop(respondEach(OK));
    hop.send(`GET /${"a".repeat(HEAD_BYTES)} HTTP/1.1\r\nhost: a\r\n\r\n`);
    expect(hop.statuses).toEqual([414]);
  });

  test("100 fields pass; 101 give 431 for a request and 502 for a response", () => {
    const hop = new Hop(respondEach(OK));
    hop.send(`GET / HTTP/1.1\r\nhost: a\r\n${fields(99)}\r\n`);
    expect(hop.statuses).toEqual([200]);
    expectRefused(`GET / HTTP/1.1\r\nhost: a\r\n${fields(100)}\r\n`, 431);
    expectDistrusted(`HTTP/1.1 200 OK\r\ncontent-length: 0\r\n${fields(100)}\r\n`);
  });

  test("headersMax raises or lowers the field limit", () => {
    for (const [headersMax, sent, status] of [
      [300, 299, 200],
      [300, 300, 431],
      [10, 9, 200],
      [10, 10, 431],
    ] as const) {
      const hop = new Hop(respondEach(OK), { config: { headersMax } });
      hop.send(`GET / HTTP/1.1\r\nhost: a\r\n${fields(sent)}\r\n`);
      expect({ headersMax, sent, statuses: hop.statuses }).toEqual({
        headersMax,
        sent,
        statuses: [status],
      });
    }
    const oversizedResponse = new Hop(
      respondEach(`HTTP/1.1 200 OK\r\ncontent-length: 0\r\n${fields(200)}\r\n`),
      { config: { headersMax: 201 } },
    );
    oversizedResponse.send("GET / HTTP/1.1\r\nhost: a\r\n\r\n");
    expect(oversizedResponse.statuses).toEqual([200]);
  });

  test("32 Connection options pass and 33 are rejected, because each costs a scan of all fields", () => {
    const options = (count: number) => Array.from({ length: count }, (_, i) => `o${i}`).join(",");
    const hop = new Hop(respondEach(OK));
    hop.send(`GET / HTTP/1.1\r\nhost: a\r\nconnection: ${options(32)}\r\n\r\n`);
    expect(hop.statuses).toEqual([200]);
    expectRefused(`GET / HTTP/1.1\r\nhost: a\r\nconnection: ${options(33)}\r\n\r\n`, 400);
  });
});

describe("deadlines", () => {
  const POST = "POST / HTTP/1.1\r\nhost: a\r\n";
  const LENGTH = `${POST}content-length: 100000\r\n\r\n`;
  const CHUNKED = `${POST}transfer-encoding: chunked\r\n\r\n`;
  const MINUTE = { bodyTimeoutMs: 60_000 };
  const DAY_MS = 86_400_000;

  test("a slow head gives 408 after headerTimeoutMs, counted from its first byte", () => {
    for (const way of WAYS) {
      const hop = new Hop(respondEach(OK), { way, config: { headerTimeoutMs: 5_000 } });
      hop.send("GET / HTTP/1.1\r\n");
      for (let i = 0; i < 23 && !hop.isOver; i++) hop.send("x: 1\r\n");
      expect(hop.statuses).toEqual([]);
      hop.pass(400);
      expect(hop.statuses).toEqual([408]);
      expect(hop.isOver).toBe(true);
      hop.expectNothingLeft();
    }
  });

  test("headerTimeoutMs does not apply to an idle connection", () => {
    const hop = new Hop(respondEach(OK));
    hop.pass(60_000).send("GET / HTTP/1.1\r\nhost: a\r\n\r\n");
    expect(hop.statuses).toEqual([200]);
  });

  test.each([
    ["with Content-Length", LENGTH, "x"],
    ["with chunked encoding", CHUNKED, "3\r\nab"],
  ])(
    "a stalled body %s gives 408 after bodyTimeoutMs, and the upstream connection is reset",
    (_kind, head, start) => {
      for (const way of WAYS) {
        const hop = new Hop(() => undefined, { way, accessLog: "on", config: MINUTE });
        hop.send(head + start).pass(59_000);
        expect(hop.statuses).toEqual([]);
        hop.pass(1_500);
        expect(hop.statuses).toEqual([408]);
        expect(hop.client.text).toContain("connection: close\r\n");
        expect(hop.isOver).toBe(true);
        expect(hop.apps[0]?.closed?.is).toBe("failed");
        const { client, server } = hop.mesh;
        const [record, ...others] = [...client.records(), ...server.records()];
        expect([record?.["response_flags"], record?.["response_code_details"], others]).toEqual([
          "DPE",
          "request_body_timeout",
          [],
        ]);
        hop.expectNothingLeft();
      }
    },
  );

  test("a Content-Length body below 1 KiB per timeout window gives 408", () => {
    const hop = new Hop(() => undefined, { config: MINUTE });
    hop.send(LENGTH);
    for (let i = 0; i < 13; i++) hop.send("x".repeat(50)).pass(4_800);
    expect(hop.statuses).toEqual([408]);
    hop.expectNothingLeft();
  });

  test("a slow Content-Length body above the minimum rate passes", () => {
    const hop = new Hop((end) => (end.text.endsWith("end") ? OK : undefined), { config: MINUTE });
    hop.send(`${POST}content-length: 20003\r\n\r\n`);
    for (let i = 0; i < 20; i++) hop.send("x".repeat(1_000)).pass(40_000);
    hop.send("end");
    expect(hop.statuses).toEqual([200]);
    hop.expectNothingLeft();
  });

  test("a slow chunked body passes with one byte per timeout window", () => {
    const hop = new Hop((end) => (end.text.endsWith("\r\n0\r\n\r\n") ? OK : undefined), {
      config: MINUTE,
    });
    hop.send(CHUNKED);
    for (let i = 0; i < 10; i++) hop.pass(55_000).send("1\r\na\r\n");
    hop.send("0\r\n\r\n");
    expect(hop.statuses).toEqual([200]);
    hop.expectNothingLeft();
  });

  test("with Expect: 100-continue, the body timeout starts only after the 100 response", () => {
    const hop = new Hop(() => undefined, { config: { bodyTimeoutMs: 10_000 } });
    hop.send(`${POST}expect: 100-continue\r\ncontent-length: 4\r\n\r\n`).pass(100_000);
    expect(hop.statuses).toEqual([]);
    hop.respond("HTTP/1.1 100 Continue\r\n\r\n").pass(9_000);
    expect(hop.statuses).toEqual([100]);
    hop.pass(1_500);
    expect(hop.statuses).toEqual([100, 408]);
    hop.expectNothingLeft();
  });

  test("the body timeout is suspended while the upstream does not read", () => {
    const hop = new Hop(() => undefined, { config: { bodyTimeoutMs: 10_000 } });
    hop.send(`${POST}content-length: 1000000\r\n\r\n`);
    hop.apps[0]?.stream?.pause();
    hop.send("x".repeat(500_000)).pass(100_000);
    expect(hop.statuses).toEqual([]);
    hop.apps[0]?.stream?.resume();
    hop.pass(9_000);
    expect(hop.statuses).toEqual([]);
    hop.pass(2_500);
    expect(hop.statuses).toEqual([408]);
    hop.expectNothingLeft();
  });

  test("the body timeout stops once the response has started", () => {
    const hop = new Hop(() => undefined, { config: { bodyTimeoutMs: 10_000 } });
    hop.send(CHUNKED).respond("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n");
    hop.pass(100_000).send("1\r\na\r\n0\r\n\r\n").respond("0\r\n\r\n");
    expect(hop.client.text).toEndWith("\r\n\r\n0\r\n\r\n");
    expect(hop.seen).toEndWith("\r\n\r\n1\r\na\r\n0\r\n\r\n");
    expect(hop.wasCut).toBe(false);
    hop.expectNothingLeft();
  });

  test("streamIdleTimeoutMs applies to a stalled body and to a missing response", () => {
    for (const text of [LENGTH, "GET / HTTP/1.1\r\nhost: a\r\n\r\n"]) {
      const hop = new Hop(() => undefined, { config: { streamIdleTimeoutMs: 300_000 } });
      hop.send(text).pass(290_000);
      expect(hop.statuses).toEqual([]);
      hop.pass(11_000);
      expect(hop.statuses).toEqual([408]);
      hop.expectNothingLeft();
    }
  });

  test("by default a stalled response never times out, and a stalled body only at a gateway", () => {
    for (const way of [...WAYS, "mesh"] as const) {
      const hop = new Hop(() => undefined, { way });
      const stalledMs = way === "gateway" ? 59_000 : DAY_MS;
      hop.send(`${POST}content-length: 100\r\n\r\nx`).pass(stalledMs).send("x".repeat(99));
      hop.pass(DAY_MS).respond("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\no");
      hop.pass(DAY_MS).respond("k");
      expect([hop.statuses, hop.client.text.endsWith("ok")]).toEqual([[200], true]);
      hop.expectNothingLeft();
    }
  });
});
