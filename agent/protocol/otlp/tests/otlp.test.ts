// Tests OTLP protobuf encoding and export results.
import { expect, test } from "bun:test";
import { bytesOf, concat } from "#agent/base/bytes.ts";
import { ResponseHead } from "#agent/protocol/http1/head.ts";
import { readExportOutcome } from "#agent/protocol/otlp/export-call.ts";
import { OtlpWriter } from "#agent/protocol/otlp/otlp-writer.ts";
import { ProtobufReader } from "#agent/protocol/protobuf/reader.ts";

test("nested messages keep their content at every size of the length prefix", () => {
  for (const length of [0, 125, 126, 127, 128, 16_380, 16_381, 16_383, 16_384, 2_097_152])
    for (const text of ["x".repeat(length), `${"x".repeat(length)}€`]) {
      const writer = new OtlpWriter();
      const start = writer.open(15);
      writer.text(1, text);
      writer.close(start);
      writer.number(2, 2 ** 40);
      const outer = new ProtobufReader(writer.written);
      outer.next();
      const inner = outer.message();
      expect([inner.next(), inner.text() === text, inner.next()]).toEqual([true, true, false]);
      expect([outer.next(), outer.number, outer.next()]).toEqual([true, 2 ** 40, false]);
    }
});

test("a time keeps its microseconds, though its nanoseconds exceed 2^53", () => {
  const writer = new OtlpWriter();
  writer.time(7, 1_798_000_000_123.456);
  expect(new DataView(writer.bytes.buffer).getBigUint64(1, true)).toBe(1_798_000_000_123_456_000n);
});

test("a gRPC export succeeds, is retried or is dropped by its gRPC status, not the HTTP status", () => {
  const outcomeOf = (fields: string, ...body: number[]) => {
    const head = bytesOf(`HTTP/1.1 200 OK\r\n${fields}content-length: ${body.length}\r\n\r\n`);
    return readExportOutcome("grpc", new ResponseHead(), concat([head, Uint8Array.from(body)]), 0);
  };
  const partial = [0, 0, 0, 0, 4, 10, 2, 8, 7];
  expect(outcomeOf("grpc-status: 0\r\n", ...partial)).toEqual({ is: "accepted", rejected: 7 });
  expect(outcomeOf("grpc-status: 0\r\n", 255)).toEqual({ is: "accepted", rejected: 0 });
  expect(outcomeOf("grpc-status: 14\r\n").is).toBe("retry");
  expect(outcomeOf("").is).toBe("retry");
  expect(outcomeOf("grpc-status: 3\r\n").is).toBe("refused");
});
