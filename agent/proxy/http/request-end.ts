// Records every finished request, inbound and outbound. Only this file reports requests to metrics,
// traces, the access log and the flight recorder.

import type { Stream } from "#agent/base/net/net.ts";
import {
  classifyCall,
  equivalentStatus,
  type Outcome,
} from "#agent/contracts/health/call-outcome.ts";
import type { RequestFamily } from "#agent/observe/metrics/request-metrics.ts";
import type { Exchange } from "./exchange.ts";
import type { RequestHandler } from "./handler.ts";
import type { HttpContext } from "./http-context.ts";
import { EndedCall, isFailed } from "./request/access-record.ts";
import { requestFault } from "./request/request-fault.ts";
import type { StallEvent } from "./request/stall-timer.ts";

export function endRequest(
  handler: RequestHandler,
  exchange: Exchange,
  downstream: Stream,
  context: HttpContext,
): void {
  const { accessLog, clock, metrics } = context.deps;
  const nowMs = context.nowMs(); // a reset ends a request without an event that reads the clock
  const named = exchange.entry ?? exchange.line;
  const isLogged = accessLog.wantsAll || (named !== undefined && isFailed(exchange));
  if (isLogged && named !== undefined) named.traceId = exchange.trace?.traceId;
  exchange.trace?.end(exchange, downstream);
  exchange.trace = undefined;
  const family = handler.familyOf(exchange);
  if (family === undefined) return;
  family.record(
    exchange.status,
    exchange.flags,
    nowMs - exchange.startMs,
    exchange.requestBytes,
    exchange.responseBytes,
    exchange.grpc.label,
  );
  handler.ingress?.countRequest(exchange.status, exchange.flags, exchange.grpc.label);
  const outcome = countOutcome(family, exchange);
  family.countPath(exchange.pathHash, outcome);
  const { breakdown } = family;
  if (breakdown !== undefined) {
    breakdown.countRoute(exchange.plan?.name, outcome, nowMs - exchange.startMs);
    // A request that ends during a backoff has no attempt left to count.
    if (nowMs >= exchange.attemptStartMs)
      breakdown.countAttempt(outcome, nowMs - exchange.attemptStartMs);
  }
  const prefix = exchange.plan?.statPrefix;
  if (prefix !== undefined) {
    const labels = { stat_prefix: prefix, response_code: `${exchange.status}` };
    metrics.counter("ironmesh_route_requests_total", labels).add();
  }
  if (!isLogged) return;
  const durationMs = (exchange.timing?.update() ?? nowMs) - exchange.startMs;
  const call = new EndedCall(exchange, downstream, handler, family.traffic, durationMs, clock);
  accessLog.tags?.request(family.traffic, call, exchange.requestBytes, exchange.responseBytes);
  accessLog.ended(call);
}

function countOutcome(family: RequestFamily, exchange: Exchange): Outcome {
  const { status, flags, grpc } = exchange;
  const outcome = classifyCall(status, flags, grpc.label);
  if (exchange.isAbandoned) {
    family.endedLate(equivalentStatus(status, flags, grpc.label), flags, outcome);
    return "unanswered";
  }
  if (outcome === "succeeded" || outcome === "redirected") return outcome;
  const fault = requestFault(exchange);
  if (fault !== undefined) family.countFault(outcome, fault);
  return outcome;
}

/** Counts a failed attempt for its endpoint, which the retry would otherwise hide. */
export function countRetry(
  handler: RequestHandler,
  exchange: Exchange,
  context: HttpContext,
): void {
  const durationMs = context.nowMs() - exchange.attemptStartMs;
  handler.familyOf(exchange)?.breakdown?.countAttempt("failed", durationMs);
}

/** Counts the gRPC messages that have passed since the last call. */
export function countMessages(
  handler: RequestHandler,
  exchange: Exchange,
  downstream: Stream,
  { recentMs: nowMs, deps: { accessLog, clock } }: HttpContext,
): void {
  const family = handler.familyOf(exchange);
  if (family === undefined) return;
  const requests = exchange.grpc.takeRequestCount();
  const responses = exchange.grpc.takeResponseCount();
  family.messages(requests, responses);
  if (accessLog.tags === undefined || requests + responses === 0) return;
  const durationMs = nowMs - exchange.startMs;
  const call = new EndedCall(exchange, downstream, handler, family.traffic, durationMs, clock);
  accessLog.tags.messages(family.traffic, call, requests, responses);
}

export function countStall(
  handler: RequestHandler,
  exchange: Exchange,
  event: StallEvent,
  seconds: number,
): void {
  handler.familyOf(exchange)?.[event](seconds);
}
