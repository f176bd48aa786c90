// Tests the one-entry cache of decoded text.
import { expect, test } from "bun:test";
import fc from "fast-check";
import { readText } from "#agent/base/bytes.ts";
import { LastText } from "./last-text.ts";

test("LastText returns the current bytes regardless of earlier reads", () => {
  const last = new LastText();
  // Uses few byte values, so that texts are often equal or differ in one position.
  const text = fc.uint8Array({ max: 255, maxLength: 12 }).map((bytes) => bytes.map((b) => b & 129));
  fc.assert(
    fc.property(fc.array(text, { maxLength: 20 }), (texts) => {
      for (const bytes of texts)
        expect(last.read(bytes, 0, bytes.length)).toBe(readText(bytes, 0, bytes.length));
    }),
    { numRuns: 300, seed: 3 },
  );
  const long = new Uint8Array(10_000).fill(97);
  expect(last.read(long, 0, long.length)).toBe("a".repeat(long.length));
});

test("LastText does not take a Latin-1 byte for the character that it last read as UTF-8", () => {
  const last = new LastText();
  expect(last.read(Uint8Array.of(0xc3, 0xa4), 0, 2)).toBe("\u00e4");
  expect(last.read(Uint8Array.of(0xe4), 0, 1)).toBe("\udce4");
});
