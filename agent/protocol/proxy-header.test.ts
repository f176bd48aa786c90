// Tests reading and writing PROXY protocol headers, versions 1 and 2.
import { describe, expect, test } from "bun:test";
import { readProxyHeader, writeProxyHeader } from "./proxy-header.ts";

const bytesOf = (text: string): Uint8Array => Uint8Array.from(text, (c) => c.charCodeAt(0));
const read = (bytes: Uint8Array) => readProxyHeader(bytes, 0, bytes.length);
const SIGNATURE = "\r\n\r\n\0\r\nQUIT\n";
const V4 = `${SIGNATURE}\x21\x11\0\x0c\xc6\x33\x64\x07\x0a\0\0\x01\xdc\x04\x01\xbb`;
const V6 = `${SIGNATURE}\x21\x21\0\x24\x20\x01\x0d\xb8${"\0".repeat(11)}\x07${"\0".repeat(16)}\xdc\x04\x01\xbb`;

const HEADERS: readonly (readonly [string, string | undefined])[] = [
  ["PROXY TCP4 198.51.100.7 10.0.0.1 56324 443\r\n", "198.51.100.7 56324"],
  ["PROXY TCP6 2001:db8::7 fd00::1 56324 443\r\n", "2001:db8::7 56324"],
  ["PROXY UNKNOWN\r\n", undefined],
  ["PROXY UNKNOWN ffff::1 ffff::2 1 2\r\n", undefined],
  [V4, "198.51.100.7 56324"],
  [V6, "2001:db8:0:0:0:0:0:7 56324"],
  [`${SIGNATURE}\x20\0\0\0`, undefined],
  [`${SIGNATURE}\x21\x31\0\xd8${"\0".repeat(216)}`, undefined],
  [
    `${SIGNATURE}\x21\x11\0\x0f\xc6\x33\x64\x07\x0a\0\0\x01\xdc\x04\x01\xbb\x04\0\0`,
    "198.51.100.7 56324",
  ],
];

describe("a PROXY header", () => {
  test.each(HEADERS)("%j", (text, from) => {
    const found = read(bytesOf(`${text}GET /`));
    if (found.is !== "header") throw new Error(found.is);
    expect(found.end).toBe(text.length);
    expect(found.from && `${found.from.address} ${found.from.port}`).toBe(from);
    for (let i = 0; i < text.length; i++)
      expect(read(bytesOf(text.slice(0, i)))).toEqual({ is: "need_more" });
  });

  test.each([
    "GET / HTTP/1.1\r\n",
    "PROXY TCP4 198.51.100.7 10.0.0.1 56324\r\n",
    "PROXY TCP4 198.51.100.7 10.0.0.1 65536 443\r\n",
    "PROXY TCP4 2001:db8::7 fd00::1 1 2\r\n",
    "PROXY TCP4 198.51.100.07 10.0.0.1 1 2\r\n",
    "PROXY TCP4 198.51.100.7  10.0.0.1 1 2\r\n",
    "PROXY TCP4 198.51.100.7 10.0.0.1 1 2\n",
    `PROXY UNKNOWN ${"a".repeat(100)}\r\n`,
    "\r\n\r\n\0\r\nQUIX\n\x21\x11\0\0",
    `${SIGNATURE}\x11\x11\0\x0c`,
    `${SIGNATURE}\x21\x12\0\x0c${"\0".repeat(12)}`,
    `${SIGNATURE}\x21\x11\0\x04\xc6\x33\x64\x07`,
    `${SIGNATURE}\x21\x11\xff\xff`,
  ])("is malformed: %j", (text) => expect(read(bytesOf(text)).is).toBe("malformed"));
});

test("a written PROXY header is read back with its source address", () => {
  const [four, six] = [
    { address: "192.0.2.1", port: 4711 },
    { address: "2001:db8:0:0:0:0:0:1", port: 65_535 },
  ];
  for (const version of [1, 2] as const)
    for (const [from, to, expected] of [
      [four, four, four],
      [six, six, six],
      [four, six, undefined],
      [{ address: "", port: 0 }, four, undefined],
    ] as const) {
      const bytes = writeProxyHeader(version, from, to);
      expect(readProxyHeader(bytes, 0, bytes.length)).toEqual({
        is: "header",
        end: bytes.length,
        from: expected,
      });
    }
});
