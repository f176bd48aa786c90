import { expect, test } from "bun:test";
import fc from "fast-check";
import { ProtobufWriter } from "./protobuf/writer.ts";
import { readRlsResponse, writeRlsRequest } from "./rls.ts";

test("a request has valid UTF-8 for every value, because a server would reject it otherwise", () => {
  const bytes = writeRlsRequest(new ProtobufWriter(), "d", [[["k", "\xff\ud800"]]]);
  expect(Buffer.from(bytes).toString("hex")).toBe("0a0164120c0a0a0a016b1205c3bfefbfbd");
});

test("a response yields its body and headers, except framing headers and invalid values", () => {
  const writer = new ProtobufWriter();
  for (const [field, name, value] of [
    [3, "X-A", "1"],
    [3, "content-length", "0"],
    [4, "x-b", "2"],
    [4, "x-c", "\r\n"],
  ] as const) {
    const header = writer.open(field);
    writer.text(1, name);
    writer.text(2, value);
    writer.close(header);
  }
  writer.text(5, "slow down");
  writer.number(1, 2);
  const bytes = writer.written;
  expect(readRlsResponse(bytes)).toMatchObject({
    value: {
      isOverLimit: true,
      responseFields: [["x-a", "1"]],
      requestFields: [["x-b", "2"]],
      body: "slow down",
    },
  });
  for (const end of bytes.keys()) expect(readRlsResponse(bytes.subarray(0, end)).ok).toBe(false);
});

test("no response makes the reader throw", () => {
  fc.assert(
    fc.property(fc.uint8Array({ max: 48, maxLength: 64 }), (bytes) => void readRlsResponse(bytes)),
  );
});
