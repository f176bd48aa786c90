// Is the new one worse than the old one? Two groups that were asked the same things at the same time, in counts; a verdict out. It may be
// asked again after every answer. How sure it is, and how soon: docs/decisions/0062-rollouts.md.

/** Requests by place: those that failed, those that were refused (4xx), then those answered within each latency bucket, which are all. */
export type Group = readonly number[];

export const FAILED = 0;
export const REFUSED = 1;
const FIRST_BUCKET = 2;

/** Each bucket ends at 1.41 times the latency at which it begins; the first holds all below 2 ms, the last all from 16 s on. */
const LATENCY_BUCKETS = 28;
export const GROUP_SIZE = FIRST_BUCKET + LATENCY_BUCKETS;

export const NO_REQUESTS: Group = new Array(GROUP_SIZE).fill(0);

/** Where in a group a latency is counted. */
export const latencyIndex = (ms: number): number =>
  ms < 2 ? FIRST_BUCKET : Math.min(GROUP_SIZE - 1, 1 + Math.floor(2 * Math.log2(ms)));

export type Verdict =
  | { readonly is: "go_on" }
  /** Neither shown to be good nor to be bad. */
  | { readonly is: "pause"; readonly because: "few_requests" | "doubt" }
  | { readonly is: "return"; readonly because: "failures" | "refusals" | "latency" };

/** Shares beyond the old one's that are nothing to worry about. A new version may well refuse what the old one took. */
const TOLERATED_FAILURES = 0.01;
const TOLERATED_REFUSALS = 0.1;
/** Fewer bad answers than these are chance, or one short trouble. */
const BAD_MIN = 5;
/** Logarithm of how much likelier the counts are if the new one is worse. */
const ROLLBACK_EVIDENCE = 12;
const PAUSE_EVIDENCE = 2.5;

/** `requestsMin`: of the new one, before it may go on. */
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

/** In milliseconds, as exact as the buckets are: the end of the one it falls into. Undefined: nothing was answered. */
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

/** The new one may be slower by a bucket: its share beyond each bound is held against the old one's share beyond the bound before. */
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

/** Generalised likelihood ratio of two shares against one common share; 0 where the new one's is not the larger. */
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
