// Tests copying byte ranges between views.
import { expect, test } from "bun:test";
import { copyBytes } from "./copy-bytes.ts";

test("a range of any length is copied between views, and nothing beside it changes", () => {
  const from = Uint8Array.from({ length: 200 }, (_, i) => i).subarray(7);
  for (let length = 0; length < 100; length++) {
    const [whole, expected] = [new Uint8Array(200), new Uint8Array(200)];
    copyBytes(from, 3, 3 + length, whole.subarray(11), 5);
    expected.set(from.subarray(3, 3 + length), 16);
    expect(whole).toEqual(expected);
  }
});

test("a long range that does not fit throws instead of being truncated", () => {
  expect(() => copyBytes(new Uint8Array(100), 0, 100, new Uint8Array(100), 1)).toThrow();
});
