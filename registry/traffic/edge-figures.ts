// Converts an edge's sums to figures for display: rates, percentiles, health, and a description of
// its problem.

import type { FailedResponse } from "#agent/api/messages/edge-report.ts";
import {
  type ConnectionFigures,
  type Figures,
  type Health,
  LATENCY_BOUNDS,
} from "#agent/api/session/edges.ts";
import { histogramQuantile } from "#agent/base/quantile.ts";
import { classifyCall, remainder } from "#agent/contracts/health/call-outcome.ts";
import { DEFAULT_CRITERIA } from "#agent/contracts/health/compare-samples.ts";
import { DEGRADED_RATIO, healthOf } from "#agent/contracts/health/health.ts";
import { hasSuccess } from "./edge-outcomes.ts";
import { countDenials, FIELD, type ReportedFault } from "./edge-record.ts";
import { describeFault, isInGroup, mainFault, type OutcomeGroup } from "./fault-texts.ts";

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
  if (sum.slice(FIELD.opened, FIELD.failedHandshakes).every((amount) => amount < EPSILON))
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

/** A request that its client has given up is a failure too. */
export const failuresOf = (sum: Float64Array): number =>
  at(sum, FIELD.failed) + at(sum, FIELD.unanswered) + at(sum, FIELD.broken);

export const callsOf = (sum: Float64Array): number => at(sum, FIELD.requests) + connectionsOf(sum);

/**
 * A pool opens no connections, so its responses count as successes. A connection with one response
 * counts once.
 */
function successesOf(sum: Float64Array): number {
  const others = failuresOf(sum) + countDenials(sum);
  const calls = remainder(callsOf(sum), others);
  const requests = remainder(at(sum, FIELD.requests), others - at(sum, FIELD.broken));
  return Math.max(calls, requests + at(sum, FIELD.responses));
}

/** True if bytes flow on older connections, whose successes have no count. */
const hasOnlyStreams = (sum: Float64Array): boolean =>
  successesOf(sum) < EPSILON && hasSuccess(sum);

/** Excludes denied requests, which are neither successes nor failures. */
function successRatioOf(sum: Float64Array): number | undefined {
  // The kernel still accepts connections for a server that has stopped.
  if (
    at(sum, FIELD.stalls) >= 1 &&
    at(sum, FIELD.responses) + at(sum, FIELD.requests) + at(sum, FIELD.broken) < EPSILON
  )
    return undefined;
  const succeeded = successesOf(sum);
  const failed = failuresOf(sum);
  if (succeeded + failed < EPSILON || hasOnlyStreams(sum)) return undefined;
  return failed === 0 && !hasSuccess(sum) ? undefined : succeeded / (succeeded + failed);
}

function refusedRatioOf(sum: Float64Array): number | undefined {
  const denied = countDenials(sum);
  const all = successesOf(sum) + failuresOf(sum) + denied;
  return all < EPSILON || hasOnlyStreams(sum) ? undefined : denied / all;
}

/** Of the requests and new connections. */
export const deniedCallsRatioOf = (sum: Float64Array): number =>
  Math.min(1, countDenials(sum) / Math.max(EPSILON, callsOf(sum)));

/** A latency quantile in milliseconds. A copy is cheaper than subarray(), which moves a small array off the heap. */
export const quantileOf = (sum: Float64Array, q: number): number | undefined =>
  histogramQuantile(LATENCY_BOUNDS, sum.slice(FIELD.latencies), q);

/** Replies on open connections outweigh a brief incident, but not new connections that keep failing. */
export function rateHealth(sum: Float64Array): Health {
  if (isIdle(sum)) return "idle";
  const failed = failuresOf(sum);
  const denied = countDenials(sum);
  const isBrief = Math.round(failed + denied) < DEFAULT_CRITERIA.badMin;
  if (isBrief && at(sum, FIELD.requests) < EPSILON && hasOnlyStreams(sum)) return "ok";
  const succeeded = Math.max(EPSILON, isBrief ? successesOf(sum) : callsOf(sum) - failed - denied);
  const health = healthOf({ succeeded, failed, denied });
  return health === "ok" && !hasSuccess(sum) ? "idle" : health;
}

/** A one-line description of the problem. Undefined if the edge is healthy or idle. */
export function problemOf(
  sum: Float64Array,
  responses: readonly FailedResponse[],
  faults: readonly ReportedFault[] = [],
): string | undefined {
  const health = rateHealth(sum);
  if (health === "ok" || health === "idle") return undefined;
  // Only the latest faults are retained, so a long window has fewer of them than failures.
  const because = (group: OutcomeGroup): string | undefined => {
    const fault = mainFault(
      faults,
      group,
      Math.min(countBad(sum, group), countResponses(responses, group)),
    );
    return fault && `, because ${describeFault(fault, "").text}`;
  };
  if (at(sum, FIELD.requests) < EPSILON) return connectionProblem(sum, because);
  const failed = 1 - (successRatioOf(sum) ?? 1);
  const isFailing = failed >= DEGRADED_RATIO;
  const share = isFailing ? failed : (refusedRatioOf(sum) ?? 0);
  if (isFailing && at(sum, FIELD.unanswered) > at(sum, FIELD.failed))
    return `${percent(share)} failed, most without a response before the client gave up`;
  const group = isFailing ? "failed" : "denied";
  const cause = because(group) ?? describeMostFrequent(responses, group);
  return `${percent(share)} ${isFailing ? "failed" : "refused"}${cause}`;
}

function connectionProblem(
  sum: Float64Array,
  because: (group: OutcomeGroup) => string | undefined,
): string {
  const [broken, failed] = [at(sum, FIELD.broken), at(sum, FIELD.failedDials)];
  if (countDenials(sum) >= broken)
    return `${percent(deniedCallsRatioOf(sum))} of new connections refused${because("denied") ?? " by policy"}`;
  return failed >= broken / 2
    ? `${percent(failed / connectionsOf(sum))} of new connections failed${because("failed") ?? ""}`
    : `${Math.round(broken - failed)} connections timed out or were reset`;
}

/** The calls of a group, which faults may explain. */
export function countBad(sum: Float64Array, group: OutcomeGroup): number {
  if (group === "denied") return countDenials(sum);
  return group === "failed"
    ? at(sum, FIELD.failed) + at(sum, FIELD.failedDials)
    : at(sum, FIELD.rejected);
}

const responsesIn = (responses: readonly FailedResponse[], group: OutcomeGroup): FailedResponse[] =>
  byFrequency(responses).filter(({ status, flags }) =>
    isInGroup(classifyCall(status, flags), group),
  );

const countResponses = (responses: readonly FailedResponse[], group: OutcomeGroup): number =>
  responsesIn(responses, group).reduce((sum, { count }) => sum + count, 0);

/** A clause that names the most frequent response of a group. It may be empty. */
export function describeMostFrequent(
  responses: readonly FailedResponse[],
  group: OutcomeGroup,
): string {
  const [most] = responsesIn(responses, group);
  return most === undefined ? "" : `, most by ${describeResponse(most)}`;
}

const percent = (ratio: number): string => `${Math.round(ratio * 1_000) / 10} %`;

/** Sums equal responses. The most frequent comes first. */
function byFrequency(responses: readonly FailedResponse[]): FailedResponse[] {
  const counts = new Map<string, FailedResponse>();
  for (const { status, flags, count } of responses) {
    const key = `${status} ${flags}`;
    counts.set(key, { status, flags, count: (counts.get(key)?.count ?? 0) + count });
  }
  return [...counts.values()].sort((a, b) => b.count - a.count);
}

/** Envoy's response flags, as docs/operations/troubleshooting.md explains them. */
const FLAGS: Readonly<Record<string, string>> = {
  NR: "no route matched",
  NC: "the subset, host or port does not exist",
  UH: "no endpoint left",
  UF: "the endpoint could not be reached",
  UO: "a limit of a connection pool or of the agent",
  UC: "the upstream closed the connection early",
  UPE: "the app's response is not valid HTTP",
  UT: "the route's timeout, or a gRPC deadline",
  SI: "the stream's idle timeout",
  DPE: "the client's request is not valid",
  DC: "the client disconnected",
  LR: "a plug-in or a body limit reset the request",
  FI: "an injected fault",
  TLS: "the gateway cannot complete handshakes: see `meshctl status --gateways`",
  RL: "a rate limit",
  RLSE: "the rate limit service or the quota is unavailable",
  UAEX: "the external authorization or the login",
  UR: "the upstream refused the stream",
};

/** The meaning of the first flag. */
export const describeFlags = (flags: string): string | undefined =>
  FLAGS[flags.split(",")[0] ?? ""];

/**
 * Without such a flag, the response may still be the mesh's own: that of a plug-in, a route, a waypoint
 * or the next agent. DI marks an injected delay, which causes no error.
 */
export const hasCause = (flags: string): boolean => !["", "-", "DI"].includes(flags);

function describeResponse({ status, flags }: FailedResponse): string {
  const code = status === 0 ? "no response" : String(status);
  if (!hasCause(flags)) {
    if (status === 403) return "403 (a policy, or the app)";
    if (status === 429) return "429 (a rate limit, or the app)";
    return `${code} (from the app or a proxy)`;
  }
  const meaning = describeFlags(flags);
  return meaning === undefined ? `${code} ${flags}` : `${code} ${flags} (${meaning})`;
}
