// The model of health (docs/design/safe-changes.md): health needs evidence of success, and the
// absence of errors is none. `healthOf` rates one period, and `hasVanished` and `isVerified` rate
// the period after a change. Pure.
import { compareSamples } from "./compare-samples.ts";

/** The calls of one period. Counts may be fractional. */
export interface Evidence {
  /** Responses that are neither an error nor a denial. Over TCP and UDP, the server's replies. */
  readonly succeeded: number;
  /** Errors, resets, and failed dials and handshakes. */
  readonly failed: number;
  /** A policy may intend these, so they are neither successes nor failures. */
  readonly denied: number;
}

/** `idle`: there is no evidence either way. */
export type Health = "ok" | "degraded" | "failing" | "idle";

/** The shares of failed calls at which traffic is failing, and degraded. */
export const FAILING_RATIO = 0.05;
export const DEGRADED_RATIO = 0.01;
/** The share of denied calls at which traffic is degraded. */
export const DENIED_RATIO = 0.05;

export function healthOf({ succeeded, failed, denied }: Evidence): Health {
  const failedRatio = failed / (succeeded + failed);
  if (failedRatio >= FAILING_RATIO) return "failing";
  if (failedRatio >= DEGRADED_RATIO) return "degraded";
  if (denied / (succeeded + failed + denied) >= DENIED_RATIO) return "degraded";
  return succeeded > 0 ? "ok" : "idle";
}

/** Counts equal intervals of time, and those of them with at least one success. */
export interface Activity {
  readonly intervals: number;
  readonly active: number;
}

/** Traffic is steady if this share of its intervals has a success. Other traffic may pause at any time. */
const STEADY_SHARE = 0.75;
const STEADY_INTERVALS_MIN = 3;

export const isSteady = ({ intervals, active }: Activity): boolean =>
  active >= Math.max(STEADY_INTERVALS_MIN, STEADY_SHARE * intervals);

/**
 * True if steady traffic has had no success for `silent` intervals, which its earlier gaps do not
 * explain. It counts intervals and not calls, because calls arrive in bursts.
 */
export function hasVanished(before: Activity, silent: number, confidence: number): boolean {
  const gaps = { calls: before.intervals, bad: before.intervals - before.active };
  const criteria = { tolerance: 0, confidence, badMin: STEADY_INTERVALS_MIN, isSequential: false };
  const silence = { calls: silent, bad: silent };
  return isSteady(before) && compareSamples(gaps, silence, criteria) === "worse";
}

/** Fewer successes verify no change. */
export const SUCCESSES_MIN = 5;

/** Whether calls that are no worse than before also verify a change. Equal failure is no success. */
export const isVerified = (
  succeeded: number,
  failed: number,
  successesMin = SUCCESSES_MIN,
): boolean => succeeded >= successesMin && succeeded >= failed;
