// Compiles a workload's RateLimits: those in its namespace or the root namespace that select it, by
// name. All of them apply and none overrides another, because each author relies on their limit.

import type { LimitSpec, RateLimitSpec } from "#agent/api/ironmesh/rate-limit.ts";
import { failsOpen, timeoutOf } from "#agent/api/ironmesh/rate-limit-defaults.ts";
import { durationMs, parsePeriod } from "#agent/api/schema/duration.ts";
import { matchesOperations } from "#agent/policy/authz/authorize.ts";
import type { Rule } from "#agent/policy/compile/inputs/rule.ts";
import { COMPARISON_WORK } from "#agent/policy/compile/inputs/work-meter.ts";
import { sourceFor } from "#agent/policy/compile/services/services.ts";
import type { RateLimit } from "#agent/policy/local-workload.ts";
import { namesPortsOnly } from "#agent/policy/lookup/rate-limits.ts";
import { coversHost } from "#agent/policy/match/hosts.ts";
import { type Labels, labelsMatch } from "#agent/policy/match/labels.ts";
import { compileCondition } from "./authorization.ts";
import type { FilterInputs } from "./filter-inputs.ts";
import { oidcScopeOf } from "./oidc.ts";
import { policyScopeOf } from "./policy-targets.ts";
import { compileSelection } from "./selected-policies.ts";

declare module "../../local-workload.ts" {
  interface FilterConfigs {
    /** A request passes only if every limit that applies to it has capacity left. */
    readonly rateLimits?: readonly RateLimit[] | undefined;
  }
}

export function compileRateLimits(inputs: FilterInputs): RateLimit[] | undefined {
  const { workload, sources, mesh, problems } = inputs;
  const policies = sources.RateLimit.filter((one) =>
    selectsWorkload(one, workload, mesh.rootNamespace),
  );
  const limits = policies.flatMap((policy) => {
    return (policy.spec.limits ?? []).map((spec, i) => {
      const limit = compileLimit(policy, spec, inputs);
      const gaps = spec.outbound === undefined ? inboundGaps : outboundGaps;
      for (const [field, reason] of gaps(limit, inputs))
        problems.warn(policy.title, `spec.limits[${i}].${field}`, reason);
      return limit;
    });
  });
  return limits.length === 0 ? undefined : limits;
}

export const selectsWorkload = (
  { namespace, spec }: Pick<Rule<RateLimitSpec>, "namespace" | "spec">,
  workload: { readonly namespace: string; readonly labels: Labels },
  rootNamespace: string,
): boolean =>
  (namespace === workload.namespace || namespace === rootNamespace) &&
  labelsMatch(spec.selector?.matchLabels ?? {}, workload.labels);

/** `claim` is a name, or `[A][B]`. */
export const claimPathOf = (claim: string): string[] => claim.replace(/^\[|\]$/g, "").split("][");

/** A limit's full name and its numbers, with the defaults applied. */
export function compileRate(
  policy: { readonly namespace: string; readonly name: string },
  { name, requests, per = "1s", burst = requests }: LimitSpec,
): Pick<RateLimit, "name" | "requests" | "perMs" | "burst"> {
  const period = parsePeriod(per);
  const perMs = period.ok ? period.value : 1_000;
  return { name: `${policy.namespace}/${policy.name}:${name}`, requests, perMs, burst };
}

function compileLimit(
  policy: Rule<RateLimitSpec>,
  limit: LimitSpec,
  inputs: FilterInputs,
): RateLimit {
  const { workload, slots, problems, hosts } = inputs;
  const { name, requests, perMs, burst } = compileRate(policy, limit);
  const { by = {}, outbound, scope } = limit;
  // A bucket's level is stored in units of its own rate, so a changed rate needs a fresh bucket.
  const key = `limit|${name}|${workload.namespace}/${workload.name}|${requests}/${perMs}/${burst}`;
  const slot = scope === "MESH" ? 0 : slots.take(key);
  if (slot === undefined)
    problems.error(
      policy.title,
      "",
      "cannot be applied: this agent has no shared counters left; remove limits",
    );
  return {
    name,
    to: compileSelection(limit.to, inputs),
    ...(limit.when && {
      when: limit.when.map((condition) =>
        compileCondition(condition, {
          namespace: policy.namespace,
          trustDomain: inputs.mesh.trustDomain,
        }),
      ),
    }),
    ...(limit.denialHeaders && {
      denialHeaders: limit.denialHeaders.map(
        (header) => [header.name.toLowerCase(), header.value] as const,
      ),
    }),
    byIdentity: by.identity === true,
    ...(by.address && { byAddress: true }),
    ...(by.claim !== undefined && { byClaim: claimPathOf(by.claim) }),
    byHeader: by.header?.toLowerCase(),
    requests,
    perMs,
    burst,
    slot: slot ?? 0,
    ...(outbound && {
      outboundHosts: outbound.hosts.map((host) => hosts.resolve(host, policy.namespace)),
    }),
    ...(limit.dryRun && { isDryRun: true }),
    ...(limit.responseHeaders && !limit.dryRun && { hasResponseHeaders: true }),
    ...(scope === "MESH" && {
      mesh: {
        timeoutMs: durationMs(timeoutOf(limit)),
        failsOpen: failsOpen(limit),
        costHeader: limit.cost?.responseHeader.toLowerCase(),
      },
    }),
  };
}

/** Traffic that a limit's author may expect it to count, but that it cannot count. */
type Gap = readonly [field: string, reason: string];

function* inboundGaps(limit: RateLimit, inputs: FilterInputs): Iterable<Gap> {
  const { workload, inboundPorts, sources, target, mesh } = inputs;
  const title = `${workload.namespace}/${workload.name}`;
  if (
    limit.byClaim &&
    !sources.OIDCAuthentication.some((policy) => oidcScopeOf(policy, target)) &&
    !sources.RequestAuthentication.some((one) => policyScopeOf(one, target, mesh.rootNamespace))
  )
    yield [
      "by.claim",
      `puts all requests to ${title} into one bucket: add a RequestAuthentication that verifies their tokens`,
    ];
  if (limit.mesh === undefined || (limit.to.length > 0 && !limit.to.some(namesPortsOnly))) return;
  for (const { protocol, appPort } of inboundPorts)
    if (protocol === "udp" && coversPort(limit, appPort))
      yield [
        "scope",
        `MESH does not count datagrams to UDP port ${appPort} of ${title}: add a limit with \`scope: HOST\``,
      ];
}

function* outboundGaps(
  limit: RateLimit,
  { workload, hosts, services, problems }: FilterInputs,
): Iterable<Gap> {
  if ("agent" in workload.spec.process)
    yield [
      "outbound",
      `does not count the requests that the gateway ${workload.namespace}/${workload.name} forwards: limit them with \`to\` instead`,
    ];
  const isUsedWildcard = (host: string): boolean => {
    if (!host.startsWith("*") || hosts.find(host, workload.namespace) !== undefined) return false;
    problems.work?.spend(services.length * COMPARISON_WORK);
    return services.some((service) => coversHost(host, service.host));
  };
  for (const host of limit.outboundHosts?.filter((name) => !isUsedWildcard(name)) ?? []) {
    const service = services[hosts.find(host, workload.namespace) ?? -1];
    if (service === undefined) {
      yield [
        "outbound.hosts",
        `names ${host}, which is not a service, so its calls are not limited: declare it in a ServiceEntry`,
      ];
      continue;
    }
    for (const { port, protocol } of sourceFor(service, workload.namespace).ports)
      if (protocol !== "http" && coversPort(limit, port))
        yield [
          "outbound.hosts",
          `cannot limit TLS, TCP or UDP calls to ${host}:${port}: call a port declared as HTTP, and let a DestinationRule originate TLS`,
        ];
  }
}

const coversPort = ({ to }: RateLimit, port: number): boolean =>
  matchesOperations(
    to.map(({ ports, notPorts }) => ({ ...(ports && { ports }), ...(notPorts && { notPorts }) })),
    { identity: undefined, address: "" },
    { port, address: "" },
    undefined,
  );
