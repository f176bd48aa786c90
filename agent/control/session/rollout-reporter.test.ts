// Tests when an agent reports rollout counters to the server.
import { expect, test } from "bun:test";
import type { RolloutReport } from "#agent/api/messages/rollout-report.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { SharedSlots } from "#agent/base/slots.ts";
import { latencyIndex } from "#agent/policy/rollout-analysis.ts";
import { COUNTER, ROLLOUT_COUNTERS } from "#agent/policy/rollout-counters.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { RolloutReporter } from "./rollout-reporter.ts";

test("changed counters are reported once a second, a stop at once, and all again after a server outage", () => {
  const clock = new VirtualClock();
  const slots = new SharedSlots(new ArrayBuffer(4 * ROLLOUT_COUNTERS));
  const slotIndexes = Array.from({ length: ROLLOUT_COUNTERS }, (_, i) => i);
  const rollout = { name: "default/shop", sinceMs: 7, percent: 10, slots: slotIndexes };
  const reports: RolloutReport[] = [];
  let isReachable = true;
  const reporter = new RolloutReporter({
    log: SILENT_LOG,
    slots,
    timers: clock,
    snapshot: () => ({ rollouts: [rollout] }) as unknown as Snapshot,
    report: (report) => {
      if (isReachable) reports.push(report);
      return isReachable;
    },
  });
  reporter.start();
  const countResponse = () => slots.add(COUNTER.now + latencyIndex(20), 1);
  clock.pass(30_000);
  expect(reports).toEqual([]);
  for (let i = 0; i < 40; i++) {
    countResponse();
    clock.pass(100);
  }
  expect(reports.length).toBeWithin(3, 6);
  slots.write(COUNTER.stopped, 1);
  clock.pass(250);
  expect(reports.at(-1)?.rollouts).toMatchObject([{ name: "default/shop", isStopped: true }]);
  isReachable = false;
  clock.pass(5_000);
  countResponse();
  clock.pass(5_000);
  const before = reports.length;
  isReachable = true;
  clock.pass(1_000);
  expect(reports.length).toBe(before + 1);
  clock.pass(30_000);
  expect(reports.length - before).toBeWithin(3, 6);
  reporter.stop();
});

test("an agent without rollouts does not wake up for them", () => {
  const clock = new VirtualClock();
  let polls = 0;
  let rollouts: Snapshot["rollouts"] = [];
  const reporter = new RolloutReporter({
    log: SILENT_LOG,
    slots: new SharedSlots(new ArrayBuffer(4 * ROLLOUT_COUNTERS)),
    timers: clock,
    snapshot: () => {
      polls++;
      return { rollouts } as Snapshot;
    },
    report: () => true,
  });
  reporter.start();
  clock.pass(10_000);
  expect(polls).toBe(1);
  const slots = Array.from({ length: ROLLOUT_COUNTERS }, (_, i) => i);
  rollouts = [{ name: "default/shop", sinceMs: 7, percent: 10, slots }] as never;
  reporter.start(); // Simulates a new version.
  clock.pass(1_000);
  expect(polls).toBeGreaterThan(5);
  reporter.stop();
});
