// Resolves a ServiceEntry's endpoints that are names of other services. No DNS resolver knows such a
// name, so the endpoint stands for the endpoints of that service, with their mTLS identities.

import type { ProblemList } from "#agent/policy/compile/inputs/rule.ts";
import { HostResolver, isDiscoveredName, isMeshHost, wireName } from "#agent/policy/match/hosts.ts";
import { isPublicTopLevel } from "#agent/policy/match/public-top-level.ts";
import type { EndpointSource, ServiceSource } from "./services.ts";

export function withMeshNamesResolved(
  services: readonly ServiceSource[],
  problems: ProblemList,
): readonly ServiceSource[] {
  let hosts: HostResolver | undefined;
  const expand = (host: string, endpoint: EndpointSource): readonly EndpointSource[] => {
    const { address, lookup } = endpoint;
    if (lookup === undefined || isDiscoveredName(address)) return [endpoint];
    if (address === host && !address.endsWith(".mesh")) return [endpoint];
    hosts ??= new HostResolver(services);
    const named = serviceNamedBy(endpoint, host, { services, hosts });
    if (named === undefined && !address.endsWith(".mesh")) return [endpoint];
    problems.work?.spend(named?.endpoints.length ?? 0);
    const found = named && endpointsBehind(endpoint, named);
    const reason = `leaves out ${address}: no other mesh service has that name and one of the endpoint's ports`;
    if (found === undefined) problems.warn(host, "spec.endpoints", reason);
    return found ?? [];
  };
  const resolve = (service: ServiceSource): ServiceSource => {
    const { host, endpoints, others } = service;
    if (others === undefined && endpoints.every(({ lookup }) => lookup === undefined))
      return service;
    const variants = others && new Map([...others].map(([viewer, one]) => [viewer, resolve(one)]));
    const expanded = endpoints.flatMap((endpoint) => expand(host, endpoint));
    return { ...service, endpoints: expanded, ...(variants && { others: variants }) };
  };
  return services.map(resolve);
}

/** The other service that an endpoint of `host` stands for. */
export function serviceNamedBy(
  { address, namespace }: EndpointSource,
  host: string,
  {
    services,
    hosts,
  }: { readonly services: readonly ServiceSource[]; readonly hosts: HostResolver },
): ServiceSource | undefined {
  if (address === host) return undefined;
  const found = services[hosts.find(address, namespace) ?? hosts.find(address, "default") ?? -1];
  return found && found.host !== host && mayStandFor(found, address, namespace) ? found : undefined;
}

/**
 * A name that real DNS may know stays with DNS, unless it is a declared service, or the entry's own
 * namespace gives it fixed addresses. A source or another namespace could otherwise take the entry's
 * traffic by claiming that name.
 */
function mayStandFor(service: ServiceSource, name: string, namespace: string): boolean {
  if (service.isDiscovered === true && !name.includes(".")) return false;
  if (isMeshHost(service))
    return !isPublicTopLevel(service.namespace) || name !== `${service.name}.${service.namespace}`;
  const isStatic = service.vip4 !== undefined && service.endpoints.every((one) => !one.lookup);
  return isStatic && service.namespace === namespace;
}

/** Undefined if the service has none of the ports that `alias` dials. */
function endpointsBehind(
  alias: EndpointSource,
  service: ServiceSource,
): EndpointSource[] | undefined {
  const dials = (wanted: EndpointSource["ports"][number], port: number, isUdp: boolean): boolean =>
    wanted.targetPort === port && (wanted.isUdp === true) === isUdp;
  const hasPort = service.ports.some(({ port, protocol }) =>
    alias.ports.some((wanted) => dials(wanted, port, protocol === "udp")),
  );
  if (!hasPort) return undefined;
  return service.endpoints.map((endpoint) => ({
    ...endpoint,
    labels: { ...endpoint.labels, ...alias.labels },
    weight: endpoint.weight * alias.weight,
    // The endpoint's agent serves only the named service.
    calledAs: endpoint.calledAs ?? wireName(service),
    ports: alias.ports.flatMap((wanted) => {
      const at = endpoint.ports.find(({ port, isUdp }) => dials(wanted, port, isUdp === true));
      return at === undefined ? [] : { ...wanted, targetPort: at.targetPort };
    }),
  }));
}
