// Canary analysis: a sequential likelihood-ratio test of whether the new version is worse than the
// old one. It compares the counts of two groups that served the same traffic at the same time. It
// may be re-run after every response. Confidence and detection time are in ADR 62.
import { ROLLOUT_COUNTERS } from "#agent/api/ironmesh/rollout-status.ts";

/**
 * Request counts by index: failures, rejections (4xx), then one count per latency bucket. The
 * latency buckets together include every request.
 */
export type Group = readonly number[];

export const FAILED = 0;
export const REFUSED = 1;
const FIRST_BUCKET = 2;

/**
 * Each bucket's upper bound is 1.41 times its lower bound. The first holds everything below 2 ms,
 * and the last everything from 16 s on.
 */
const LATENCY_BUCKETS = ROLLOUT_COUNTERS - FIRST_BUCKET;
export const GROUP_SIZE = FIRST_BUCKET + LATENCY_BUCKETS;

export const NO_REQUESTS: Group = new Array(GROUP_SIZE).fill(0);

/** The index in a Group of the bucket for a latency. */
export const latencyIndex = (ms: number): number =>
  ms < 2 ? FIRST_BUCKET : Math.min(GROUP_SIZE - 1, 1 + Math.floor(2 * Math.log2(ms)));

export type Verdict =
  | { readonly is: "go_on" }
  /** The evidence is inconclusive. */
  | { readonly is: "pause"; readonly because: "few_requests" | "doubt" }
  | { readonly is: "return"; readonly because: "failures" | "refusals" | "latency" };

/**
 * Tolerated increase over the old version's rate. A new version may legitimately reject requests
 * that the old one accepted.
 */
const TOLERATED_FAILURES = 0.01;
const TOLERATED_REFUSALS = 0.1;
/** Fewer bad responses than this are treated as noise or a brief incident. */
const BAD_MIN = 5;
/** Thresholds for the log-likelihood ratio that the new version is worse. */
const ROLLBACK_EVIDENCE = 12;
const PAUSE_EVIDENCE = 2.5;

/**
 * Compares the old group with the new one. The new version must have served `requestsMin` requests
 * before it may proceed.
 */
export function evaluateCanary(before: Group, now: Group, requestsMin: number): Verdict {
  const failures = outcomeEvidence(FAILED, TOLERATED_FAILURES, before, now);
  if (failures > ROLLBACK_EVIDENCE) return { is: "return", because: "failures" };
  const refusals = outcomeEvidence(REFUSED, TOLERATED_REFUSALS, before, now);
  if (refusals > ROLLBACK_EVIDENCE) return { is: "return", because: "refusals" };
  const latency = latencyEvidence(before, now);
  if (latency > ROLLBACK_EVIDENCE) return { is: "return", because: "latency" };
  if (requestsOf(now) < requestsMin || requestsOf(before) === 0)
    return { is: "pause", because: "few_requests" };
  const isInconclusive = Math.max(failures, refusals, latency) > PAUSE_EVIDENCE;
  return isInconclusive ? { is: "pause", because: "doubt" } : { is: "go_on" };
}

export function requestsOf(group: Group): number {
  let sum = 0;
  for (let i = FIRST_BUCKET; i < GROUP_SIZE; i++) sum += group[i] ?? 0;
  return sum;
}

/**
 * Returns a latency quantile in milliseconds, as the upper bound of its bucket. Undefined if there
 * were no responses.
 */
export function latencyQuantile(group: Group, share: number): number | undefined {
  let left = share * requestsOf(group);
  if (left === 0) return undefined;
  for (let i = FIRST_BUCKET; i < GROUP_SIZE; i++) {
    left -= group[i] ?? 0;
    if (left <= 0) return Math.round(2 ** (i / 2));
  }
  return undefined;
}

function outcomeEvidence(index: number, tolerated: number, before: Group, now: Group): number {
  const all = requestsOf(before);
  const bad = Math.min(all, (before[index] ?? 0) + tolerated * all);
  return evidence(bad, all, now[index] ?? 0, requestsOf(now));
}

/**
 * The new version may be slower by one bucket. Its share above each bound is compared with the old
 * version's share above the previous bound.
 */
function latencyEvidence(before: Group, now: Group): number {
  const [all, allNow] = [requestsOf(before), requestsOf(now)];
  let most = 0;
  let slow = 0;
  let slowNow = 0;
  for (let i = GROUP_SIZE - 1; i > FIRST_BUCKET + 1; i--) {
    slow += before[i] ?? 0;
    slowNow += now[i] ?? 0;
    most = Math.max(most, evidence(slow + (before[i - 1] ?? 0), all, slowNow, allNow));
  }
  return most;
}

/**
 * Generalised log-likelihood ratio of two separate rates against one common rate. Returns 0 unless
 * the new version's rate is higher.
 */
function evidence(bad: number, all: number, badNow: number, allNow: number): number {
  if (badNow < BAD_MIN || all === 0 || badNow * all <= bad * allNow) return 0;
  const common = (bad + badNow) / (all + allNow);
  return divergence(bad, all, common) + divergence(badNow, allNow, common);
}

function divergence(bad: number, all: number, common: number): number {
  const good = all - bad;
  return (
    (bad === 0 ? 0 : bad * Math.log(bad / (all * common))) +
    (good === 0 ? 0 : good * Math.log(good / (all * (1 - common))))
  );
}
