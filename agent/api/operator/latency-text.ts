// Formats a latency for meshctl, the dashboard and the server's messages.
import { LATENCY_MIN_MS } from "#agent/api/session/edges.ts";

/** Prints at least two digits, so that a quantile stays within 15 % after rounding. */
export function latencyText(ms: number): string {
  if (ms >= 1_000) return `${(ms / 1_000).toFixed(1)} s`;
  if (ms >= 9.95 || ms === 0) return `${Math.round(ms)} ms`;
  return ms < LATENCY_MIN_MS ? `<${LATENCY_MIN_MS} ms` : `${ms.toPrecision(2)} ms`;
}
