// Tests the libc bindings.
import { expect, test } from "bun:test";
import { openLibc } from "./libc.ts";

test("libc is bound once per thread", () => {
  expect(openLibc()).toBe(openLibc());
});
