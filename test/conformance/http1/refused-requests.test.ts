// Tests that the data plane rejects requests that are invalid under RFC 9112: outbound and inbound,
// sent whole, in pieces and byte by byte. The client gets one response and the connection closes.
// No bytes after the error are parsed as a request, and the app receives nothing.
import { describe, expect, test } from "bun:test";
import { expectRefused, Hop, OK, SMUGGLED, TRAVELS, WAYS } from "#test/support/http/one-hop.ts";
import { CHUNKS, FIELDS, FRAMING, HOST, MESSAGE, REQUEST_LINE } from "./requests.ts";

describe.each([
  ["2 Message", MESSAGE],
  ["3 Request line", REQUEST_LINE],
  ["3.2 Host", HOST],
  ["5 Field syntax", FIELDS],
  ["6 Message body", FRAMING],
] as const)("RFC 9112 %s: rejected before reaching the app", (_section, table) => {
  test.each(table as readonly (readonly [string, number, string])[])(
    "%s",
    (_rule, status, text) => {
      expectRefused(text, status);
    },
  );
});

/** Matches a complete chunked body, which the app must never receive. */
const wholeMessage = /\r\n\r\n(?:.*\r\n)*?0\r\n(?:.*\r\n)*?\r\n/;

describe("RFC 9112 7 Transfer codings: rejected in the middle of the message", () => {
  test.each(CHUNKS)("%s", (_rule, status, text) => {
    for (const way of WAYS) {
      for (const travel of TRAVELS) {
        const hop = new Hop(() => undefined, { way, travel });
        hop.send(text + SMUGGLED).pass(8_000);
        expect({ way, travel, statuses: hop.statuses }).toEqual({
          way,
          travel,
          statuses: [status],
        });
        expect(hop.isOver).toBe(true);
        expect(hop.seen).not.toContain("/smuggled");
        expect(hop.seen).not.toMatch(wholeMessage);
        // A reset prevents the app from mistaking the partial body for a complete one.
        for (const app of hop.apps)
          expect(app.closed).toEqual({ is: "failed", code: "ECONNRESET" });
        hop.expectNothingLeft();
      }
    }
  });

  test("8 a malformed request body after the response has started resets the connection without adding to that response", () => {
    const early = "HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\nbegun";
    const hop = new Hop((end) => (end.text.endsWith("\r\n\r\n") ? early : undefined), {
      accessLog: "on",
    });
    hop.send("POST / HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n");
    hop.send("x\r\n");
    expect(hop.client.text).toEndWith("\r\n\r\nbegun");
    expect(hop.wasCut).toBe(true);
    expect(hop.mesh.client.records().map((record) => record["response_flags"])).toEqual(["DPE"]);
    hop.expectNothingLeft();
  });

  test("8 a request rejected for its body is logged and counted once", () => {
    const hop = new Hop(() => undefined, { accessLog: "on" });
    hop.send("POST / HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n");
    hop.send("x\r\n");
    expect(hop.statuses).toEqual([400]);
    const records = hop.mesh.client.records();
    expect(records.map((record) => [record["response_code"], record["response_flags"]])).toEqual([
      [400, "DPE"],
    ]);
    expect(hop.mesh.client.count("istio_requests_total")).toBe(1);
  });

  test("8 a body truncated by the client resets the upstream connection", () => {
    for (const body of [
      "content-length: 5\r\n\r\nabc",
      "transfer-encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n",
    ]) {
      const hop = new Hop((end) => (end.text.endsWith("\r\n\r\n") ? undefined : undefined));
      hop.send(`POST / HTTP/1.1\r\nhost: a\r\n${body}`);
      hop.client.end();
      hop.pass();
      expect(hop.isOver).toBe(true);
      expect(hop.client.text).not.toContain(OK);
      for (const app of hop.apps) expect(app.closed).toEqual({ is: "failed", code: "ECONNRESET" });
      hop.expectNothingLeft();
    }
  });
});
