// Tests protocol detection from a connection's first bytes.
import { describe, expect, test } from "bun:test";
import fc from "fast-check";
import { bytesOfLatin1 } from "#test/support/http/naive-http1.ts";
import { type Detected, detect, isWorthDetecting } from "./detect.ts";

const of = (text: string): Detected => {
  const bytes = bytesOfLatin1(text);
  return detect(bytes, 0, bytes.length);
};

describe("first bytes", () => {
  test.each([
    ["http1", "GET / HTTP/1.1\r\n"],
    ["http1", "OPTIONS * HTTP/1.1\r\n"],
    ["http1", "GET /a?b=\xe4 HTTP/1.0\r\n"],
    ["http1", "PRIVATE / HTTP/1.1\r\nhost: a\r\n\r\n"],
    ["opaque", 'CONNECT {"verbose":false}\r\n'],
    ["opaque", "CONNECT a:1 HTTP/1.1\r\n"],
    ["opaque", "GET http://a/ HTTP/1.1\r\n"],
    ["opaque", "OPTIONS * RTSP/1.0\r\n"],
    ["opaque", "OPTIONS /a RTSP/1.0\r\n"],
    ["opaque", "GET * HTTP/1.1\r\n"],
    ["opaque", "GET /key\r\n"],
    ["opaque", "GET /\n"],
    ["opaque", "GET / HTTP/1.1\n"],
    ["opaque", "GET / HTTP/2.0\r\n"],
    ["opaque", "GET / HTTP/1.1 \r\n"],
    ["opaque", "GET \\a HTTP/1.1\r\n"],
    ["opaque", "SOURCE /radio ICE/1.0\r\n"],
    ["opaque", `GET /${"a".repeat(70_000)}`],
    ["http2_preface", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0"],
    ["tls", "\x16\x03\x01\x02\x00\x01\x00"],
    ["opaque", "\x16\x03\x01\x02\x00\x02\x00"],
    ["opaque", "\x16GET"],
    ["opaque", "*1\r\n$4\r\nPING\r\n"],
    ["opaque", "PING\r\n"],
    ["opaque", "KEYS *\r\n"],
    ["opaque", "EHLO host.example\r\n"],
    ["opaque", "SSH-2.0-OpenSSH\r\n"],
    ["opaque", "\0\0\0\x08\x04\xd2\x16\x2f"],
    ["opaque", "get foo\r\n"],
    ["opaque", "PRI * HTTP/1.1\r\n"],
    ["opaque", "ABCDEFGHIJKLMNOPQRSTUVWXYZ"],
    ["need_more", ""],
    ["need_more", "GET"],
    ["need_more", "GET "],
    ["partial_line", "GET /"],
    ["partial_line", "OPTIONS *"],
    ["partial_line", "GET /a?b"],
    ["partial_line", "GET / HTTP/1.1\r"],
    ["need_more", "PRI * HTTP/2.0"],
    ["need_more", "\x16\x03"],
  ] as const)("are detected as %s: %j", (expected, text) => {
    expect(of(text)).toBe(expected);
  });
});

test("more bytes never change a detected protocol", () => {
  const start = fc.constantFrom(
    "GET ",
    "PRI * HTTP/2.0\r\n",
    "\x16\x03",
    "OPTIONS * ",
    "PUT /a?b HTTP/1.",
    "",
  );
  fc.assert(
    fc.property(start, fc.string({ unit: "binary-ascii", maxLength: 30 }), (first, more) => {
      const text = first + more;
      const whole = of(text);
      for (let end = 0; end < text.length; end++) {
        const part = of(text.slice(0, end));
        if (part === "partial_line") expect(["partial_line", "http1", "opaque"]).toContain(whole);
        else if (part !== "need_more") expect<string>(part).toBe(whole);
      }
    }),
  );
});

test("thirty bytes suffice for detection, except for a request line", () => {
  fc.assert(
    fc.property(fc.uint8Array({ minLength: 30, maxLength: 30 }), (bytes) => {
      expect(detect(bytes, 0, 30) === "need_more").toBe(false);
    }),
  );
});

test("skipping detection when isWorthDetecting is false never changes the result", () => {
  const line = `GET /${"a".repeat(40)}?\xe4 HTTP/1.1\r\n`;
  const bytes = bytesOfLatin1(line);
  let attempts = 0;
  let result: Detected = "need_more";
  for (let end = 1; end <= bytes.length; end++) {
    const found = detect(bytes, 0, end);
    if (isWorthDetecting(bytes, end - 1, end, end)) {
      result = found;
      attempts++;
    }
    expect(found).toBe(result);
  }
  expect([result, attempts]).toEqual(["http1", 35]);
});
