// Compares the writer's bytes with those of protobufjs, an independent implementation.
import { expect, test } from "bun:test";
import fc from "fast-check";
import protobuf from "protobufjs";
import { anyCodePoint } from "#test/support/base/code-points.ts";
import { ProtobufWriter } from "./writer.ts";

const field = fc.integer({ min: 1, max: 15 });
const natural = fc.maxSafeNat();
/** Lengths around the sizes at which a length prefix grows. */
const padding = fc.constantFrom(0, 100, 127, 128, 16_300, 16_384).map((size) => "x".repeat(size));

test("every field type has the same bytes as in protobufjs", () => {
  const values = fc.record({
    number: natural,
    double: fc.double({ noNaN: true }),
    text: fc.tuple(padding, fc.string({ unit: anyCodePoint })).map((parts) => parts.join("")),
    bytes: fc.uint8Array({ maxLength: 300 }),
  });
  fc.assert(
    fc.property(field, values, (id, { number, double, text, bytes }) => {
      const ours = new ProtobufWriter();
      const nested = ours.open(id);
      ours.number(id, number);
      ours.minusOne(id);
      ours.text(id, text);
      ours.close(nested);
      ours.double(id, double);
      ours.fixed64(id, number);
      ours.message(id, bytes);

      const theirs = protobuf.Writer.create();
      const key = (wireType: number) => theirs.uint32(id * 8 + wireType);
      key(2).fork();
      key(0).uint64(number);
      key(0).int64(-1);
      key(2).string(text).ldelim();
      key(1).double(double);
      key(1).fixed64(number);
      key(2).bytes(bytes);
      expect(Buffer.from(ours.written)).toEqual(Buffer.from(theirs.finish()));
    }),
    { numRuns: 50 },
  );
});
