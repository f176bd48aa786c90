// Compiles Istio's AUTO_PASSTHROUGH: a gateway forwards mTLS from users, and from agents in other
// networks, to hosts in its own, without decrypting. Hosts without a network count as one.
// Every permitted SNI is listed here and routes to the one host
// that it names. Nothing else is ever dialled.
import { networkOf } from "#agent/api/networks.ts";
import { NO_HEADERS } from "#agent/policy/default-route.ts";
import type { GatewayTlsServer } from "#agent/policy/gateway-ports.ts";
import { isExposed } from "#agent/policy/networks.ts";
import type { TcpRoute } from "#agent/policy/routing.ts";
import type { Clusters } from "./clusters.ts";
import { nameAtGateway } from "./networks.ts";
import type { EndpointSource, ServiceSource } from "./services.ts";

export interface AutoPassthroughDeps {
  readonly services: readonly ServiceSource[];
  readonly clusters: Clusters;
  /** The gateway's network. */
  readonly network: string | undefined;
}

export class AutoPassthrough {
  readonly #deps: AutoPassthroughDeps;

  constructor(deps: AutoPassthroughDeps) {
    this.#deps = deps;
  }

  /** `hosts` are the exposed services, as the Gateway's server lists them. */
  serverFor(hosts: readonly string[]): GatewayTlsServer {
    const byHost = this.#namesByHost(hosts);
    const routes = [...byHost].map(([host, { address, names }]): TcpRoute => {
      const cluster = this.#deps.clusters.findHost(host, address);
      return {
        name: host,
        matches: [{ serverNames: [...names] }],
        destinations: [{ cluster, weight: 100, headers: NO_HEADERS }],
      };
    });
    const serverNames = [...byHost.values()].flatMap(({ names }) => [...names]);
    return { serverNames, serves: { is: "tcp", routes } };
  }

  #namesByHost(hosts: readonly string[]): ReadonlyMap<string, PassthroughHost> {
    const found = new Map<string, PassthroughHost>();
    const exposed = this.#deps.services.filter((service) => isExposed(hosts, service));
    for (const service of exposed)
      for (const endpoint of service.endpoints.filter((one) => this.#isInOwnNetwork(one))) {
        const { host, address, ports } = endpoint;
        const there = found.getOrInsertComputed(host, () => ({ address, names: new Set() }));
        for (const { targetPort, isUdp } of ports)
          if (isUdp !== true) there.names.add(nameAtGateway(service, endpoint, targetPort));
      }
    return found;
  }

  #isInOwnNetwork({ hasAgent, labels }: EndpointSource): boolean {
    return hasAgent && networkOf(labels) === this.#deps.network;
  }
}

interface PassthroughHost {
  readonly address: string;
  /** The server names under which its agent is reached. */
  readonly names: Set<string>;
}
