// Learns each edge's usual latency from the whole mesh's minutes
// (docs/design/telemetry.md). A baseline is a histogram that decays over about an hour of traffic.
// It skips slow minutes, so a lasting slowness does not become its own baseline. It is empty after
// a restart.

import { HISTOGRAM_BOUNDS, LATENCY_BOUNDS } from "#agent/api/session/edges.ts";
import { SLOW_RESPONSE_MIN_MS } from "#agent/base/quantile.ts";
import type { CallCounts } from "#agent/contracts/health/compare-samples.ts";
import { quantileOf } from "./edge-figures.ts";
import { countDenials, countFrom, FIELD, FIELDS } from "./edge-record.ts";

/** At about 1 KB each. */
export const BASELINES_MAX = 20_000;
/** A request is slow beyond the first of Istio's bounds that exceeds the baseline's p95 by this and by SLOW_RESPONSE_MIN_MS. */
const SLOW_FACTOR = 2;
const BASELINE_REQUESTS_MIN = 30;
/** Standard errors in a two-proportion z-test, at which a minute is skipped. */
const Z_TO_SKIP = 2;
const DECAY = 59 / 60;
/** After this many slow minutes in a row, the new latency is the baseline. */
export const SLOW_MINUTES_MAX = 360;
const IDLE_MINUTES_MAX = 1_440;

interface Baseline {
  /** FIELDS numbers. */
  readonly sum: Float64Array;
  /** The time that `sum` covers. It decays alike. */
  seconds: number;
  slowMinutes: number;
  lastMinute: number;
  /** See skip(). */
  reportedMinute: number;
}

/** `bad` counts the slow responses. */
export interface SlowCounts extends CallCounts {
  /** The total time of the slow responses, by their buckets' lower bounds. */
  readonly badMs: number;
}

export interface UsualLatency extends SlowCounts {
  readonly p95Ms: number;
  /** The first slow latency bucket. */
  readonly bucket: number;
  /** The time that the counts cover. */
  readonly seconds: number;
}

export class LatencyBaselines {
  /** The last minute that learn() has received. */
  minute = -1;
  readonly #edges = new Map<string, Baseline>();

  /** `sums` has FIELDS numbers for each edge id. A repeated minute is ignored. */
  learn(minute: number, sums: Iterable<readonly [string, Float64Array]>): void {
    if (minute === this.minute) return;
    this.minute = minute;
    for (const [id, { lastMinute }] of this.#edges)
      if (Math.abs(minute - lastMinute) > IDLE_MINUTES_MAX) this.#edges.delete(id);
    for (const [id, reported] of sums) {
      const sum = withoutBlockingReads(reported);
      // Errors and denials are often immediate, so the recovery would look like a slowdown.
      const errors = (sum[FIELD.failed] ?? 0) + countDenials(sum);
      if (errors >= countFrom(sum, 0) / 2) continue;
      const baseline = this.#edges.get(id);
      if (baseline !== undefined) update(baseline, sum, minute);
      else if (this.#edges.size < BASELINES_MAX) {
        const minutes = { slowMinutes: 0, lastMinute: minute, reportedMinute: -1 };
        this.#edges.set(id, { sum: sum.slice(), seconds: 60, ...minutes });
      }
    }
  }

  /** Undefined: the edge has had too few responses. */
  usualLatency(id: string): UsualLatency | undefined {
    const baseline = this.#edges.get(id);
    return baseline && usualLatencyOf(baseline);
  }

  /** Makes learn() treat the minutes up to this one as slow, because the edge is in an incident. */
  skip(id: string, minute: number): void {
    const baseline = this.#edges.get(id);
    if (baseline !== undefined) baseline.reportedMinute = minute;
  }
}

/** Takes the blocking reads to be the slowest responses. */
export function withoutBlockingReads(reported: Float64Array): Float64Array {
  let left = reported[FIELD.blockingReads] ?? 0;
  const sum = left > 0 ? reported.slice() : reported;
  for (let field = FIELDS - 1; left > 0 && field >= FIELD.latencies; field--) {
    const count = sum[field] as number;
    sum[field] = Math.max(0, count - left);
    left -= count;
  }
  return sum;
}

function update(baseline: Baseline, sum: Float64Array, minute: number): void {
  baseline.lastMinute = minute;
  const isSlow = baseline.reportedMinute >= minute || isSlowMinute(baseline, sum);
  if (isSlow && ++baseline.slowMinutes < SLOW_MINUTES_MAX) return;
  baseline.slowMinutes = 0;
  baseline.seconds = (isSlow ? 0 : DECAY) * baseline.seconds + 60;
  for (let i = 0; i < FIELDS; i++)
    baseline.sum[i] = (isSlow ? 0 : DECAY) * (baseline.sum[i] as number) + (sum[i] as number);
}

function usualLatencyOf({ sum, seconds }: Baseline): UsualLatency | undefined {
  const p95Ms = quantileOf(sum, 0.95) ?? 0;
  const limitMs = Math.max(SLOW_FACTOR * p95Ms, p95Ms + SLOW_RESPONSE_MIN_MS);
  const bucket =
    LATENCY_BOUNDS.indexOf(HISTOGRAM_BOUNDS.find((bound) => bound >= limitMs) ?? 0) + 1;
  const counts = countSlow({ bucket }, sum);
  if (bucket === 0 || counts.calls < BASELINE_REQUESTS_MIN) return undefined;
  return { ...counts, p95Ms, bucket, seconds };
}

export function countSlow({ bucket }: { bucket: number }, sum: Float64Array): SlowCounts {
  let badMs = 0;
  for (let at = bucket; at <= LATENCY_BOUNDS.length; at++)
    badMs += (LATENCY_BOUNDS[at - 1] ?? 0) * (sum[FIELD.latencies + at] ?? 0);
  return { calls: countFrom(sum, 0), bad: countFrom(sum, bucket), badMs };
}

/**
 * True if slow responses have doubled in rate or in total time. Their share also rises when the fast
 * clients leave.
 */
export function hasMoreSlow(usual: UsualLatency, now: SlowCounts, seconds: number): boolean {
  const scale = seconds / usual.seconds;
  return now.bad > 2 * scale * usual.bad || now.badMs > 2 * scale * usual.badMs;
}

/** On TCP, they must also have replaced the fast responses. Blocking reads come in addition to those. */
export function hasSlowed(usual: UsualLatency, sum: Float64Array, seconds: number): boolean {
  const now = countSlow(usual, sum);
  const usualFast = (seconds / usual.seconds) * (usual.calls - usual.bad);
  return (
    hasMoreSlow(usual, now, seconds) &&
    (sum[FIELD.responses] === 0 || now.calls - now.bad < usualFast / 2)
  );
}

/** False if chance explains the slow responses of the minute, given their share in the baseline. */
function isSlowMinute(baseline: Baseline, sum: Float64Array): boolean {
  const past = usualLatencyOf(baseline);
  if (past === undefined || !hasSlowed(past, sum, 60)) return false;
  const now = countSlow(past, sum);
  const pooled = (past.bad + now.bad) / (past.calls + now.calls);
  const error = Math.sqrt(pooled * (1 - pooled) * (1 / past.calls + 1 / now.calls));
  return now.bad / now.calls - SLOW_FACTOR * (past.bad / past.calls) > Z_TO_SKIP * error;
}
