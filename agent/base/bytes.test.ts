// Tests the conversions between bytes and text.
import { expect, test } from "bun:test";
import fc from "fast-check";
import { anyCodePoint } from "#test/support/base/code-points.ts";
import { asciiLowerCase, bytesOf, readLatin1, readText, toByteString } from "./bytes.ts";

test("readLatin1 maps each byte to the same code point, in short and long ranges", () => {
  const all = Uint8Array.from({ length: 256 }, (_, i) => i);
  const text = readLatin1(all, 0, 256);
  for (let i = 0; i < 256; i++) {
    expect(text.charCodeAt(i)).toBe(i);
    expect(readLatin1(all, i, i + 1).charCodeAt(0)).toBe(i);
  }
  const ascii = readLatin1(all, 32, 127);
  expect(ascii.length).toBe(95);
  expect(ascii.charCodeAt(94)).toBe(126);
});

const textOf = (bytes: Uint8Array): string => readText(bytes, 0, bytes.length);
/** The bytes at which the rules of UTF-8 change. */
const EDGES = [
  0x41, 0x80, 0x8f, 0x90, 0x9f, 0xa0, 0xbb, 0xbd, 0xbf, 0xc1, 0xc2, 0xe0, 0xed, 0xef, 0xf0, 0xf4,
  0xf5, 0xff,
];
const anyBytes = fc
  .array(fc.constantFrom(...EDGES), { maxLength: 16 })
  .map((all) => Uint8Array.from(all));
const anyText = fc.string({ unit: anyCodePoint, maxLength: 6 });

test("bytesOf restores any bytes that readText has decoded", () => {
  fc.assert(
    fc.property(anyBytes, (bytes) => void expect(bytesOf(textOf(bytes))).toEqual(bytes)),
    { numRuns: 3_000 },
  );
});

test("readText decodes UTF-8 between invalid bytes, so prefixes and suffixes match as bytes do", () => {
  fc.assert(
    fc.property(anyText, anyBytes, anyText, (prefix, middle, suffix) => {
      const text = textOf(Uint8Array.from([...bytesOf(prefix), ...middle, ...bytesOf(suffix)]));
      expect(text).toBe(prefix + textOf(middle) + suffix);
    }),
  );
  expect(textOf(bytesOf("\ufeffa byte order mark"))).toBe("\ufeffa byte order mark");
});

test("a long value with invalid bytes is decoded whole", () => {
  const bytes = Uint8Array.from(
    { length: 60_000 },
    (_, i) => [0xf0, 0x9f, 0x98, 0x80, 0xff][i % 5] ?? 0,
  );
  const text = textOf(bytes);
  expect(text).toBe("\u{1f600}\udcff".repeat(12_000));
  expect(bytesOf(text)).toEqual(bytes);
  expect(toByteString(text)).toBe("\xf0\x9f\x98\x80\xff".repeat(12_000));
});

test("toByteString has one character per byte", () => {
  expect(toByteString("gr\u00fcn\udcff")).toBe("gr\xc3\xbcn\xff");
});

test("asciiLowerCase leaves other letters alone", () => {
  expect(asciiLowerCase("A\u212a\u00c4")).toBe("a\u212a\u00c4");
});
