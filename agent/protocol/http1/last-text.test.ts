// Tests the one-entry cache of decoded text.
import { expect, test } from "bun:test";
import fc from "fast-check";
import { readLatin1 } from "../../base/bytes.ts";
import { LastText } from "./last-text.ts";

test("LastText returns the current bytes regardless of earlier reads", () => {
  const last = new LastText();
  // Uses few byte values, so that texts are often equal or differ in one position.
  const text = fc.uint8Array({ max: 255, maxLength: 12 }).map((bytes) => bytes.map((b) => b & 129));
  fc.assert(
    fc.property(fc.array(text, { maxLength: 20 }), (texts) => {
      for (const bytes of texts)
        expect(last.read(bytes, 0, bytes.length)).toBe(readLatin1(bytes, 0, bytes.length));
    }),
    { numRuns: 300, seed: 3 },
  );
  const long = new Uint8Array(10_000).fill(97);
  expect(last.read(long, 0, long.length)).toBe("a".repeat(long.length));
});
