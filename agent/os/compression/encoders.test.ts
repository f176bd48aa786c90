// Tests the use of node:zlib's undocumented handle. The full tier also runs this file under Deno.
import { expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { bytesOf, concat, NO_BYTES } from "#agent/base/bytes.ts";
import { decompress } from "#test/support/http/decompress.ts";
import { ordersJson } from "#test/support/http/json-bodies.ts";
import { CONTENT_ENCODERS } from "./encoders.ts";

const ORDERS = bytesOf(ordersJson(30_000));
const PIECES = [bytesOf("a"), ORDERS.subarray(7), randomBytes(300_000), bytesOf("b"), NO_BYTES];

for (const name of ["gzip", "br", "zstd"] as const) {
  test(`${name}: all content so far can be decoded after each write`, () => {
    const encoder = CONTENT_ENCODERS.open({ name, level: 4 });
    const outputs: Uint8Array[] = [];
    for (const piece of PIECES) {
      const isLast = piece === NO_BYTES;
      const output = encoder.write(piece, isLast);
      expect(output.length).toBeGreaterThan(0); // an empty chunk would end the body
      const content = concat(PIECES.slice(0, outputs.push(output)));
      expect(decompress(name, concat(outputs), isLast).equals(content)).toBe(true);
    }
    encoder.close();
  });

  test(`${name}: one write encodes a whole body at the given level`, () => {
    const encode = (content: Uint8Array, level: number) =>
      CONTENT_ENCODERS.open({ name, level }).write(content, true);
    for (const piece of PIECES) expect(decompress(name, encode(piece, 3)).equals(piece)).toBe(true);
    expect(encode(ORDERS, 6).length === encode(ORDERS, 1).length).toBe(false);
  });
}

test("a zstd stream declares a window of 256 KiB, which is within RFC 9659's limit", () => {
  const frame = CONTENT_ENCODERS.open({ name: "zstd", level: 6 }).write(ORDERS, false);
  expect(frame[5]).toBe((18 - 10) << 3); // RFC 8878 3.1.1.1.2
});
