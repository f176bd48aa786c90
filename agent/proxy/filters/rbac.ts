// RBAC filter: enforces a workload's DENY and ALLOW AuthorizationPolicies. A denial is a 403.
import type { SeriesTable } from "../../observe/metrics/series.ts";
import { authorizeRequest, isOpen } from "../../policy/authz/authorize.ts";
import type { FilterRequest, HttpFilter } from "../context/http-filter.ts";
import { type LocalReply, localReply } from "../http/request/traffic-plan.ts";
import { FAILURES } from "../upstream/failure.ts";
import type { FilterFactory } from "./factory.ts";

export const rbac: FilterFactory = {
  create: ({ authorization }, _port, { deps }) =>
    isOpen(authorization) ? undefined : new RbacFilter(deps.metrics),
};

class RbacFilter implements HttpFilter {
  readonly #metrics: SeriesTable;

  constructor(metrics: SeriesTable) {
    this.#metrics = metrics;
  }

  onRequest(request: FilterRequest): LocalReply | undefined {
    const { caller, view } = request;
    const { workload, reached, serverName } = request.inbound;
    const verdict = authorizeRequest(workload.authorization, caller, reached, view, serverName);
    if (verdict.allowed) return undefined;
    const { policy, reason } = verdict;
    const labels = { workload: `${workload.namespace}/${workload.name}`, port: `${reached.port}` };
    this.#metrics.counter("ironmesh_requests_denied_total", labels).add();
    return request.deny(deniedBy(policy, reason), { cause: "authorization", by: policy });
  }

  onTunnel(request: FilterRequest): LocalReply | undefined {
    return this.onRequest(request);
  }
}

function deniedBy(policy: string, reason: string): LocalReply {
  return {
    ...localReply(FAILURES.denied, [["x-ironmesh-policy", policy]]),
    details: `rbac_access_denied_matched_policy[${policy}]`,
    body: `${FAILURES.denied.body} (${policy}: ${reason})\n`,
  };
}
