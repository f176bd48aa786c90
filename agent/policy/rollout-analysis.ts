// The analysis of a Rollout: a sequential likelihood-ratio test of whether the new version is worse
// than the old one. It compares the counts of two groups that served the same traffic at the same
// time. It may be re-run after every response (docs/design/safe-changes.md).

import { ROLLOUT_COUNTERS } from "#agent/api/ironmesh/rollout-status.ts";
import { bucketIndex, histogramQuantile } from "#agent/base/quantile.ts";
import {
  CONFIDENCE,
  type Criteria,
  compareSamples,
  DEFAULT_CRITERIA,
} from "#agent/contracts/health/compare-samples.ts";
import { isVerified, SUCCESSES_MIN } from "#agent/contracts/health/health.ts";

/**
 * Request counts by index: harmful calls, neutral calls (call-outcome.ts), then one count per latency
 * bucket. The latency buckets together include every request.
 */
export type Group = readonly number[];

export const FAILED = 0;
export const REFUSED = 1;
const FIRST_BUCKET = 2;

/**
 * Each bucket's upper bound is 1.19 times its lower bound, from 0.04 ms to 262 s. The first holds the
 * responses whose latency does not count, and the last also holds all slower ones.
 */
const LATENCY_BUCKETS = ROLLOUT_COUNTERS - FIRST_BUCKET;
export const GROUP_SIZE = FIRST_BUCKET + LATENCY_BUCKETS;

export const NO_REQUESTS: Group = new Array(GROUP_SIZE).fill(0);

const LATENCY_BOUNDS_MS = Array.from({ length: LATENCY_BUCKETS }, (_, i) =>
  i === 0 ? 0 : 2 ** ((i - 19) / 4),
);

/** The index in a Group of the bucket for a latency. 0 means that the latency does not count. */
export const latencyIndex = (ms: number): number =>
  Math.min(GROUP_SIZE - 1, FIRST_BUCKET + bucketIndex(LATENCY_BOUNDS_MS, ms));

/** Smaller latencies are too noisy to compare. */
const FIRST_COMPARED = latencyIndex(3);
const pairAt = (group: Group, i: number): number => (group[i] ?? 0) + (group[i + 1] ?? 0);

export type Verdict =
  | { readonly is: "promote" }
  | { readonly is: "wait"; readonly because: "few_requests" | "few_successes" | "inconclusive" }
  | { readonly is: "roll_back"; readonly because: "failures" | "refusals" | "latency" };

const FAILURES: Criteria = {
  ...DEFAULT_CRITERIA,
  confidence: CONFIDENCE.sequential,
  badMin: 5,
  isSequential: true,
};
/** A new version may legitimately reject requests that the old one accepted. */
const REFUSALS: Criteria = { ...FAILURES, tolerance: 0.1 };
const SLOWNESS: Criteria = { ...FAILURES, tolerance: 0 };

/**
 * Compares the old group with the new one. The new version must have served `requestsMin` requests
 * before it may proceed.
 */
export function evaluateNewVersion(
  before: Group,
  now: Group,
  requestsMin: number,
  failureCriteria = FAILURES,
): Verdict {
  baseline.calls = requestsOf(before);
  newVersion.calls = requestsOf(now);
  const failures = compare(before[FAILED], now[FAILED], failureCriteria);
  if (failures === "worse") return { is: "roll_back", because: "failures" };
  const refusals = compare(before[REFUSED], now[REFUSED], REFUSALS);
  if (refusals === "worse") return { is: "roll_back", because: "refusals" };
  let isInconclusive = failures === "inconclusive" || refusals === "inconclusive";
  // The new version may be slower by two buckets, a factor of 1.41. Its share above every second
  // bound is compared with the old version's share above the previous such bound.
  for (let i = GROUP_SIZE - 2, slow = 0, slowNow = 0; i >= FIRST_COMPARED; i -= 2) {
    slow += pairAt(before, i);
    slowNow += pairAt(now, i);
    const latency = compare(slow + pairAt(before, i - 2), slowNow, SLOWNESS);
    if (latency === "worse") return { is: "roll_back", because: "latency" };
    isInconclusive ||= latency === "inconclusive";
  }
  if (newVersion.calls < requestsMin || baseline.calls === 0)
    return { is: "wait", because: "few_requests" };
  const failed = now[FAILED] ?? 0;
  if (
    !isVerified(
      newVersion.calls - failed - (now[REFUSED] ?? 0),
      failed,
      Math.min(requestsMin, SUCCESSES_MIN),
    )
  )
    return { is: "wait", because: "few_successes" };
  return isInconclusive ? { is: "wait", because: "inconclusive" } : { is: "promote" };
}

/** Reused, because an agent evaluates after each response. */
const baseline = { calls: 0, bad: 0 };
const newVersion = { calls: 0, bad: 0 };

function compare(bad: number | undefined, badNow: number | undefined, criteria: Criteria) {
  baseline.bad = bad ?? 0;
  newVersion.bad = badNow ?? 0;
  return compareSamples(baseline, newVersion, criteria);
}

export function requestsOf(group: Group): number {
  let sum = 0;
  for (let i = FIRST_BUCKET; i < GROUP_SIZE; i++) sum += group[i] ?? 0;
  return sum;
}

/** A latency quantile in milliseconds. Undefined if no latency counts yet. */
export function latencyQuantile(group: Group, q: number): number | undefined {
  return histogramQuantile(LATENCY_BOUNDS_MS.slice(1), group.slice(FIRST_BUCKET + 1), q);
}
