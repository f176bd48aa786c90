// Counts and logs matches of AUDIT and dry-run policies, which never deny. An operator configured
// these policies for their output, so the lines are written in every access log mode.

import type { Clock } from "#agent/base/clock.ts";
import type { AccessRecord } from "#agent/contracts/logs/logged-call.ts";
import type { SeriesTable } from "#agent/observe/metrics/series.ts";
import type { Authorization } from "#agent/policy/authorization-rules.ts";
import { hasAuditOrDryRun } from "#agent/policy/authorization-rules.ts";
import type { AuthzInput } from "#agent/policy/authz/attributes.ts";
import { auditsOf, dryRunVerdict, isAllowed } from "#agent/policy/authz/authorize.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import type { RequestView } from "#agent/policy/request-view.ts";
import type { AccessLog } from "./access-log.ts";
import { callRecord } from "./call-record.ts";

/** Length limit for the joined names of several policies. */
const POLICY_CHARS_MAX = 256;

interface PolicyLogDeps {
  readonly metrics: SeriesTable;
  readonly accessLog: AccessLog;
  readonly clock: Clock;
}

const texts = new WeakMap<Authorization, string>();

/** Serializes the AUDIT and dry-run policies for comparison. Returns "" if there are none. */
export function auditPoliciesKey(authorization: Authorization): string {
  if (!hasAuditOrDryRun(authorization)) return "";
  const { audit, dryRun } = authorization;
  return texts.getOrInsertComputed(authorization, () => JSON.stringify([audit, dryRun]));
}

export class PolicyLog {
  readonly #deps: PolicyLogDeps;
  /** The serialized policies at each tunnel's last check. */
  readonly #lastPolicies = new WeakMap<RequestView, string>();

  constructor(deps: PolicyLogDeps) {
    this.#deps = deps;
  }

  /**
   * For a request that became a tunnel: logs it again if the AUDIT or dry-run policies have
   * changed.
   */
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

  /**
   * Call only for workloads that have such policies. Open connections are evaluated again whenever
   * these change.
   */
  record(called: LocalWorkload, query: AuthzInput): void {
    const { metrics } = this.#deps;
    const { name, namespace, authorization } = called;
    const workload = `${namespace}/${name}`;
    this.recordAudits(called, query);
    const verdict = dryRunVerdict(authorization, query);
    if (verdict === undefined) return;
    const policy = (verdict.policy ?? "").slice(0, POLICY_CHARS_MAX);
    const would = verdict.allowed ? "allow" : "deny";
    metrics.counter("ironmesh_dry_run_total", { workload, policy, result: would }).add();
    this.#write({ dry_run_result: would, policy }, workload, query);
  }

  /** `isStopped`: the call has ended before the authorization policies. */
  recordAudits(
    { name, namespace, authorization }: LocalWorkload,
    query: AuthzInput,
    isStopped = false,
  ): void {
    const { metrics, accessLog, clock } = this.#deps;
    const workload = `${namespace}/${name}`;
    const policies = auditsOf(authorization, query);
    for (const policy of policies)
      metrics.counter("ironmesh_audited_total", { workload, policy }).add();
    if (policies.length === 0) return;
    const allowed = !isStopped && isAllowed(authorization, query);
    const { owner, line } = callRecord(
      { namespace, workload, policies, allowed },
      query,
      clock.wallMs(),
    );
    accessLog.addAudit(owner, line);
  }

  /** Uses the access log's field names, so that one search covers both. */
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
