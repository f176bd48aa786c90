// Compiles Istio's AUTO_PASSTHROUGH: a gateway forwards mTLS from users, and from agents in other
// networks, to hosts in its own, without decrypting. Hosts without a network count as one. It
// forwards the traffic with partners in the same way, in both directions.
// Every permitted SNI is listed here and routes to the one host
// that it names. Nothing else is ever dialled.
import { networkOf } from "#agent/api/networks.ts";
import { carriesPartner } from "#agent/api/security/federation.ts";
import { NO_HEADERS } from "#agent/policy/default-route.ts";
import type { GatewayTlsServer } from "#agent/policy/gateway-ports.ts";
import { isExposed } from "#agent/policy/networks.ts";
import type { TcpRoute } from "#agent/policy/routing.ts";
import type { Clusters } from "./clusters.ts";
import { nameAtGateway } from "./networks.ts";
import { isExportedBy, labelFor, type TrustDomain } from "./partners.ts";
import type { EndpointSource, ServiceSource } from "./services.ts";

export interface AutoPassthroughDeps {
  readonly services: readonly ServiceSource[];
  readonly clusters: Clusters;
  /** The gateway's network. */
  readonly network: string | undefined;
  readonly trustDomains: readonly TrustDomain[];
}

export class AutoPassthrough {
  readonly #deps: AutoPassthroughDeps;

  constructor(deps: AutoPassthroughDeps) {
    this.#deps = deps;
  }

  /** `hosts` are the exposed services and partners, as the Gateway's server lists them. */
  serverFor(hosts: readonly string[]): GatewayTlsServer {
    const hops = [...this.#nextHops(hosts)];
    const routes = hops.map(
      ([cluster, { name, serverNames }]): TcpRoute => ({
        name,
        matches: [{ serverNames: [...serverNames] }],
        destinations: [{ cluster, weight: 100, headers: NO_HEADERS }],
      }),
    );
    const serverNames = hops.flatMap(([, hop]) => [...hop.serverNames]);
    return { serverNames, serves: { is: "tcp", routes } };
  }

  /** By cluster. */
  #nextHops(hosts: readonly string[]): ReadonlyMap<number, NextHop> {
    const { services, clusters, trustDomains } = this.#deps;
    const carried = trustDomains.filter(({ name }) => carriesPartner(hosts, name));
    const hops = new Map<number, NextHop>();
    for (const service of services) {
      const isOpen = isExposed(hosts, service);
      const exporters = carried.filter((domain) => isExportedBy(domain, service.host));
      for (const endpoint of service.endpoints) {
        const { host, address, partner } = endpoint;
        const names = this.#namesOf(service, endpoint, { isOpen, carried, exporters });
        if (names.length === 0) continue;
        const cluster = partner ? clusters.findPartner(partner) : clusters.findHost(host, address);
        const hop = hops.getOrInsert(cluster, {
          name: partner?.name ?? host,
          serverNames: new Set(),
        });
        for (const name of names) hop.serverNames.add(name);
      }
    }
    return hops;
  }

  /** The server names under which the gateway forwards connections to this endpoint. */
  #namesOf(service: ServiceSource, endpoint: EndpointSource, by: Exposure): string[] {
    const { host, hasAgent, labels, partner } = endpoint;
    const ports = endpoint.ports.flatMap(({ targetPort, isUdp }) => (isUdp ? [] : targetPort));
    if (by.carried.some(({ name }) => name === partner?.name))
      return ports.flatMap((port) => partner?.serverNameAt(port) ?? []);
    if (!hasAgent || networkOf(labels) !== this.#deps.network) return [];
    const ofPartners = by.exporters.flatMap((domain) => labelFor(domain, host) ?? []);
    return [...(by.isOpen ? [undefined] : []), ...ofPartners].flatMap((label) =>
      ports.map((port) => nameAtGateway(service, endpoint, port, label)),
    );
  }
}

interface Exposure {
  /** The service is exposed to users and other networks. */
  readonly isOpen: boolean;
  /** The partners whose traffic the gateway carries, and those of them that export the service. */
  readonly carried: readonly TrustDomain[];
  readonly exporters: readonly TrustDomain[];
}

interface NextHop {
  readonly name: string;
  readonly serverNames: Set<string>;
}
