// Tests the timer that replaces the timeouts of a busy loop, with the real kernel.
import { expect, test } from "bun:test";
import { closeSync, openSync } from "node:fs";
import { Loop } from "./loop.ts";
import { WakeupTimer } from "./wakeup-timer.ts";

test("only a busy thread sleeps without a timeout, and only while the timer is due in time", () => {
  const { libc, scratch } = new Loop();
  const timer = new WakeupTimer(libc, scratch);
  for (let nowMs = 0; nowMs < 1_000; nowMs += 10) expect(timer.timeoutFor(nowMs, 500)).toBe(500);
  for (let i = 0; i < 20; i++) timer.timeoutFor(2_000, 500);
  expect([500, 1, 0].map((sleepMs) => timer.timeoutFor(2_000, sleepMs))).toEqual([-1, 1, 0]);
  timer.onReady();
  expect(timer.timeoutFor(2_100, 500)).toBe(500);
});

test("a loop runs its timers after its load has ended", async () => {
  const loop = new Loop();
  const alwaysReady = openSync("/dev/random", "r");
  await loop.start();
  for (const afterMs of [1, 30, 120]) {
    let events = 0;
    await new Promise<void>((resolve) => {
      const onDue = (): void => {
        loop.yieldSoon();
        resolve();
      };
      const onReady = (): void => {
        if (++events < 200) return;
        loop.unwatch(alwaysReady);
        loop.wheel.after(afterMs, onDue);
      };
      loop.watch(alwaysReady, { onReady }, "level");
    });
    expect(events).toBe(200);
  }
  loop.stop();
  closeSync(alwaysReady);
});
