// Tests that a Lazy loads once.
import { expect, test } from "bun:test";
import { Lazy } from "./lazy.ts";

test("only load() loads, and concurrent calls share one value", async () => {
  let loads = 0;
  const lazy = new Lazy(async () => ++loads);
  expect([lazy.value, lazy.started, loads]).toEqual([undefined, undefined, 0]);
  expect(await Promise.all([lazy.load(), lazy.load(), lazy.started])).toEqual([1, 1, 1]);
  expect(lazy.value).toBe(1);
});
