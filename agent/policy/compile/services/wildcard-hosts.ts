// A ServiceEntry for `*.example` also stands for `a.example`. Where a VirtualService or DestinationRule names that one, it becomes a service of its
// own, with the wildcard's ports and endpoints: so the rule holds for this name, and for no other.
import { HostResolver, wildcardMatches, wireName } from "../../match/hosts.ts";
import type { Sources } from "../inputs/sources.ts";
import type { PortSource, ServiceSource } from "./services.ts";

/** The services, then those for names below their wildcards. */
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

/** Clients say there whom they mean: by the Host, or by the server name of TLS. */
const carriesHostName = ({ protocol, isTls }: PortSource): boolean =>
  isTls === true || protocol === "http" || protocol === "auto";

const serviceBelow = (above: ServiceSource, host: string, within: number): ServiceSource => ({
  ...above,
  ...{ host, name: host, within },
  // What is dialled by an address is the wildcard's until the client says a name.
  ...{ addresses: [], blocks: [] },
  ports: above.ports.filter(carriesHostName),
  endpoints: above.endpoints.map((endpoint) => ({
    ...endpoint,
    address: endpoint.address === above.host ? host : endpoint.address,
    // Agents of the mesh know the wildcard alone.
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
