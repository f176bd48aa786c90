// Tests the reuse of an index, and its bounds.
import { expect, mock, test } from "bun:test";
import { matchingSteps } from "#agent/policy/match/matching-steps.ts";
import { ANY_TEXT } from "./glob-trie.ts";
import { type Condition, type ListIndex, ListIndexer } from "./list-index.ts";

const VALUE = { name: "value", read: (value: string) => value };
const conditionsOf = (glob: string): Condition<string>[] => [[VALUE, [glob]]];
const numbered = (length: number, prefix = "", suffix = "") =>
  Array.from({ length }, (_, i) => prefix + i + suffix);

function candidates(index: ListIndex<string, string>, value: string): number[] {
  const found: number[] = [];
  for (let at = index.first(value); at < index.items.length; at = index.next(at)) found.push(at);
  return found;
}

test("an equal list of a later snapshot is not indexed again, and a changed one is", () => {
  const counted = mock(conditionsOf);
  const indexer = new ListIndexer(counted);
  const items = numbered(64, "/path/");
  const indexes = [items, [...items], items.toReversed()].map((list) => indexer.index(list));
  expect(indexes.map((index) => candidates(index, "/path/31"))).toEqual([[31], [31], [32]]);
  expect(counted).toHaveBeenCalledTimes(128);
});

test("a search that backtracks stops at its limit, and leaves all items as candidates", () => {
  const index = new ListIndexer(conditionsOf).index(numbered(100, `${ANY_TEXT}a`.repeat(50)));
  index.first("");
  const before = matchingSteps.total;
  expect(candidates(index, "a".repeat(60_000))).toHaveLength(100);
  expect(matchingSteps.total - before).toBeWithin(1_000, 2_000);
});

test("items beyond the size limit are always candidates, and a long glob still matches", () => {
  const suffix = "a".repeat(100_000);
  const index = new ListIndexer(conditionsOf).index(numbered(12, "", suffix));
  expect(candidates(index, `3${suffix}`)).toEqual([3, 10, 11]);
});

test("items beyond the limit of steps are always candidates", () => {
  const indexer = new ListIndexer((glob: string) => {
    matchingSteps.total += 200_000;
    return conditionsOf(glob);
  });
  expect(candidates(indexer.index(numbered(12, "/path/")), "/path/3")).toEqual([3, 10, 11]);
});

test("an item whose globs are far larger than the list is always a candidate", () => {
  const indexer = new ListIndexer((glob: string) =>
    conditionsOf(glob.replace("5", "5".repeat(9_000))),
  );
  expect(candidates(indexer.index(numbered(12, "/path/")), "/path/3")).toEqual([3, 5]);
});

test("a build counts steps for each character of its globs", () => {
  const before = matchingSteps.total;
  new ListIndexer(conditionsOf).index(numbered(100, "", "a".repeat(200))).first("");
  expect(matchingSteps.total - before).toBeGreaterThan(100 * 200);
});

test("a list beyond the memory for all indexes is scanned until others are collected", async () => {
  const indexer = new ListIndexer(conditionsOf);
  const shared = numbered(10, "", "a".repeat(100_000));
  const others = numbered(20).map((own) => indexer.index([own, ...shared]));
  for (const other of others) other.first("");
  const index = indexer.index(numbered(12, "/path/"));
  expect(candidates(index, "/path/3")).toHaveLength(12);
  others.length = 0;
  for (let i = 0; i < 20 && index.first("/path/3") === 0; i++) {
    await new Promise((resolve) => setImmediate(resolve));
    Bun.gc(true);
  }
  expect(candidates(index, "/path/3")).toEqual([3]);
});
