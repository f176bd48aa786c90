// Tests the error rates of canary analysis by simulation with fixed seeds. The full tier uses more
// seeds.

import { describe, expect, test } from "bun:test";
import { isFullTier } from "#test/support/base/full-tier.ts";
import { stoppedAfter, type Version } from "#test/support/policy/canary-traffic.ts";
import {
  evaluateNewVersion,
  GROUP_SIZE,
  type Group,
  latencyIndex,
  latencyQuantile,
} from "./rollout-analysis.ts";

const SEEDS = isFullTier ? 300 : 15;
const seeds = Array.from({ length: SEEDS }, (_, i) => i + 1);
const GOOD: Version = { fails: 0.001, medianMs: 20, spread: 0.5 };

describe("a bad new version is detected before 100 requests are affected", () => {
  test.each<[string, Partial<Version>]>([
    ["always fails", { fails: 1 }],
    ["fails 1 in 20", { fails: 0.05 }],
    ["takes three times as long", { medianMs: 60 }],
  ])("if it %s", (_what, changes) => {
    for (const share of [0.01, 0.1, 0.5])
      for (const seed of seeds) {
        const now = { ...GOOD, ...changes };
        const found = stoppedAfter({ seed, share, before: GOOD, now, requestsMax: 5_000 });
        const suffered = now.fails > GOOD.fails ? found?.failed : found?.requests;
        expect(suffered).toBeLessThan(100);
      }
  });
});

test("a new version that behaves like the old one is not stopped, at any failure rate", () => {
  for (const fails of [0.001, 0.2])
    for (const spread of [0.3, 1.2])
      for (const seed of seeds.slice(0, 100)) {
        const version = { fails, medianMs: 20, spread };
        const simulation = { seed, share: 0.5, before: version, now: version, requestsMax: 4_000 };
        expect(stoppedAfter(simulation)).toBeUndefined();
      }
});

const group = (requests: number, failed = 0, ms = 20): Group => {
  const counts = new Array<number>(GROUP_SIZE).fill(0);
  counts[0] = failed;
  counts[latencyIndex(ms)] = requests;
  return counts;
};

test.each<[string, Group, Group, unknown]>([
  ["enough successful responses", group(900), group(100), { is: "promote" }],
  ["too few responses", group(900), group(99), { is: "wait", because: "few_requests" }],
  ["no old version to compare with", group(0), group(500), { is: "wait", because: "few_requests" }],
  ["slightly more failures", group(900), group(100, 5), { is: "wait", because: "inconclusive" }],
  [
    "four failures of four, which is not significant",
    group(900),
    group(4, 4),
    { is: "wait", because: "few_requests" },
  ],
  ["five failures of five", group(900), group(5, 5), { is: "roll_back", because: "failures" }],
  ["as many failures on both sides", group(900, 450), group(100, 50), { is: "promote" }],
  ["fewer failures", group(900, 450), group(100), { is: "promote" }],
  ["1.3 times the latency", group(900, 0, 23), group(100, 0, 30), { is: "promote" }],
  ["twice the latency", group(900), group(100, 0, 40), { is: "roll_back", because: "latency" }],
  ["a tenth of the latency", group(900), group(100, 0, 2), { is: "promote" }],
  ["latencies too small to compare", group(900, 0, 0.1), group(100, 0, 1.9), { is: "promote" }],
])("the verdict on %s", (_what, before, now, expected) => {
  expect(evaluateNewVersion(before, now, 100)).toEqual(
    expected as ReturnType<typeof evaluateNewVersion>,
  );
});

test("a latency percentile omits cold responses, and the last bucket has no limit", () => {
  expect(latencyQuantile(group(10, 0, 0), 0.95)).toBeUndefined();
  expect(latencyIndex(1e9)).toBe(GROUP_SIZE - 1);
  expect(latencyQuantile(group(0), 0.95)).toBeUndefined();
});
