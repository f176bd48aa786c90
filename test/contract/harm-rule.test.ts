// Tests that staged changes, Rollouts, `adopt` and canary upgrades decide alike by default.
import { expect, test } from "bun:test";
import type { PendingStep } from "#agent/api/session/adoption.ts";
import { SeededRandom } from "#agent/base/clock.ts";
import { compareSamples } from "#agent/contracts/health/compare-samples.ts";
import { StepTraffic } from "#agent/control/pending/step-traffic.ts";
import { FAILED, latencyIndex, NO_REQUESTS } from "#agent/policy/rollout-analysis.ts";
import { findRegressions } from "#cli/canary/verdict.ts";
import { advance } from "#registry/rollout/rollout-steps.ts";
import type { RolloutCounts } from "#registry/rollout/rollout-sums.ts";
import { verdictOf } from "#registry/staging/verdict.ts";

const CALLS = 1_000;
const STEADY = { intervals: 8, active: 8, lastActive: 8 };

function stageRollsBack(errors: number): boolean {
  const scope = { services: ["web"], clients: [], destinations: [], backed: [] };
  const checks = {
    scope,
    hasOnlyPolicies: false,
    hosts: [],
    gateways: [],
    changed: [],
    needsEvidence: false,
    isConfirmed: false,
    effects: [],
  };
  const counts = {
    baseline: { ...STEADY, calls: CALLS, outcomes: {} },
    all: {
      ...STEADY,
      calls: CALLS,
      outcomes: { 503: [errors, Math.min(errors, 8)] as [number, number] },
    },
  };
  const edge = {
    reporter: "source",
    workload: "default/shop",
    caller: "shop",
    service: "web",
    unit: "calls",
    counts,
  } as const;
  const verdict = verdictOf(
    { phase: "watching", checks, canaries: ["a"], awaited: ["a"], stageMs: 4_000 },
    [{ type: "stage", id: "", host: "a", overMs: { baseline: 4_000, all: 4_000 }, edges: [edge] }],
    20_000,
  );
  expect(verdict.is).not.toBe("wait");
  return verdict.is === "roll_back";
}

function rolloutRollsBack(errors: number): boolean {
  const before = NO_REQUESTS.with(latencyIndex(20), CALLS);
  const groups: RolloutCounts["recent"] = { before, now: before.with(FAILED, errors) };
  const next = advance(
    { from: { host: "v1" }, to: { host: "v2" } },
    { phase: "running", step: 0, weight: 1, sinceMs: 0, reason: "" },
    { ...groups, recent: groups, agents: 1 } as RolloutCounts,
    { nowMs: 60_000, lastedMs: 60_000, isComplete: true },
  );
  expect(next).toBeDefined();
  return next?.weight === 0;
}

function adoptRollsBack(errors: number, calls = CALLS): boolean {
  const memory = new SharedArrayBuffer(16);
  const series = ["200", "503"].map((code, index) => ({
    index,
    name: "istio_requests_total",
    type: "counter" as const,
    buckets: undefined,
    labels: {
      reporter: "destination",
      request_protocol: "http",
      destination_workload: "web",
      destination_workload_namespace: "default",
      destination_service: "web.default.mesh",
      response_code: code,
      response_flags: "-",
    },
  }));
  const step = { workload: { namespace: "default", name: "web" }, services: ["web"] };
  const traffic = new StepTraffic(step as unknown as PendingStep, () => [{ memory, series }]);
  new Float64Array(memory).set([calls - errors, errors]);
  return traffic.regressions().length > 0;
}

function upgradeRollsBack(errors: number): boolean {
  const row = { host: "a", reporter: "destination", service: "web", calls: CALLS } as const;
  const regressions = findRegressions({
    wave: [{ host: "a", services: ["web"] }],
    before: { windowSeconds: 300, rows: [{ ...row, errors: 0 }] },
    during: { windowSeconds: 60, rows: [{ ...row, errors }] },
    increasePercentMax: 1,
  });
  return regressions.length > 0;
}

test.each([
  [0, false],
  [9, false],
  [15, true],
  [30, true],
  [1_000, true],
])("at %d errors in 1,000 against none, all four roll back: %p", (errors, expected) => {
  const all = [stageRollsBack, rolloutRollsBack, adoptRollsBack, upgradeRollsBack];
  expect(all.map((rollsBack) => rollsBack(errors))).toEqual(all.map(() => expected));
});

test("adopt rolls back a step after three failures in five calls, but not after two", () => {
  expect([adoptRollsBack(3, 5), adoptRollsBack(2, 2)]).toEqual([true, false]);
});

test.each([0.001, 0.02, 0.2])("equal samples with an error rate of %d are never worse", (rate) => {
  const random = new SeededRandom(66);
  const sample = (calls: number) => {
    let bad = 0;
    for (let i = 0; i < calls; i++) if (random.unit() < rate) bad++;
    return { calls, bad };
  };
  const results = Array.from({ length: 1_000 }, () => compareSamples(sample(900), sample(100)));
  expect(results).not.toContain("worse");
});

test("a Rollout does not advance while both versions fail alike", () => {
  const failing = NO_REQUESTS.with(latencyIndex(20), CALLS).with(FAILED, CALLS);
  const groups = { before: failing, now: failing };
  const next = advance(
    { from: { host: "v1" }, to: { host: "v2" } },
    { phase: "running", step: 0, weight: 1, sinceMs: 0, reason: "" },
    { ...groups, recent: groups, agents: 1 } as RolloutCounts,
    { nowMs: 60_000, lastedMs: 60_000, isComplete: true },
  );
  expect(next).toBeUndefined();
});

test.each([
  [60, 1],
  [20, 0],
])(
  "an upgrade after which a pool with %d busy slots of 60 is silent has %d regressions",
  (activeSlots, count) => {
    const row = { host: "a", reporter: "source", service: "db", calls: 0, errors: 0 } as const;
    const regressions = findRegressions({
      wave: [{ host: "a", services: [] }],
      before: { windowSeconds: 300, rows: [{ ...row, responses: CALLS, activeSlots }] },
      during: { windowSeconds: 20, rows: [] },
      increasePercentMax: 1,
    });
    expect(regressions).toHaveLength(count);
  },
);
