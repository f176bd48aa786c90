// Converts an edge's sums to figures for display: rates, percentiles, health, and a description of
// its problem.

import type { FailedResponse } from "#agent/api/messages/edge-report.ts";
import {
  type ConnectionFigures,
  type Figures,
  type Health,
  LATENCY_BOUNDS,
} from "#agent/api/session/edges.ts";
import { classifyCall, isDenied } from "#agent/base/statistics/call-outcome.ts";
import { DEGRADED_RATIO, healthOf } from "#agent/base/statistics/health.ts";
import { histogramQuantile } from "#agent/base/statistics/quantile.ts";
import { hasSuccess } from "./edge-outcomes.ts";
import { countDenials, FIELD } from "./edge-record.ts";

const at = (sum: Float64Array, field: number): number => sum[field] ?? 0;
/** Attempted connections. One that never opened is counted only when it ends. */
const connectionsOf = (sum: Float64Array): number =>
  Math.max(at(sum, FIELD.opened), at(sum, FIELD.broken));
/** Smaller amounts are residue from spreading reports over slots, not requests. */
const EPSILON = 1e-3;

export function isIdle(sum: Float64Array): boolean {
  return (
    at(sum, FIELD.requests) + connectionsOf(sum) < EPSILON &&
    at(sum, FIELD.responses) + at(sum, FIELD.stalls) + at(sum, FIELD.resets) < EPSILON &&
    at(sum, FIELD.sentBytes) + at(sum, FIELD.receivedBytes) < 1
  );
}

export function figuresOf(sum: Float64Array, windowSeconds: number): Figures {
  const requests = at(sum, FIELD.requests);
  return {
    requests: Math.round(requests),
    requestsPerSecond: requests / windowSeconds,
    successRatio: successRatioOf(sum),
    refusedRatio: refusedRatioOf(sum),
    p50Ms: quantileOf(sum, 0.5),
    p95Ms: quantileOf(sum, 0.95),
    p99Ms: quantileOf(sum, 0.99),
    connectionsPerSecond: connectionsOf(sum) / windowSeconds,
    sentBytesPerSecond: at(sum, FIELD.sentBytes) / windowSeconds,
    receivedBytesPerSecond: at(sum, FIELD.receivedBytes) / windowSeconds,
    failedHandshakes: Math.round(at(sum, FIELD.failedHandshakes)) || undefined,
    connections: connectionFigures(sum, windowSeconds),
  };
}

function connectionFigures(
  sum: Float64Array,
  windowSeconds: number,
): ConnectionFigures | undefined {
  if (sum.subarray(FIELD.opened, FIELD.failedHandshakes).every((amount) => amount < EPSILON))
    return undefined;
  const failed = at(sum, FIELD.failedDials);
  const timedOut = Math.max(0, at(sum, FIELD.broken) - failed);
  return {
    opened: Math.round(at(sum, FIELD.opened)),
    failed: Math.round(failed),
    reset: Math.round(at(sum, FIELD.resets) + timedOut),
    responsesPerSecond: at(sum, FIELD.responses) / windowSeconds,
    stalls: Math.round(at(sum, FIELD.stalls)),
  };
}

export const callsOf = (sum: Float64Array): number => at(sum, FIELD.requests) + connectionsOf(sum);

/** Excludes denied requests, which are neither successes nor failures. */
function successRatioOf(sum: Float64Array): number | undefined {
  // The kernel still accepts connections for a server that has stopped.
  if (
    at(sum, FIELD.stalls) >= 1 &&
    at(sum, FIELD.responses) + at(sum, FIELD.requests) + at(sum, FIELD.broken) < EPSILON
  )
    return undefined;
  const all = callsOf(sum);
  const served = all - countDenials(sum);
  // Sums have 32 bits, so the difference of two equal ones may not be 0.
  if (served < Math.max(EPSILON, all * 1e-5)) return undefined;
  const failed = at(sum, FIELD.failed) + at(sum, FIELD.broken);
  if (failed === 0 && !hasSuccess(sum)) return undefined;
  return Math.min(1, Math.max(0, 1 - failed / served));
}

export function refusedRatioOf(sum: Float64Array): number | undefined {
  const all = callsOf(sum);
  return all < EPSILON ? undefined : Math.min(1, countDenials(sum) / all);
}

/** A latency quantile in milliseconds. */
export const quantileOf = (sum: Float64Array, q: number): number | undefined =>
  histogramQuantile(LATENCY_BOUNDS, sum.subarray(FIELD.latencies), q);

/** Replies on open connections prove success, but do not outweigh new connections that fail. */
export function rateHealth(sum: Float64Array): Health {
  if (isIdle(sum)) return "idle";
  const failed = at(sum, FIELD.failed) + at(sum, FIELD.broken);
  const denied = countDenials(sum);
  const succeeded = Math.max(EPSILON, callsOf(sum) - failed - denied);
  const health = healthOf({ succeeded, failed, denied });
  return health === "ok" && !hasSuccess(sum) ? "idle" : health;
}

/** A one-line description of the problem. Undefined if the edge is healthy or idle. */
export function problemOf(
  sum: Float64Array,
  responses: readonly FailedResponse[],
): string | undefined {
  const health = rateHealth(sum);
  if (health === "ok" || health === "idle") return undefined;
  const broken = at(sum, FIELD.broken);
  const isTcp = at(sum, FIELD.requests) < EPSILON;
  if (isTcp && countDenials(sum) >= broken)
    return `${percent(refusedRatioOf(sum) ?? 0)} of connections refused by policy`;
  if (isTcp) {
    return `${percent(broken / connectionsOf(sum))} of connections failed to open or were reset`;
  }
  const failed = 1 - (successRatioOf(sum) ?? 1);
  const isFailing = failed >= DEGRADED_RATIO;
  const share = isFailing ? failed : (refusedRatioOf(sum) ?? 0);
  const because = describeMostFrequent(responses, isFailing ? "failed" : "denied");
  return `${percent(share)} ${isFailing ? "failed" : "refused"}${because}`;
}

/** A clause that names the most frequent response of a group. It may be empty. */
export function describeMostFrequent(
  responses: readonly FailedResponse[],
  group: "failed" | "denied" | "rejected",
): string {
  const most = mostFrequent(responses, ({ status, flags }) => {
    const outcome = classifyCall(status, flags);
    return group === "denied" ? isDenied(outcome) : outcome === group;
  });
  return most === undefined ? "" : `, most by ${describeResponse(most)}`;
}

export const percent = (ratio: number): string => `${Math.round(ratio * 1_000) / 10} %`;

function mostFrequent(
  responses: readonly FailedResponse[],
  isWanted: (response: FailedResponse) => boolean,
): FailedResponse | undefined {
  const counts = new Map<string, FailedResponse>();
  for (const { status, flags, count } of responses.filter(isWanted)) {
    const key = `${status} ${flags}`;
    counts.set(key, { status, flags, count: (counts.get(key)?.count ?? 0) + count });
  }
  return [...counts.values()].sort((a, b) => b.count - a.count)[0];
}

/** Envoy's response flags, as docs/operations/troubleshooting.md explains them. */
const FLAGS: Readonly<Record<string, string>> = {
  NR: "no route matched",
  NC: "the route names a subset or host that does not exist",
  UH: "no endpoint left",
  UF: "the endpoint could not be reached",
  UO: "a connection pool limit",
  UC: "the upstream closed the connection early",
  UPE: "the app's response is not valid HTTP",
  UT: "the route's timeout, or a gRPC deadline",
  SI: "the stream's idle timeout",
  DPE: "the client's request is not valid",
  DC: "the client disconnected",
  FI: "an injected fault",
  TLS: "the gateway cannot complete handshakes: see `meshctl status --gateways`",
  RL: "a rate limit",
};

/** The meaning of the first flag. */
export const describeFlags = (flags: string): string | undefined =>
  FLAGS[flags.split(",")[0] ?? ""];

function describeResponse({ status, flags }: FailedResponse): string {
  const code = status === 0 ? "no response" : String(status);
  if (flags === "-" || flags === "") {
    if (status === 403) return "403 (a policy, or the app)";
    if (status === 429) return "429 (a rate limit, or the app)";
    return `${code} (the app, a route or a filter)`;
  }
  const meaning = describeFlags(flags);
  return meaning === undefined ? `${code} ${flags}` : `${code} ${flags} (${meaning})`;
}
