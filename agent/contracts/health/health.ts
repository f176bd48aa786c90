// The model of health (docs/design/safe-changes.md): health needs evidence of success, and the
// absence of errors is none. `healthOf` rates one period, and `isVerified` and vanished-traffic.ts
// rate the period after a change. Pure.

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

/** Fewer successes verify no change. */
export const SUCCESSES_MIN = 5;

/** Whether calls that are no worse than before also verify a change. Equal failure is no success. */
export const isVerified = (
  succeeded: number,
  failed: number,
  successesMin = SUCCESSES_MIN,
): boolean => succeeded >= successesMin && succeeded >= failed;
