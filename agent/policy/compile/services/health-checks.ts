// Compiles HealthChecks: the addresses that a prober dials, and the check of each endpoint.

import { isUnixSocket } from "#agent/api/schema/policy-values.ts";
import { isOpaquePort } from "#agent/api/schema/port-protocol.ts";
import { SYSTEM_NAMESPACE } from "#agent/api/schema/spiffe.ts";
import { isLoopback } from "#agent/base/net/ip-text.ts";
import type { ProblemList } from "#agent/policy/compile/inputs/rule.ts";
import type { Sources } from "#agent/policy/compile/inputs/sources.ts";
import {
  CHECKED_ADDRESSES_MAX,
  type HealthCheck,
  type ProbeRoute,
  type ProbeTarget,
  probeIdOf,
} from "#agent/policy/health-checks.ts";
import { canonicalAddress } from "#agent/policy/match/address-block.ts";
import { isExportedTo } from "#agent/policy/match/exported.ts";
import type { HostResolver } from "#agent/policy/match/hosts.ts";
import type { Clients } from "./clients.ts";
import type { DestinationRules } from "./destination-rules.ts";
import { checkOf } from "./endpoint-checks.ts";
import { serviceNamedBy } from "./mesh-name-endpoints.ts";
import type { Networks } from "./networks.ts";
import { probeRouteOf } from "./probe-routes.ts";
import {
  canonicalHost,
  type EndpointSource,
  entryEndpoints,
  type ServiceSource,
} from "./services.ts";

interface HealthCheckDeps {
  readonly sources: Sources;
  readonly services: readonly ServiceSource[];
  readonly hosts: HostResolver;
  readonly networks: Networks;
  readonly rules: DestinationRules;
  readonly clients: Clients;
  readonly problems: ProblemList;
}

/** The targets do not depend on this host's clients, because it probes for all hosts. */
export function compileHealthChecks(deps: HealthCheckDeps): HealthCheck[] {
  const { sources, problems } = deps;
  return sources.HealthCheck.flatMap((check) => {
    const { name, namespace, title, spec } = check;
    const warn = (reason: string): [] => {
      problems.warn(title, "spec.serviceEntry", reason);
      return [];
    };
    const entry = sources.ServiceEntry.find(
      (one) => one.namespace === namespace && one.name === spec.serviceEntry,
    );
    if (entry === undefined)
      return warn(`is not a ServiceEntry in namespace ${namespace}, so nothing is checked`);
    const used = checkOf(entry, sources);
    if (used !== check) return warn(`already has ${used?.title}, so this one is not used`);
    if (spec.closeConnectionsWhenUnready && !entry.spec.ports.some(isOpaquePort)) {
      const reason =
        "applies only to opaque connections: write `protocol: TCP` in a port of the ServiceEntry";
      problems.warn(title, "spec.closeConnectionsWhenUnready", reason);
    }
    const known = { ...deps, catalog: { services: [], endpoints: new Map() }, listed: [] };
    const routeTo = ({ ports, labels, healthCheck }: EndpointSource, host: string): ProbeRoute => {
      const at = ports.find((one) => one.targetPort === healthCheck?.port && !one.isUdp);
      if (at === undefined) return {};
      const service = { host, namespace, port: at.port, names: entry.spec.subjectAltNames };
      return probeRouteOf(service, labels, deps.rules);
    };
    const endpoints = entry.spec.hosts.map(canonicalHost).flatMap((host) =>
      entryEndpoints(entry, host, known)
        .filter((one) => isProbeable(one, host, deps))
        .map((one) => ({ ...one, route: routeTo(one, host) })),
    );
    if (endpoints.length === 0)
      warn(
        "has no endpoint to check: that needs resolution STATIC or DNS, and the address of another machine without an agent",
      );
    const targets = targetsOf(endpoints.filter((one) => !deps.networks.routeTo(one)));
    if (targets.length > CHECKED_ADDRESSES_MAX)
      warn(`has more than ${CHECKED_ADDRESSES_MAX} endpoints: the others are not checked`);
    const isVisible =
      targets.length > 0 &&
      [SYSTEM_NAMESPACE, ...deps.clients.namespaces].some((client) =>
        isExportedTo(client, namespace, entry.spec.exportTo),
      );
    const { probe, hosts: probers = [] } = spec;
    return { name: `${namespace}/${name}`, probe, probers, targets, isVisible };
  });
}

/** A unix socket or a loopback address is a different endpoint on each host. */
function isProbeable(endpoint: EndpointSource, host: string, deps: HealthCheckDeps): boolean {
  const { address, lookup } = endpoint;
  if (lookup === undefined) return !isUnixSocket(address) && !isLoopback(address);
  if (address.startsWith("*") || address.endsWith(".mesh")) return false;
  return serviceNamedBy(endpoint, host, deps) === undefined;
}

function targetsOf(endpoints: readonly (EndpointSource & { route: ProbeRoute })[]): ProbeTarget[] {
  const targets = new Map<string, ProbeTarget>();
  for (const { address: written, lookup, healthCheck, route } of endpoints) {
    const address = canonicalAddress(written) ?? written;
    const port = healthCheck?.port ?? 0;
    const id = probeIdOf(address, port);
    targets.set(id, { address, isName: lookup !== undefined, port, ...route, ...targets.get(id) });
  }
  return [...targets.values()];
}
