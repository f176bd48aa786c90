// Tests that a Lazy loads once, and keeps the order of tasks that wait for it.
import { expect, test } from "bun:test";
import { Lazy } from "./lazy.ts";

const rethrow = (error: unknown): never => {
  throw error;
};

test("only load() loads, and concurrent calls share one value", async () => {
  let loads = 0;
  const lazy = new Lazy(async () => ++loads);
  expect([lazy.value, lazy.started, loads]).toEqual([undefined, undefined, 0]);
  expect(await Promise.all([lazy.load(), lazy.load(), lazy.started])).toEqual([1, 1, 1]);
  expect(lazy.value).toBe(1);
});

test("tasks run at once, except during the load, which they follow in order", async () => {
  const lazy = new Lazy(async () => "code");
  const seen: string[] = [];
  const run = (name: string) => lazy.afterLoad(() => seen.push(`${name} ${lazy.value}`), rethrow);
  run("a");
  const loading = lazy.load();
  run("b");
  run("c");
  expect(seen).toEqual(["a undefined"]);
  await loading;
  run("d");
  expect(seen).toEqual(["a undefined", "b code", "c code", "d code"]);
});

test("a failed load reaches onError, and the task does not run", async () => {
  const lazy = new Lazy<string>(() => Promise.reject(new Error("no such module")));
  void lazy.load();
  const outcome = await new Promise((resolve) => lazy.afterLoad(() => resolve("ran"), resolve));
  expect(outcome).toEqual(new Error("no such module"));
});
