// Passes a request's head through the plug-ins of one phase. A pause restarts the filter chain, so
// each phase runs its plug-ins once, and repeats their changes on every later pass.
import { MessageHeaders, NO_FIELDS } from "#agent/plugin/http/message-headers.ts";
import { fromBinaryString } from "#agent/plugin/sandbox/guest-memory.ts";
import { isInScope } from "#agent/policy/policy-scope.ts";
import { appendFields } from "#agent/protocol/http1/extend.ts";
import type { FilterRequest } from "#agent/proxy/context/http-filter.ts";
import { writtenFields } from "#agent/proxy/context/identity-headers.ts";
import { claimHeadersOf } from "#agent/proxy/filters/jwt.ts";
import { preflightReply } from "#agent/proxy/filters/router/cors.ts";
import type { Pause } from "#agent/proxy/http/pause.ts";
import { storedView } from "#agent/proxy/http/request/head-view.ts";
import { type LocalReply, localReply } from "#agent/proxy/http/request/traffic-plan.ts";
import { FAILURES } from "#agent/proxy/upstream/failure.ts";
import { denyAsForwarded, denyAsSent } from "./deny-check.ts";
import { BEFORE_CORS, type PluginRequest, STATS } from "./plugin-chain.ts";
import type { PluginExchange } from "./plugin-exchange.ts";
import { needOf, PluginPause } from "./plugin-pause.ts";
import { applyChanges, changesLine, receivedFields } from "./request-head.ts";
import { lineOf } from "./wire.ts";

const REQUEST_ID = "x-request-id";

/** `phase` is an index into PHASES, or BEFORE_CORS. */
export function runPhase(
  exchange: PluginExchange,
  request: PluginRequest,
  phase: number,
): LocalReply | Pause | undefined {
  if (phase === exchange.chain.corsPhase && request.head.method === "OPTIONS") {
    const result =
      runPhase(exchange, request, BEFORE_CORS) ??
      preflightReply(request.router?.routeFor(request.view), request.head);
    if (result !== undefined) return result;
  }
  const stages = exchange.chain.phaseEnds[phase] as number;
  exchange.user ??= request.view.user;
  const stopped = stages === 0 ? undefined : runPlugins(exchange, request, phase, stages);
  if (stopped !== undefined || !("inbound" in request)) return stopped;
  if (request.inbound.workload.authorization.deny.length === 0) return undefined;
  const { phases, chain } = exchange;
  if (phase === STATS - 1) {
    const early = phases.slice(0, STATS).filter((one) => one !== undefined);
    return early.length === 0 ? undefined : denyAsSent(request, early, chain);
  }
  const headers = phase < STATS ? undefined : phases[phase];
  const authorized = headers !== undefined && changesLine(headers) && exchange.authorized;
  return authorized ? denyAsForwarded(request, authorized, chain.proxy) : undefined;
}

function runPlugins(
  exchange: PluginExchange,
  request: PluginRequest,
  phase: number,
  stages: number,
): LocalReply | Pause | undefined {
  const { pipeline, chain } = exchange;
  const { head } = request;
  const { pause } = request.filterState;
  let headers = exchange.phases[phase];
  if (!addRequestId(exchange, request, headers)) return localReply(FAILURES.head_too_long);
  if (headers === undefined) {
    const own = "inbound" in request ? receivedFields(writtenFields(request)) : NO_FIELDS;
    headers = new MessageHeaders(
      "request",
      chain.heads.take().ofRequest(head, own),
      chain.reserved,
    );
    exchange.phases[phase] = headers;
    pipeline.addHeaders(pipeline.request, headers);
    pipeline.requestStages = stages;
  }
  if (pipeline.requestStages === stages) {
    if (pause instanceof PluginPause && pause.failure !== undefined)
      return exchange.attribute(localReply(pause.failure), pipeline.requestHolder?.config);
    exchange.advance();
    const need = needOf(exchange);
    if (need !== undefined) return new PluginPause(exchange, need);
  }
  return exchange.takeInterruption() ?? leavePhase(exchange, request, phase, headers);
}

/**
 * As in Envoy, plug-ins see the id that the app gets. After a pause, `seen` has that id. Returns false
 * if the head gets too large.
 */
function addRequestId(
  { chain }: PluginExchange,
  { head, overridden }: PluginRequest,
  seen: MessageHeaders | undefined,
): boolean {
  if (head.find(REQUEST_ID) >= 0 || overridden.includes(REQUEST_ID)) return true;
  const known = seen?.received.find(({ name }) => name === REQUEST_ID);
  const line = known ? fromBinaryString(lineOf(known)) : chain.proxy.context.requestIds.next();
  return appendFields(head, line);
}

function leavePhase(
  exchange: PluginExchange,
  request: PluginRequest,
  phase: number,
  headers: MessageHeaders,
): LocalReply | undefined {
  const { chain } = exchange;
  const hasLaterPhase = chain.phaseEnds[phase] !== chain.plugins.length;
  const isInbound = "inbound" in request;
  if (isInbound && phase >= STATS && isCheckedAgain(request, headers, hasLaterPhase))
    exchange.authorized ??= storedView(chain.proxy.headView);
  if (isInbound && changesLine(headers)) dropUnverifiedClaims(request, headers);
  const oldHost = headers.isRemoved(":authority") ? request.head.authority : undefined;
  const failure = applyChanges(request, headers, chain.proxy.context.pathNormalization);
  if (failure !== undefined) return exchange.attribute(localReply(failure));
  const hasNewHost = oldHost !== undefined && oldHost !== request.head.authority;
  return hasNewHost && !isInbound ? request.routeByHost() : undefined;
}

/** True if policies may need the request as it is before the changes of this phase. */
function isCheckedAgain(
  { head, inbound }: FilterRequest,
  headers: MessageHeaders,
  hasLaterPhase: boolean,
): boolean {
  if (head.isUpgrade) return true;
  if (inbound.workload.authorization.deny.length === 0) return false;
  return hasLaterPhase ? headers.isChanged : changesLine(headers);
}

/** A gateway's hosts can have different JWT rules, and only those of the old host have run. */
function dropUnverifiedClaims(request: FilterRequest, headers: MessageHeaders): void {
  const { workload, reached } = request.inbound;
  const { tokenRules } = workload;
  if (tokenRules === undefined) return;
  const claimsAt = (host: string | undefined): string[] =>
    claimHeadersOf(tokenRules.filter((rule) => isInScope(rule, reached, host)));
  const verified = claimsAt(request.head.authority);
  const trusted = claimsAt(headers.values(":authority")[0]);
  request.mutate({ remove: trusted.filter((name) => !verified.includes(name)) });
}
