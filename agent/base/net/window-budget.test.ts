// Tests the limits of the window budget, on one thread and on several.
import { expect, test } from "bun:test";
import { releaseThreadSlots, SharedSlots } from "#agent/base/slots.ts";
import { TestWindowBudget } from "#test/support/base/window-budget.ts";
import { SharedWindowBudget } from "./window-budget.ts";

test("the window budget limits each peer, and leaves room for the next", () => {
  const budget = new TestWindowBudget({ bytesMax: 1_000, peerBytesMax: 400 });
  const granted = ["a", "a", "b", "b", "c"].map((peer) => budget.acquire(peer, 2 ** 32));
  expect(granted).toEqual([400, 0, 300, 0, 150]);
  budget.release("a", 400);
  expect(budget.acquire("b", 70)).toBe(70);
  budget.charge("d", 1_000);
  expect([budget.acquire("e", 1), budget.used]).toEqual([0, 1_520]);
});

test("threads share the window budget, and a dead thread's share returns", () => {
  const [memory, held] = [new SharedArrayBuffer(12), new SharedArrayBuffer(12)];
  const config = { bytesMax: 1_000, peerBytesMax: 400, slots: { first: 0, count: 3 } };
  const on = (slots: SharedSlots) => new SharedWindowBudget(config, { slots, hash: () => -1 });
  const survivor = on(new SharedSlots(memory));
  on(new SharedSlots(memory, held)).acquire("a", 300);
  expect(survivor.acquire("a", 400)).toBe(100);
  releaseThreadSlots(memory, held);
  expect(survivor.acquire("a", 400)).toBe(300);
});
