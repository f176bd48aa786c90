import { expect, test } from "bun:test";
import { VirtualClock } from "../../test/support/base/virtual-clock.ts";
import { Budgets } from "./keyed-rate-limiter.ts";

test("a name has its burst at once, then one each interval, and others are not concerned", () => {
  const clock = new VirtualClock();
  const budgets = new Budgets({ burst: 3, regainMs: 1_000 }, clock);
  expect([1, 2, 3].map(() => budgets.take("a"))).toEqual([0, 0, 0]);
  expect(budgets.take("a")).toBe(1_000);
  expect(budgets.take("b")).toBe(0);
  clock.pass(400);
  expect(budgets.take("a")).toBe(600);
  clock.pass(600);
  expect([budgets.take("a"), budgets.take("a")]).toEqual([0, 1_000]);
  expect(budgets.isWhole("a")).toBe(false);
  clock.pass(60_000);
  expect(budgets.isWhole("a")).toBe(true);
  expect([1, 2, 3, 4].map(() => budgets.take("a") === 0)).toEqual([true, true, true, false]);
});

test("what costs more than a whole budget waits for a whole one, and is paid back in full", () => {
  const clock = new VirtualClock();
  const budgets = new Budgets({ burst: 4, regainMs: 1_000 }, clock);
  budgets.take("a");
  expect(budgets.take("a", 10)).toBe(1_000);
  clock.pass(1_000);
  expect(budgets.take("a", 10)).toBe(0);
  expect(budgets.take("a")).toBe(7_000);
});

test("names without end do not take memory without end", () => {
  const clock = new VirtualClock();
  const budgets = new Budgets({ burst: 1, regainMs: 1_000_000 }, clock);
  for (let i = 0; i < 20_010; i++) budgets.take(`host-${i}`);
  expect(budgets.take("host-0")).toBe(0);
  expect(budgets.take("host-20009")).toBeGreaterThan(0);
});

test("what is given back can be taken again", () => {
  const budgets = new Budgets({ burst: 1, regainMs: 1_000 }, new VirtualClock());
  for (let i = 0; i < 10; i++) {
    expect(budgets.take("a")).toBe(0);
    budgets.giveBack("a");
  }
  budgets.take("a");
  expect(budgets.take("a")).toBe(1_000);
});

test("a charge is taken from an empty budget too, and does not add up without end", () => {
  const clock = new VirtualClock();
  const budgets = new Budgets({ burst: 2, regainMs: 1_000 }, clock);
  for (let i = 0; i < 100; i++) budgets.charge("a", 10);
  expect(budgets.take("a")).toBe(11_000);
});
