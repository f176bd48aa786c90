// Derives services for names below a wildcard ServiceEntry, such as `a.example` below `*.example`.
// If a VirtualService or DestinationRule names such a host, it becomes its own service with the
// wildcard's ports and endpoints. The rule then applies only to that name.

import type { Sources } from "#agent/policy/compile/inputs/sources.ts";
import { HostResolver, wildcardMatches, wireName } from "#agent/policy/match/hosts.ts";
import type { PortSource, ServiceSource } from "./services.ts";

/** Returns the services, followed by the derived ones. */
export function withNamesBelow(
  services: readonly ServiceSource[],
  { VirtualService, DestinationRule }: Pick<Sources, "VirtualService" | "DestinationRule">,
): readonly ServiceSource[] {
  const wildcards = services
    .flatMap((service, index) => (isWildcard(service) ? { service, index } : []))
    .sort((a, b) => b.service.host.length - a.service.host.length);
  if (wildcards.length === 0) return services;
  const hosts = new HostResolver(services);
  const written = [
    ...VirtualService.flatMap(({ namespace, spec }) => spec.hosts.map((host) => [host, namespace])),
    ...DestinationRule.map(({ namespace, spec }) => [spec.host, namespace]),
  ];
  const names = new Set<string>();
  for (const [host = "", namespace = ""] of written)
    if (hosts.find(host, namespace) === undefined) names.add(hosts.resolve(host, namespace));
  const below = [...names].flatMap((name) => {
    const above = wildcards.find(({ service }) => wildcardMatches(service.host, name));
    return above === undefined ? [] : serviceBelow(above.service, name, above.index);
  });
  return [...services, ...below];
}

const isWildcard = ({ host, ports }: ServiceSource): boolean =>
  host.startsWith("*") && ports.some(carriesHostName);

/** True if clients name the destination on this port, by Host header or SNI. */
const carriesHostName = ({ protocol, isTls }: PortSource): boolean =>
  isTls === true || protocol === "http" || protocol === "auto";

const serviceBelow = (above: ServiceSource, host: string, within: number): ServiceSource => ({
  ...above,
  host,
  name: host,
  within,
  // Traffic to an address belongs to the wildcard until the client sends a name.
  addresses: [],
  blocks: [],
  ports: above.ports.filter(carriesHostName),
  endpoints: above.endpoints.map((endpoint) => ({
    ...endpoint,
    address: endpoint.address === above.host ? host : endpoint.address,
    // The endpoints' agents serve only the wildcard service.
    calledAs: endpoint.calledAs ?? wireName(above),
  })),
  ...(above.others === undefined
    ? {}
    : {
        others: new Map(
          [...above.others].map(([viewer, one]) => [viewer, serviceBelow(one, host, within)]),
        ),
      }),
});
