// Tests the base64 text encoding and the trailers of gRPC-Web.
import { expect, test } from "bun:test";
import fc from "fast-check";
import { bytesOf, concat } from "#agent/base/bytes.ts";
import { Base64Decoder, textOf, trailersMessage } from "./grpc-web.ts";

const read = (text: string) => {
  const decoding = new Base64Decoder();
  const bytes = decoding.read(bytesOf(text), 0, text.length);
  if (bytes === undefined) return "refused";
  return decoding.isWhole ? String.fromCharCode(...bytes) : "unfinished";
};

test("base64 text round-trips at any split", () => {
  const pieces = fc.array(fc.uint8Array({ maxLength: 20 }), { maxLength: 5 });
  fc.assert(
    fc.property(pieces, fc.integer({ min: 1, max: 7 }), (written, step) => {
      const text = concat(written.map((piece) => textOf(piece, 0, piece.length)));
      const decoding = new Base64Decoder();
      const parts: Uint8Array[] = [];
      for (let at = 0; at < text.length; at += step) {
        const part = decoding.read(text, at, Math.min(text.length, at + step));
        if (part === undefined) throw new Error("it is base64");
        parts.push(part);
      }
      expect(decoding.isWhole).toBe(true);
      expect(concat(parts)).toEqual(concat(written));
    }),
  );
});

test("padding may end any base64 group, and other characters are rejected", () => {
  expect(read("YQ==YmM=ZGVm")).toBe("abcdef");
  for (const text of ["Y", "YQ=", "YWI"]) expect(read(text)).toBe("unfinished");
  for (const text of ["Y===", "=", "YQ=b", "YW\r\n", "YWJ-", "YR==", "YWJ="])
    expect(read(text)).toBe("refused");
});

test("garbage is rejected or decodes to no more bytes than its length", () => {
  fc.assert(
    fc.property(fc.uint8Array(), (garbage) => {
      const found = new Base64Decoder().read(garbage, 0, garbage.length);
      if (found !== undefined) expect(found.length).toBeLessThanOrEqual(garbage.length);
    }),
  );
});

test("trailers are one message with names in lower case", () => {
  const lines = bytesOf("Grpc-Status: 0\rx-a:b: c\r\r");
  const message = String.fromCharCode(...trailersMessage(lines, lines.length));
  expect(message).toBe("\x80\0\0\0\x19grpc-status:0\r\nx-a:b: c\r\n");
});
