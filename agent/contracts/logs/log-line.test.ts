// Compares the encoder of log lines with JSON.stringify().
import { expect, test } from "bun:test";
import fc from "fast-check";
import { readText } from "#agent/base/bytes.ts";
import { escapeJsonForTerminal } from "#agent/base/log.ts";
import { LogLine, renderRecord } from "./log-line.ts";

const byteText = (bytes: Uint8Array) => {
  const decode = () => readText(bytes, 1, bytes.length);
  return { bytes, start: 1, end: bytes.length, toString: decode, toJSON: decode };
};
const value = fc.oneof(
  fc.constant(undefined),
  fc.double(),
  fc.maxSafeInteger(),
  fc.integer().map((tenths) => tenths / 10),
  fc.nat(1_001),
  fc.string(),
  fc.nat(0xffff).map(String.fromCharCode),
  fc.uint8Array({ minLength: 2, maxLength: 4 }).map(byteText),
);

test("a record's line is its JSON, escaped for terminals", () => {
  const line = new LogLine();
  fc.assert(
    fc.property(fc.record({ a: value, bb: value, ccc: value, dddd: value }), (record) => {
      const expected = escapeJsonForTerminal(JSON.stringify(record));
      expect(line.render(renderRecord, record).toString()).toBe(expected);
    }),
    { numRuns: 2_000 },
  );
});

test("only the longest values are shortened, until the line's bytes fit", () => {
  const record = { a: "é".repeat(2_000), b: byteText(Buffer.alloc(2_000, "b")), c: "short" };
  expect(JSON.parse(new LogLine().render(renderRecord, record).toString())).toEqual({
    a: `${"é".repeat(1_024)}...`,
    b: `${"b".repeat(1_024)}...`,
    c: "short",
  });
});
