// Tests the encoding of WebSocket text frames (RFC 6455).
import { expect, test } from "bun:test";
import { textFrame } from "./text-frame.ts";

test.each([
  [0, "8100"],
  [125, "817d"],
  [126, "817e007e"],
  [65_535, "817effff"],
  [65_536, "817f0000000000010000"],
])("a text of %d bytes gets the shortest header of RFC 6455", (length, header) => {
  const text = "x".repeat(length);
  expect(textFrame(text)).toEqual(Buffer.concat([Buffer.from(header, "hex"), Buffer.from(text)]));
});

test("the length counts bytes, and a lone surrogate becomes valid UTF-8", () => {
  expect(textFrame("é😀\ud800").toString("hex")).toBe("8109c3a9f09f9880efbfbd");
});
