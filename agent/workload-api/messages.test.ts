import { expect, test } from "bun:test";
import { fromBinary, toJson } from "@bufbuild/protobuf";
import { StructSchema } from "@bufbuild/protobuf/wkt";
import { ProtobufReader } from "#agent/protocol/protobuf/reader.ts";
import { readJwtRequest, writeValidation } from "./messages.ts";

// go-spiffe ignores this field, so the end-to-end test does not cover it.
test("a validation's claims are a google.protobuf.Struct", () => {
  const claims = { sub: "id", aud: ["a", "b".repeat(255)], exp: 1_800_000_000 };
  const reader = new ProtobufReader(writeValidation("id", claims));
  expect([reader.next(), reader.text(), reader.next(), reader.field]).toEqual([
    true,
    "id",
    true,
    2,
  ]);
  expect(toJson(StructSchema, fromBinary(StructSchema, reader.content()))).toEqual(claims);
});

test("a truncated request is malformed", () => {
  expect(readJwtRequest(Uint8Array.of(10, 1, 97))).toEqual({ audiences: ["a"], text: "" });
  expect(readJwtRequest(Uint8Array.of(10, 2, 97))).toBeUndefined();
});
