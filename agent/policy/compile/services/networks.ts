// Hosts of other networks as this host calls them, and those of its own as its gateway passes calls on to them.

import { networkOf } from "../../../api/networks.ts";
import { hostLabel, type MeshTargetName, writeServerName } from "../../../api/session/mesh-wire.ts";
import type { NetworkGateway } from "../../../api/session/session.ts";
import type { GatewayAddress } from "../../../base/net/net.ts";
import { wireName } from "../../match/hosts.ts";
import { isExposed, needsGateway } from "../../networks.ts";
import type { EndpointSource, ServiceSource } from "./services.ts";

export interface CrossNetworkRoute {
  readonly network: string;
  /** Gateways that pass calls of the service on. */
  gatewaysFor(service: ServiceSource): readonly GatewayAddress[];
}

export class Networks {
  /** This host's; undefined: it reaches every other. */
  readonly own: string | undefined;
  readonly #gateways: readonly NetworkGateway[];

  constructor(own: string | undefined, gateways: readonly NetworkGateway[] = []) {
    this.own = own;
    this.#gateways = gateways;
  }

  /** Undefined: directly. */
  routeTo({ labels }: EndpointSource): CrossNetworkRoute | undefined {
    const network = networkOf(labels);
    if (network === undefined || !needsGateway(this.own, network, this.#gateways)) return undefined;
    return {
      network,
      gatewaysFor: (service) =>
        this.#gateways
          .filter((one) => one.network === network && isExposed(one.services, service))
          .map(({ address, port }) => ({ address, port })),
    };
  }
}

/** As the endpoint's agent is asked for one of its ports. */
export const targetOf = (
  service: ServiceSource,
  { calledAs, workload, namespace }: EndpointSource,
  port: number,
): MeshTargetName => ({ port, service: calledAs ?? wireName(service), workload, namespace });

/** As a gateway of its network is. */
export const nameAtGateway = (
  service: ServiceSource,
  source: EndpointSource,
  port: number,
): string => writeServerName({ ...targetOf(service, source, port), host: hostLabel(source.host) });
