// Explains a recorded denial, under the policies that made it and under the current ones.

import type {
  DecisionRecord,
  DecisionResponse,
  Explanation,
} from "#agent/api/messages/decision.ts";
import { DECISION_RESPONSE_CHARS_MAX } from "#agent/api/session/decisions.ts";
import { reachedPort } from "#agent/policy/authz/clauses.ts";
import { isKeptOutBy } from "#agent/policy/authz/kept-out.ts";
import { userIn } from "#agent/policy/authz/recorded-claims.ts";
import { portOf } from "#agent/policy/gateway-ports.ts";
import type { InboundPort, LocalWorkload } from "#agent/policy/local-workload.ts";
import { withGatewayRoutes } from "#agent/policy/lookup/gateway-hosts.ts";
import { rateText } from "#agent/policy/lookup/rate-limits.ts";
import { headerReader, type RequestView } from "#agent/policy/request-view.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { denialMessage } from "./denial-messages.ts";
import type { CompiledWorkload } from "./directory.ts";
import { explain, limitPath } from "./explain.ts";
import { type ExplainInput, findUnrecorded } from "./explain-input.ts";
import { unlessUnexported } from "./explain-partners.ts";

export interface Recorded {
  readonly record: DecisionRecord;
  /** The called workload at that time. Undefined: there was none, or it is no longer stored. */
  readonly workload: LocalWorkload | undefined;
}

/** The current configuration of the host that made the decision. */
export type CurrentConfig = Pick<Snapshot, "epoch" | "version" | "workloads" | "gateways"> & {
  readonly host: { readonly name: string };
};

export function explainDecision(
  { record, workload }: Recorded,
  now: CurrentConfig,
): DecisionResponse {
  const host = now.host.name;
  if (record.cause === "connection" || record.cause === "authentication")
    return { host, record, ...denialMessage(record.by) };
  if (record.cause === "rate_limit" && record.to.workload === undefined)
    return { host, record, ...outboundLimited(record, now) };
  const { gateways } = now;
  const replayed = workload && explainRecord(record, { workload, gateways });
  const then = replayed && asDenied(replayed, record);
  const current = now.workloads.find(
    (one) => `${one.namespace}/${one.name}` === record.to.workload,
  );
  const isSame = record.epoch === now.epoch && record.version === now.version;
  const later =
    isSame || current === undefined
      ? undefined
      : explainRecord(record, { workload: current, gateways });
  const response: DecisionResponse = {
    host,
    record,
    ...(then === undefined ? forgotten(record) : { reason: then.reason, explanation: then }),
    ...(later === undefined ? {} : { now: later }),
  };
  return bounded(response);
}

/**
 * Evaluates a recorded call against this workload's policies. A limit counts as exhausted if it
 * denied the call at the time. Returns undefined if the workload lacks that port. For
 * `wantsOwnRule`, see ExplainInput.
 */
export function explainRecord(
  record: DecisionRecord,
  { workload, gateways }: Pick<CompiledWorkload, "workload" | "gateways">,
  wantsOwnRule = false,
): Explanation | undefined {
  const port = portOf(workload, record.to.port);
  if (port === undefined) return undefined;
  const input = withGatewayRoutes(inputOf(record, port), gateways);
  const byPolicies = explain(workload, port, { ...input, wantsOwnRule });
  // The record does not show whether the caller named the service, so any export of the port counts.
  const explanation = unlessUnexported(byPolicies, port, undefined);
  if (record.cause === "concurrency") return asConcurrencyLimited(explanation, record, workload);
  return record.cause === "rate_limit" ? asRateLimited(explanation, record, workload) : explanation;
}

function inputOf(
  { from, to, request, lastAtMs, by }: DecisionRecord,
  port: InboundPort,
): ExplainInput {
  const destination = reachedPort(port, to.address, to.service);
  return {
    caller: { ...from, identity: from.identity, wallMs: () => lastAtMs },
    destination,
    request: request && viewOf(request),
    service: to.service,
    serverName: to.serverName,
    keptOutBy: isKeptOutBy(by) ? by : undefined,
    missing: (attribute) => request && findUnrecorded(attribute, request, destination),
  };
}

function viewOf(request: NonNullable<DecisionRecord["request"]>): RequestView {
  const { method, path, host: authority } = request;
  const user = userIn(request.headers);
  return { method, path, authority, scheme: "http", user, ...headerReader(request.headers) };
}

/** Unrecorded values may leave the matching rule uncertain, but the denial itself is certain. */
function asDenied(explanation: Explanation, { cause, by }: DecisionRecord): Explanation {
  const { verdict, reason, steps } = explanation;
  const isUncertain = steps.some(({ name, outcome }) => name === by && outcome === "unknown");
  if (cause !== "authorization" || (verdict === "denied" && !isUncertain))
    return { ...explanation, verdict: "denied" };
  const detail = verdict === "unknown" ? reason : "the deciding value was not recorded";
  return {
    ...explanation,
    verdict: "denied",
    reason: `AuthorizationPolicy ${by} denied it: ${detail}`,
  };
}

function asRateLimited(
  explanation: Explanation,
  { by }: DecisionRecord,
  { rateLimits = [] }: LocalWorkload,
): Explanation {
  if (explanation.verdict === "denied") return explanation;
  const limit = rateLimits.find(({ name }) => name === by);
  if (limit === undefined) return explanation;
  const { policy, path } = limitPath(rateLimits, by);
  const each = [
    ...(limit.byIdentity ? ["identity"] : []),
    ...(limit.byAddress === true ? ["client address"] : []),
    ...(limit.byClaim === undefined ? [] : [`claim ${limit.byClaim.join(".")}`]),
    ...(limit.byHeader === undefined ? [] : [`value of ${limit.byHeader}`]),
  ].join(" and ");
  const rate = rateText(limit);
  return {
    ...explanation,
    verdict: "denied",
    admit: [],
    reason: `RateLimit ${policy} was exceeded: ${path} allows ${rate}${each === "" ? "" : ` for each ${each}`}`,
    steps: explanation.steps.map((step) =>
      step.kind === "RateLimit" && step.name === policy && step.rules[0]?.path === path
        ? { ...step, outcome: "denies" }
        : step,
    ),
    notes: [
      ...explanation.notes,
      `wait as \`retry-after\` says, or raise \`requests\` or \`burst\` in RateLimit ${policy} at ${path}`,
      ...(limit.mesh ? [`\`meshctl policy quota ${by}\` shows each consumer's use`] : []),
    ],
  };
}

function outboundLimited(
  { by, to }: DecisionRecord,
  now: CurrentConfig,
): Pick<DecisionResponse, "reason" | "hint"> {
  const limit = now.workloads
    .flatMap((one) => one.rateLimits ?? [])
    .find(({ name }) => name === by);
  return {
    reason: `RateLimit ${by} on outbound requests to ${to.service} was exceeded${limit ? `: it now allows ${rateText(limit)}` : ""}`,
    hint: "wait as `retry-after` says, or raise the limit's `requests` or `burst`",
  };
}

function asConcurrencyLimited(
  explanation: Explanation,
  { by }: DecisionRecord,
  { concurrencyLimit }: LocalWorkload,
): Explanation {
  if (explanation.verdict === "denied" || concurrencyLimit?.name !== by) return explanation;
  const { maxRequests, queueMs, queueRequests } = concurrencyLimit;
  const most = maxRequests === undefined ? "a measured number of requests" : `${maxRequests}`;
  return {
    ...explanation,
    verdict: "denied",
    admit: [],
    reason: `ConcurrencyLimit ${by}: the app handles ${most} at once, and this client had used its share; ${queueRequests} of its requests may wait, for ${queueMs} ms`,
    notes: [
      ...explanation.notes,
      `wait as \`retry-after\` says, send fewer requests at once, or change \`maxRequests\`, \`queue\` or this client's \`weight\` in ConcurrencyLimit ${by}`,
    ],
  };
}

const forgotten = ({ by, to }: DecisionRecord): Pick<DecisionResponse, "reason" | "hint"> => ({
  reason: `${by} denied it; the policies of that time are no longer stored`,
  hint: `for the current policies of ${to.workload ?? "the host"}, run \`meshctl config policies\` there, or repeat the request and explain the new id`,
});

/** Drops rules until the response fits the size limit, however large the policies are. */
function bounded(response: DecisionResponse): DecisionResponse {
  const isFit = (one: DecisionResponse): boolean =>
    JSON.stringify(one).length <= DECISION_RESPONSE_CHARS_MAX;
  if (isFit(response)) return response;
  for (const rulesMax of [4, 1, 0]) {
    const less = {
      ...response,
      explanation: response.explanation && withRules(response.explanation, rulesMax),
      now: response.now && withRules(response.now, rulesMax),
    };
    if (isFit(less)) return less;
  }
  const { explanation: _, now: __, ...rest } = response;
  return {
    ...rest,
    hint: "its policies are too large to be shown: `meshctl config policies` there",
  };
}

const withRules = (explanation: Explanation, rulesMax: number): Explanation => ({
  ...explanation,
  steps: explanation.steps.map((step) => ({
    ...step,
    rules: step.rules.slice(0, rulesMax),
    rulesOmitted: step.rulesOmitted + Math.max(0, step.rules.length - rulesMax),
  })),
});
