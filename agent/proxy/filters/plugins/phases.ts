// Passes a request's head through the plug-ins of one phase. A pause restarts the filter chain, so
// each phase runs its plug-ins once, and repeats their changes on every later pass.
import { MessageHeaders } from "../../../plugin/http/message-headers.ts";
import { isInScope } from "../../../policy/policy-scope.ts";
import type { HeaderField } from "../../../policy/routing.ts";
import type { FilterRequest } from "../../context/http-filter.ts";
import { writtenFields } from "../../context/identity-headers.ts";
import type { Pause } from "../../http/paused-request.ts";
import { storedView } from "../../http/request/head-view.ts";
import { type LocalReply, localReply } from "../../http/request/traffic-plan.ts";
import { claimHeadersOf } from "../jwt.ts";
import { denyAsForwarded, denyAsSent } from "./deny-check.ts";
import { type PluginRequest, STATS } from "./plugin-chain.ts";
import type { PluginExchange } from "./plugin-exchange.ts";
import { needOf, PluginPause } from "./plugin-pause.ts";
import { applyChanges, changesLine, readRequest } from "./request-head.ts";

const NO_FIELDS: readonly HeaderField[] = [];

/** `phase` is an index into PHASES. */
export function runPhase(
  exchange: PluginExchange,
  request: PluginRequest,
  phase: number,
): LocalReply | Pause | undefined {
  const stages = exchange.chain.phaseEnds[phase] as number;
  const stopped = stages === 0 ? undefined : runPlugins(exchange, request, phase, stages);
  if (stopped !== undefined || !("inbound" in request)) return stopped;
  if (request.inbound.workload.authorization.deny.length === 0) return undefined;
  const { phases, chain } = exchange;
  if (phase === STATS - 1) {
    const early = phases.slice(0, STATS).filter((one) => one !== undefined);
    return early.length === 0 ? undefined : denyAsSent(request, early, chain.proxy);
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
  const { pause, head } = request;
  let headers = exchange.phases[phase];
  if (headers === undefined) {
    const own = "inbound" in request ? writtenFields(request) : NO_FIELDS;
    headers = new MessageHeaders("request", readRequest(head, own), chain.reserved);
    exchange.phases[phase] = headers;
    exchange.user = request.view.user;
    pipeline.addHeaders(pipeline.request, headers);
    pipeline.requestStages = stages;
  }
  if (pipeline.requestStages === stages) {
    if (pause instanceof PluginPause && pause.failure !== undefined)
      return exchange.attribute(localReply(pause.failure), pipeline.requestHolder?.config);
    exchange.advance();
    const need = needOf(exchange);
    if (need !== undefined) return new PluginPause(exchange, need, pause);
  }
  return exchange.takeInterruption() ?? leavePhase(exchange, request, phase, headers);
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
  const failure = applyChanges(request, headers, chain.proxy.context.pathNormalization);
  return failure && exchange.attribute(localReply(failure));
}

/** True if policies may need the request as it is before the changes of this phase. */
function isCheckedAgain(
  { head, inbound }: FilterRequest,
  headers: MessageHeaders,
  hasLaterPhase: boolean,
): boolean {
  if (head.isUpgrade) return true;
  if (inbound.workload.authorization.deny.length === 0) return false;
  return hasLaterPhase ? headers.fields !== headers.received : changesLine(headers);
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
