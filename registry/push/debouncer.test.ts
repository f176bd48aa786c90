// Tests the debouncer.
import { expect, test } from "bun:test";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { Debouncer } from "./debouncer.ts";

test("a single request runs at once, and continuous requests run once after each pause", () => {
  const clock = new VirtualClock();
  const startMs = clock.nowMs();
  const runs: number[] = [];
  const run = (): number => {
    runs.push(clock.nowMs() - startMs);
    return 250;
  };
  const debouncer = new Debouncer(run, { clock, timers: clock });
  for (let i = 0; i < 100; i++) {
    debouncer.request();
    clock.pass(10);
  }
  expect(runs).toEqual([0, 250, 500, 750, 1_000]);
});
