// Tests that upstream responses are validated as strictly as requests. A malformed head gives a
// 502, and the upstream connection is closed instead of reused (RFC 9112 6.3). A malformed body
// resets the client's connection at the point of the error.
import { describe, expect, test } from "bun:test";
import {
  expectDistrusted,
  Hop,
  OK,
  respondEach,
  TRAVELS,
  WAYS,
} from "#test/support/http/one-hop.ts";
import { CHUNKS, HEADS, INCOMPLETE } from "./responses.ts";

const GET = "GET / HTTP/1.1\r\nhost: a\r\n\r\n";

describe("RFC 9112 2 to 6: a malformed response head gives 502", () => {
  test.each(HEADS)("%s", (_rule, text) => {
    expectDistrusted(text);
  });

  test("a rejected response head is logged with the flag UPE", () => {
    const hop = new Hop(respondEach("HTTP/1.1 200 OK\nx: 1\r\n\r\n"), { accessLog: "on" });
    hop.send(GET);
    const records = hop.mesh.client.records();
    expect(records.map((r) => [r["response_code"], r["response_flags"]])).toEqual([[502, "UPE"]]);
    hop.expectNothingLeft();
  });
});

describe("RFC 9112 7: a malformed response body is aborted at the error", () => {
  test.each(CHUNKS)("%s", (_rule, text) => {
    for (const way of WAYS) {
      for (const travel of TRAVELS) {
        const hop = new Hop(respondEach(text), { way, travel });
        hop.send(GET).pass(10_000);
        // The result is a 502 if the error arrives with the head, and a reset if it arrives later.
        // The response never looks complete.
        const isRefused = hop.statuses.join() === "502";
        expect({ way, travel, isRefused, cut: hop.wasCut }).toEqual({
          way,
          travel,
          isRefused,
          cut: !isRefused,
        });
        expect(hop.client.text).not.toMatch(/\r\n0\r\n.*\r\n\r\n$/s);
        expect(hop.apps[0]?.closed?.is).toBe("failed");
        hop.expectNothingLeft();
      }
    }
  });
});

describe("RFC 9112 6.3 and 8: truncated responses", () => {
  test.each(INCOMPLETE)("%s: the client's connection is reset", (_rule, text) => {
    for (const way of WAYS) {
      const hop = new Hop(
        (end) => {
          if (!end.text.endsWith("\r\n\r\n")) return undefined;
          end.send(text);
          end.end();
          return undefined;
        },
        { way },
      );
      hop.send(GET);
      expect(hop.statuses).toEqual([200]);
      expect(hop.wasCut).toBe(true);
      hop.expectNothingLeft();
    }
  });

  test("8 a truncated response head gives 503", () => {
    const hop = new Hop((end) => {
      end.send("HTTP/1.1 200 OK\r\ncontent-length: 2\r\nx: ");
      end.end();
      return undefined;
    });
    hop.send(GET);
    expect(hop.statuses).toEqual([503]);
    hop.expectNothingLeft();
  });
});

describe("RFC 9112 6.3 and 9.2: unsolicited responses", () => {
  const POISON = "HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\npwn";

  test.each([
    ["Content-Length", OK],
    ["chunks", "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n"],
    ["nothing (204)", "HTTP/1.1 204 No Content\r\n\r\n"],
    [
      "its status (304 with Content-Length)",
      "HTTP/1.1 304 Not Modified\r\ncontent-length: 43\r\n\r\n",
    ],
  ])("6.3 bytes after a response delimited by %s are discarded", (_kind, response) => {
    for (const way of WAYS) {
      for (const travel of TRAVELS) {
        const hop = new Hop(
          (end, nth) => respondEach(nth === 0 ? response + POISON : OK)(end, nth),
          {
            way,
            travel,
          },
        );
        hop.send(GET);
        hop.send(GET);
        expect(hop.client.text).not.toContain("pwn");
        expect(hop.statuses).toHaveLength(2);
        expect(hop.apps).toHaveLength(2);
        hop.expectNothingLeft();
      }
    }
  });

  test("6.3 bytes after a response are discarded even if they have not been read yet", () => {
    const head = "HTTP/1.1 200 OK\r\ncontent-length: 16000\r\nx: \r\n\r\n";
    // The response fills exactly one read, so the poison arrives with the next read. The next
    // request is already waiting.
    const fill = "x".repeat(16_384 - 16_000 - head.length);
    const response = head.replace("x: ", `x: ${fill}`) + "a".repeat(16_000);
    const hop = new Hop((end, nth) => respondEach(nth === 0 ? response + POISON : OK)(end, nth));
    hop.send(GET + GET);
    expect(response).toHaveLength(16_384);
    expect(hop.client.text).toBe(response + OK);
    hop.expectNothingLeft();
  });

  test("6.3 a body after a response to HEAD is discarded", () => {
    for (const travel of TRAVELS) {
      const hop = new Hop((end, nth) => respondEach(nth === 0 ? OK : OK)(end, nth), { travel });
      hop.send("HEAD / HTTP/1.1\r\nhost: a\r\n\r\n");
      expect(hop.client.text).toEndWith("content-length: 2\r\n\r\n");
      hop.client.take();
      hop.send(GET);
      expect(hop.client.text).toEndWith("\r\n\r\nok");
      expect(hop.apps).toHaveLength(2);
    }
  });

  test("9.2 data from the app on an idle connection is discarded, and the connection is closed", () => {
    for (const way of WAYS) {
      const hop = new Hop((end, nth) => respondEach(OK)(end, nth), { way });
      hop.send(GET);
      hop.client.take();
      hop.respond(POISON);
      expect(hop.client.text).toBe("");
      expect(hop.apps[0]?.closed !== undefined || hop.apps[0]?.hasEnded).toBe(true);
      hop.send(GET);
      expect(hop.client.text).toBe(OK);
      hop.expectNothingLeft();
    }
  });
});
