// Tests the parser for JSON from other systems.
import { expect, test } from "bun:test";
import { parseExternalJson } from "./external-json.ts";

test("null members are omitted at any depth, and all other values stay", () => {
  const parsed = parseExternalJson('{"a":null,"b":[null,{"c":null}],"d":"","e":0,"f":false}');
  expect(parsed).toStrictEqual({ b: [null, {}], d: "", e: 0, f: false });
});
