// Plans a tap for one config version: the hosts to query, the filter for each, and the
// namespaces whose tap role it requires. Pure.

import { accountOf } from "#agent/api/schema/spiffe.ts";
import { suggest } from "#agent/api/schema/suggest.ts";
import { GROUP_PREFIX, isUserPrincipal } from "#agent/api/security/user-principals.ts";
import type { ExplainError } from "#agent/api/session/explain.ts";
import type { CatalogEndpoint } from "#agent/api/session/session.ts";
import type { Tap, TapFilter, TapRequest, TapSide } from "#agent/api/session/taps.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { taskWorkloadOf } from "#agent/contracts/hosts/task-mark.ts";
import { trustDomainOf } from "#agent/policy/authz/identity-parts.ts";
import {
  type Directory,
  findCaller,
  findTarget,
  type KnownWorkload,
} from "#agent/policy/explain/directory.ts";
import type { MeshIndex } from "#registry/model/mesh-index.ts";

export interface TapPlan {
  /** The target's full name. */
  readonly target: string;
  readonly side: TapSide;
  /** `*`: all. */
  readonly namespaces: readonly string[];
  /** By host. */
  readonly hosts: ReadonlyMap<string, Pick<Tap, "filter" | "workloads" | "direction">>;
  /** Probable mistakes in the filters. It searches all identities, which is too slow for each poll. */
  warnings(): string[];
}

export function planTap(
  request: TapRequest,
  directory: Directory,
  facts: MeshIndex,
): Result<TapPlan, ExplainError> {
  const found = findTarget(directory, request.target);
  if (!found.ok) return err(withAdvice(found.error, "name a service or a workload"));
  const conditions = conditionsOf(request, directory);
  if (!conditions.ok) return conditions;
  const { service, workloads } = found.value;
  const known = ({ namespace, name }: KnownWorkload) => facts.workload(namespace, name);
  const nameOf = (one: KnownWorkload): string =>
    `${one.namespace}/${taskWorkloadOf(one.name, known(one)?.labels ?? {}) ?? one.name}`;
  const serves = service !== undefined || workloads.some((one) => known(one)?.services.length);
  const side =
    request.side ?? (workloads.length === 0 ? "callers" : serves ? "inbound" : "outbound");
  const namespaces = [...new Set(workloads.map(({ namespace }) => namespace))];
  const warnings = () => warningsOf(request, directory);
  const plan = { target: service?.host ?? request.target, side, namespaces, warnings };
  if (side === "callers") {
    if (service === undefined) return err(NEEDS_SERVICE);
    const filter = { ...conditions.value, service: { hosts: [service.host], ports: [] } };
    const hostTap = { filter, workloads: [], direction: "outbound" } as const;
    // The service's own role suffices only if its workloads would receive these requests anyway. A
    // ServiceEntry must not expose other namespaces' requests.
    const isOwn =
      workloads.length > 0 && facts.endpointsOf(service.host).every((one) => one.hasAgent);
    const hosts = new Map(directory.hosts.map(({ name }) => [name, hostTap]));
    return ok({ ...plan, namespaces: isOwn ? namespaces : ["*"], hosts });
  }
  if (workloads.length === 0) return err(NO_AGENT);
  const placements = workloads.flatMap((one) =>
    [...(known(one)?.hosts ?? [])].map((host) => ({ host, name: nameOf(one) })),
  );
  const endpoints = Map.groupBy(facts.endpointsOf(plan.target), ({ host }) => host);
  const hosts = [...Map.groupBy(placements, ({ host }) => host)].map(([host, some]) => {
    const names = [...new Set(some.map(({ name }) => name))];
    const filter = {
      ...conditions.value,
      ...(side === "inbound" &&
        service && { service: serviceCondition(service.host, endpoints.get(host) ?? []) }),
    };
    return [host, { filter, workloads: names, direction: side }] as const;
  });
  return ok({ ...plan, hosts: new Map(hosts) });
}

/**
 * Also matches by port. An agent records a plaintext request under the port's first service, and
 * one to a discovered service under the Workload's.
 */
function serviceCondition(service: string, endpoints: readonly CatalogEndpoint[]) {
  const ports = new Set(endpoints.flatMap((one) => one.ports.map(({ targetPort }) => targetPort)));
  return { hosts: [service, "unknown"], ports: [...ports] };
}

function conditionsOf(request: TapRequest, directory: Directory): Result<TapFilter, ExplainError> {
  const { statuses, isFailed, minDurationMs, from, method, pathPrefix } = request;
  const caller = from === undefined ? undefined : findCaller(directory, from);
  if (caller?.ok === false) return caller;
  const identity = caller && (caller.value.identity ?? "");
  return ok({ statuses, isFailed, minDurationMs, identity, method, pathPrefix });
}

/**
 * An unknown identity is only a warning: its workload may appear later, or be gone but still have
 * log lines.
 */
function warningsOf({ from }: TapRequest, directory: Directory): string[] {
  const caller = from === undefined ? undefined : findCaller(directory, from);
  const identity = caller?.ok ? caller.value.identity : undefined;
  const known = [...directory.workloads, ...directory.hosts].map((one) => one.identity);
  if (identity?.startsWith(GROUP_PREFIX)) return ["--from: calls record no groups: name a user"];
  if (identity === undefined || known.includes(identity) || isUserPrincipal(identity)) return [];
  if (directory.partners?.some(({ name }) => name === trustDomainOf(identity))) return [];
  // Without the trust domain, so that the policies' alias `cluster.local` finds the real identity.
  const byAccount = new Map(known.map((one) => [accountOf(one) ?? one, one]));
  const account = accountOf(identity) ?? identity;
  const near =
    byAccount.get(account) ?? byAccount.get(suggest(account, [...byAccount.keys()]) ?? "");
  const hint = near === undefined ? "" : `; did you mean ${near}?`;
  return [`--from: no workload or host has the identity ${identity}${hint}`];
}

const withAdvice = (refusal: ExplainError, advice: string): ExplainError =>
  refusal.code === "unknown_name"
    ? { ...refusal, hint: `${advice}; \`meshctl get workloads\` shows them` }
    : refusal;

const NEEDS_SERVICE: ExplainError = {
  code: "invalid_question",
  message: "--callers needs a service, but this name is a workload",
  hint: "name one of its services",
};
const NO_AGENT: ExplainError = {
  code: "invalid_question",
  message: "no workload with an agent runs this service",
  hint: "use --callers, which taps the agents of its clients",
};
