// Counts and logs what policies say that decide nothing: those of action AUDIT, and those in dry run. A person asked for each of these
// lines, so they are written in every mode of the access log.
import type { Clock } from "../../base/clock.ts";
import type { AccessRecord } from "../../base/format/logged-call.ts";
import type { Authorization } from "../../policy/authorization-rules.ts";
import type { AuthzInput } from "../../policy/authz/attributes.ts";
import {
  auditsOf,
  dryRunVerdict,
  hasAuditOrDryRun,
  isAllowed,
} from "../../policy/authz/authorize.ts";
import type { LocalWorkload } from "../../policy/local-workload.ts";
import type { RequestView } from "../../policy/request-view.ts";
import type { SeriesTable } from "../metrics/series.ts";
import type { AccessLog } from "./access-log.ts";

/** Of the names of several policies. */
const POLICY_CHARS_MAX = 256;

interface PolicyLogDeps {
  readonly metrics: SeriesTable;
  readonly accessLog: AccessLog;
  readonly clock: Clock;
}

const texts = new WeakMap<Authorization, string>();

/** The policies that decide nothing, to be compared; "": there are none. */
export function auditPoliciesKey(authorization: Authorization): string {
  if (!hasAuditOrDryRun(authorization)) return "";
  const { audit, dryRun } = authorization;
  const text = texts.get(authorization) ?? JSON.stringify([audit, dryRun]);
  texts.set(authorization, text);
  return text;
}

export class PolicyLog {
  readonly #deps: PolicyLogDeps;
  /** What was told of each tunnel. */
  readonly #lastPolicies = new WeakMap<RequestView, string>();

  constructor(deps: PolicyLogDeps) {
    this.#deps = deps;
  }

  /** Of a request that became a tunnel: told anew when those policies have changed. */
  recordTunnel(
    workload: LocalWorkload,
    query: AuthzInput & { readonly request: RequestView },
  ): void {
    const [before, now] = [
      this.#lastPolicies.get(query.request),
      auditPoliciesKey(workload.authorization),
    ];
    this.#lastPolicies.set(query.request, now);
    if (before !== undefined && before !== now) this.record(workload, query);
  }

  /** Only for workloads that have such policies. An open connection is asked about again whenever these change. */
  record({ name, namespace, authorization }: LocalWorkload, query: AuthzInput): void {
    const { metrics } = this.#deps;
    const workload = `${namespace}/${name}`;
    for (const policy of auditsOf(authorization, query)) {
      metrics.counter("ironmesh_audited_total", { workload, policy }).add();
      const allowed = String(isAllowed(authorization, query));
      this.#write({ audited_by: policy, allowed }, workload, query);
    }
    const verdict = dryRunVerdict(authorization, query);
    if (verdict === undefined) return;
    const policy = (verdict.policy ?? "").slice(0, POLICY_CHARS_MAX);
    const would = verdict.allowed ? "allow" : "deny";
    metrics.counter("ironmesh_dry_run_total", { workload, policy, would }).add();
    this.#write({ dry_run_would: would, policy }, workload, query);
  }

  /** In the words of the access log, so that both can be searched alike. */
  #write(
    fields: AccessRecord,
    workload: string,
    { caller, destination, request, serverName }: AuthzInput,
  ): void {
    const { accessLog, clock } = this.#deps;
    accessLog.add({
      start_time: new Date(clock.wallMs()).toISOString(),
      ...fields,
      workload,
      port: destination.port,
      method: request?.method,
      path: request?.path,
      authority: request?.authority,
      request_id: request?.header("x-request-id"),
      downstream_remote_address: caller.address,
      downstream_peer_identity: caller.identity,
      requested_server_name: serverName,
    });
  }
}
