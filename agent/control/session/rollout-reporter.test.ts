import { expect, test } from "bun:test";
import { VirtualClock } from "../../../test/support/base/virtual-clock.ts";
import type { RolloutReport } from "../../api/ironmesh/rollout-status.ts";
import { SharedSlots } from "../../base/slots.ts";
import { latencyPlace } from "../../policy/canary-analysis.ts";
import { COUNTER, ROLLOUT_COUNTERS } from "../../policy/rollout-counters.ts";
import type { Snapshot } from "../../policy/snapshot.ts";
import { RolloutReporter } from "./rollout-reporter.ts";

test("figures are told once a second when they changed, a stop at once, and all to a server that was away", () => {
  const clock = new VirtualClock();
  const slots = new SharedSlots(new ArrayBuffer(4 * ROLLOUT_COUNTERS));
  const places = Array.from({ length: ROLLOUT_COUNTERS }, (_, i) => i);
  const rollout = { name: "default/shop", sinceMs: 7, percent: 10, slots: places };
  const told: RolloutReport[] = [];
  let isThere = true;
  const reporter = new RolloutReporter({
    slots,
    timers: clock,
    snapshot: () => ({ rollouts: [rollout] }) as unknown as Snapshot,
    report: (report) => {
      if (isThere) told.push(report);
      return isThere;
    },
  });
  reporter.start();
  const answer = () => slots.add(COUNTER.now + latencyPlace(20), 1);
  clock.pass(30_000);
  expect(told).toEqual([]);
  for (let i = 0; i < 40; i++) {
    answer();
    clock.pass(100);
  }
  expect(told.length).toBeWithin(3, 6);
  slots.write(COUNTER.stopped, 1);
  clock.pass(250);
  expect(told.at(-1)?.rollouts).toMatchObject([{ name: "default/shop", isStopped: true }]);
  isThere = false;
  clock.pass(5_000);
  answer();
  clock.pass(5_000);
  const before = told.length;
  isThere = true;
  clock.pass(1_000);
  expect(told.length).toBe(before + 1);
  clock.pass(30_000);
  expect(told.length - before).toBeWithin(3, 6);
  reporter.stop();
});

test("an agent without rollouts does not wake up for them", () => {
  const clock = new VirtualClock();
  let isAsked = 0;
  let rollouts: Snapshot["rollouts"] = [];
  const reporter = new RolloutReporter({
    slots: new SharedSlots(new ArrayBuffer(4 * ROLLOUT_COUNTERS)),
    timers: clock,
    snapshot: () => {
      isAsked++;
      return { rollouts } as Snapshot;
    },
    report: () => true,
  });
  reporter.start();
  clock.pass(10_000);
  expect(isAsked).toBe(1);
  const slots = Array.from({ length: ROLLOUT_COUNTERS }, (_, i) => i);
  rollouts = [{ name: "default/shop", sinceMs: 7, percent: 10, slots }] as never;
  reporter.start(); // a new version
  clock.pass(1_000);
  expect(isAsked).toBeGreaterThan(5);
  reporter.stop();
});
