// Tests detection of clock skew against the gossip pool.
import { expect, test } from "bun:test";
import { CLOCK_OFF_MS } from "#agent/base/clock.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { PoolClock } from "./pool-clock.ts";

const MINUTE = 60_000;

/**
 * Creates a member whose clock is off by `ownMs`. `others` are the other members' offsets from the
 * true time.
 */
function poolClock(ownMs: number, others: readonly number[]) {
  const clock = new VirtualClock();
  let offMs = ownMs;
  const own = { nowMs: () => clock.nowMs(), wallMs: () => clock.wallMs() + offMs };
  const pool = new PoolClock(own);
  const receive = () =>
    others.forEach((ms, i) => {
      pool.record(`vm-${i}`, { wallMs: clock.wallMs() + ms, atMs: clock.nowMs() });
    });
  receive();
  return {
    pool,
    receive,
    clock,
    set: (ms: number) => {
      offMs = ms;
    },
  };
}

test("a clock is off when most of the pool disagrees with it, and the offset is reported", () => {
  for (const ownMs of [-10 * MINUTE, 10 * MINUTE]) {
    const { pool } = poolClock(ownMs, [0, 100, -100]);
    expect([pool.isOff, Math.round(pool.aheadMs / MINUTE)]).toEqual([true, ownMs / MINUTE]);
  }
  expect(poolClock(-CLOCK_OFF_MS + 1_000, [0, 0, 0]).pool.isOff).toBe(false);
});

test("a clock is not off because of one wrong peer, a weak majority, or peers that disagree", () => {
  const wrong = 10 * MINUTE;
  for (const others of [[wrong], [wrong, 0], [wrong, wrong, 0], [wrong, -wrong, wrong, -wrong], []])
    expect(poolClock(0, others).pool.isOff).toBe(false);
  expect(poolClock(0, [wrong, wrong]).pool.isOff).toBe(true);
});

test("a corrected clock recovers with the next reply, and one near the limit does not flap", () => {
  const { pool, receive, set } = poolClock(-10 * MINUTE, [0, 0, 0]);
  set(-CLOCK_OFF_MS + 5_000);
  receive();
  expect(pool.isOff).toBe(true);
  set(0);
  receive();
  expect(pool.isOff).toBe(false);
});

test("clock samples of departed members expire", () => {
  const { pool, clock } = poolClock(0, [10 * MINUTE, 10 * MINUTE, 10 * MINUTE]);
  clock.pass(6 * MINUTE);
  pool.record("vm-9", { wallMs: clock.wallMs(), atMs: clock.nowMs() });
  expect([pool.isOff, Math.abs(pool.aheadMs) < 1_000]).toEqual([false, true]);
});
