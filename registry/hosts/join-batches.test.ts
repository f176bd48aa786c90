// Tests the batching of concurrent joins into shared commits.
import { expect, test } from "bun:test";
import { err } from "#agent/base/result.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { JoinBatches } from "./join-batches.ts";

const useOf = (host: string) => ({ secretSha256: "", host, atMs: 0, observedAddress: undefined });

test("a lone join is committed at once, later ones together by their token's creator, and a failure hits one batch", async () => {
  const clock = new VirtualClock();
  const commits: string[] = [];
  const batches = new JoinBatches({
    clock,
    timers: clock,
    commit: async (uses) => {
      commits.push(uses.map(({ host }) => host).join(""));
      if (uses[0]?.host === "c") throw new Error("away");
      return uses.map(({ host }) => err(host === "d" ? "group_full" : "name_taken"));
    },
  });
  const creators = Object.entries({ a: "ann", b: "ann", c: "bob", d: "ann" });
  const outcomes = creators.map(([host, creator]) =>
    batches.add(useOf(host), creator).then(
      (verdict) => !verdict.ok && verdict.error,
      (cause: Error) => cause.message,
    ),
  );
  expect(commits).toEqual(["a"]);
  expect(await Promise.all(outcomes)).toEqual(["name_taken", "name_taken", "away", "group_full"]);
  expect(commits).toEqual(["a", "bd", "c"]);
});

test("joins that arrive one by one, 100 a second, share commits although a commit never waits", async () => {
  const clock = new VirtualClock();
  const sizes: number[] = [];
  const batches = new JoinBatches({
    clock: { nowMs: () => clock.nowMs() + 8 * sizes.length },
    timers: clock,
    commit: async (uses) => {
      sizes.push(uses.length);
      return uses.map(() => err("name_taken"));
    },
  });
  for (let i = 0; i < 100; i++) {
    void batches.add(useOf("a"), "ann");
    await new Promise((resolve) => setImmediate(resolve));
    clock.pass(10);
  }
  expect(sizes.length).toBeLessThan(25);
  expect(sizes.reduce((sum, size) => sum + size)).toBeGreaterThan(85);
});

test("with 1,000 agents a burst of joins makes about one version a second", async () => {
  const clock = new VirtualClock();
  let commits = 0;
  const batches = new JoinBatches({
    clock,
    timers: clock,
    sessionCount: () => 1_000,
    commit: async (uses) => {
      commits++;
      return uses.map(() => err("name_taken"));
    },
  });
  for (let i = 0; i < 500; i++) {
    void batches.add(useOf("a"), "ann");
    await new Promise((resolve) => setImmediate(resolve));
    clock.pass(10);
  }
  // The first eight are lone joins.
  expect(commits).toBeWithin(12, 18);
});
