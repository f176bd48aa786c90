import { expect, test } from "bun:test";
import { openLibc } from "./libc.ts";

test("libc's calls are bound once a thread, however many sockets ask for them", () => {
  expect(openLibc()).toBe(openLibc());
});
