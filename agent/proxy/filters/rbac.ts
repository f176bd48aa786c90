// RBAC filter: enforces a workload's DENY and ALLOW AuthorizationPolicies. A denial is a 403.
import type { SeriesTable } from "#agent/observe/metrics/series.ts";
import type { Authorization } from "#agent/policy/authorization-rules.ts";
import { isOpen } from "#agent/policy/authorization-rules.ts";
import { authorizeRequest } from "#agent/policy/authz/authorize.ts";
import type { RequestView } from "#agent/policy/request-view.ts";
import type { FilterRequest, HttpFilter } from "#agent/proxy/context/http-filter.ts";
import { isPublic } from "#agent/proxy/context/identity-headers.ts";
import { withDecision } from "#agent/proxy/http/request/denial.ts";
import { type LocalReply, localReply } from "#agent/proxy/http/request/traffic-plan.ts";
import { FAILURES } from "#agent/proxy/upstream/failure.ts";
import type { FilterFactory } from "./factory.ts";

export const rbac: FilterFactory = {
  create: ({ authorization }, { exports }, { deps }) =>
    isOpen(authorization) && exports === undefined ? undefined : new RbacFilter(deps.metrics),
};

class RbacFilter implements HttpFilter {
  readonly #metrics: SeriesTable;

  constructor(metrics: SeriesTable) {
    this.#metrics = metrics;
  }

  onRequest(request: FilterRequest): LocalReply | undefined {
    return enforce(request.inbound.workload.authorization, request, request.view, this.#metrics);
  }

  onTunnel(request: FilterRequest): LocalReply | undefined {
    return this.onRequest(request);
  }
}

/** Returns the 403 if the policies deny `view`, and records the denial. */
export function enforce(
  authorization: Authorization,
  request: FilterRequest,
  view: RequestView,
  metrics: SeriesTable,
): LocalReply | undefined {
  const { caller } = request;
  const { reached, serverName } = request.inbound;
  const verdict = authorizeRequest(authorization, caller, reached, view, serverName);
  return verdict.allowed ? undefined : deny(verdict, request, view, metrics);
}

export function deny(
  { policy, reason }: { readonly policy: string; readonly reason: string },
  request: FilterRequest,
  view: RequestView,
  metrics: SeriesTable,
): LocalReply {
  const { workload, reached } = request.inbound;
  const labels = { workload: `${workload.namespace}/${workload.name}`, port: `${reached.port}` };
  metrics.counter("ironmesh_requests_denied_total", labels).add();
  const why = { cause: "authorization", by: policy } as const;
  const decision = request.recordDenial(why, view);
  const details = `rbac_access_denied_matched_policy[${policy}]`;
  const reply = isPublic(request) ? localReply(FAILURES.denied) : deniedBy(policy, reason);
  return withDecision({ ...reply, details }, decision, why);
}

const deniedBy = (policy: string, reason: string): LocalReply => ({
  ...localReply(FAILURES.denied, [["x-ironmesh-policy", policy]]),
  body: `${FAILURES.denied.body} (${policy}: ${reason})\n`,
});
