// The rule for "traffic has vanished" of staged changes, upgrade waves and incidents
// (docs/design/safe-changes.md). It counts intervals and not calls, because calls arrive in bursts.
// Each caller chooses the length of an interval, and what counts as a success. Pure.
import { CONFIDENCE, compareSamples } from "./compare-samples.ts";

/** Counts equal intervals of time, and those of them with at least one success. */
export interface Activity {
  readonly intervals: number;
  readonly active: number;
}

/** The traffic of one edge around a change, in intervals. */
export interface SilenceSample {
  readonly baseline: Activity;
  /** Since the last success. */
  readonly silent: number;
  /** From the change to the last success. Infinite if the caller knows that the traffic had ended. */
  readonly onset?: number;
  /** From the decline of the traffic to the change, if the decline came first. */
  readonly lead?: number;
}

interface Sensitivity {
  /** See CONFIDENCE. */
  readonly confidence: number;
  /** Traffic that ends later than this after the change may be a job that is done. */
  readonly onsetMax: number;
}

export const SENSITIVITY = {
  /** A rollback also needs a lasting silence that the hosts without the change do not have. */
  stage: { confidence: CONFIDENCE.possible, onsetMax: 4 },
  /** One silent edge reverts the wave, without any further sign. */
  upgrade: { confidence: CONFIDENCE.certain, onsetMax: Number.POSITIVE_INFINITY },
  /** The caller has found a change that can stop this traffic, and an incident reverts nothing. */
  incident: { confidence: CONFIDENCE.possible, onsetMax: Number.POSITIVE_INFINITY },
} as const satisfies Record<string, Sensitivity>;

/**
 * `usual`: the traffic was not steady, or its earlier gaps explain the silence. `unrelated`: it has
 * stopped, but before the change or long after it.
 */
export type SilenceVerdict = "usual" | "unrelated" | "vanished";

export function evaluateSilence(
  { baseline, silent, onset = 0, lead = 0 }: SilenceSample,
  { confidence, onsetMax }: Sensitivity,
): SilenceVerdict {
  const gaps = { calls: baseline.intervals, bad: baseline.intervals - baseline.active };
  const criteria = { tolerance: 0, confidence, badMin: STEADY_INTERVALS_MIN, isSequential: false };
  const exceedsGaps = (intervals: number): boolean =>
    compareSamples(gaps, { calls: intervals, bad: intervals }, criteria) === "worse";
  if (!isSteady(baseline)) return "usual";
  if (exceedsGaps(lead)) return "unrelated";
  if (!exceedsGaps(silent)) return "usual";
  return onset <= onsetMax ? "vanished" : "unrelated";
}

/** Traffic is steady if this share of its intervals has a success. Other traffic may pause at any time. */
const STEADY_SHARE = 0.75;
const STEADY_INTERVALS_MIN = 3;

export const isSteady = ({ intervals, active }: Activity): boolean =>
  active >= Math.max(STEADY_INTERVALS_MIN, STEADY_SHARE * intervals);
