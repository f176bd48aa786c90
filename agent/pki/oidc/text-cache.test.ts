import { expect, test } from "bun:test";
import { TextCache } from "./text-cache.ts";

test("a TextCache counts a replaced text once, and evicts the key that was set least recently", () => {
  const cache = new TextCache(25_000);
  for (const key of "abaaac") cache.set(key, { text: "x".repeat(10_000) });
  expect([..."abc"].filter((key) => cache.get(key))).toEqual(["a", "c"]);
});
