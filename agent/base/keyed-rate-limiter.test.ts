// Tests the token bucket rate limiter with one bucket per key.
import { expect, test } from "bun:test";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { KeyedRateLimiter } from "./keyed-rate-limiter.ts";

test("a key gets its burst at once, then one token per interval, independently of other keys", () => {
  const clock = new VirtualClock();
  const limiter = new KeyedRateLimiter({ burst: 3, refillMs: 1_000 }, clock);
  expect([1, 2, 3].map(() => limiter.take("a"))).toEqual([0, 0, 0]);
  expect(limiter.take("a")).toBe(1_000);
  expect(limiter.take("b")).toBe(0);
  clock.pass(400);
  expect(limiter.take("a")).toBe(600);
  clock.pass(600);
  expect([limiter.take("a"), limiter.take("a")]).toEqual([0, 1_000]);
  expect(limiter.isFull("a")).toBe(false);
  clock.pass(60_000);
  expect(limiter.isFull("a")).toBe(true);
  expect([1, 2, 3, 4].map(() => limiter.take("a") === 0)).toEqual([true, true, true, false]);
});

test("a cost above the burst waits for a full bucket and is charged in full", () => {
  const clock = new VirtualClock();
  const limiter = new KeyedRateLimiter({ burst: 4, refillMs: 1_000 }, clock);
  limiter.take("a");
  expect(limiter.take("a", 10)).toBe(1_000);
  clock.pass(1_000);
  expect(limiter.take("a", 10)).toBe(0);
  expect(limiter.take("a")).toBe(7_000);
});

test("the number of tracked keys is bounded", () => {
  const clock = new VirtualClock();
  const limiter = new KeyedRateLimiter({ burst: 1, refillMs: 1_000_000 }, clock);
  for (let i = 0; i < 20_010; i++) limiter.take(`host-${i}`);
  expect(limiter.take("host-0")).toBe(0);
  expect(limiter.take("host-20009")).toBeGreaterThan(0);
});

test("a returned token can be used again", () => {
  const limiter = new KeyedRateLimiter({ burst: 1, refillMs: 1_000 }, new VirtualClock());
  for (let i = 0; i < 10; i++) {
    expect(limiter.take("a")).toBe(0);
    limiter.refund("a");
  }
  limiter.take("a");
  expect(limiter.take("a")).toBe(1_000);
});

test("a charge applies to an empty bucket too, and the debt is bounded", () => {
  const clock = new VirtualClock();
  const limiter = new KeyedRateLimiter({ burst: 2, refillMs: 1_000 }, clock);
  for (let i = 0; i < 100; i++) limiter.charge("a", 10);
  expect(limiter.take("a")).toBe(11_000);
});

test("charge() is bound by the same maximum number of buckets as take()", () => {
  const limiter = new KeyedRateLimiter({ burst: 3, refillMs: 1_000 }, new VirtualClock());
  for (let i = 0; i <= 20_000; i++) limiter.charge(`client ${i}`, 1);
  expect([limiter.isFull("client 0"), limiter.isFull("client 1")]).toEqual([true, false]);
});
