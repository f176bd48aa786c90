// Cross-network routing: finds the gateways to endpoints in other networks, and builds the server
// names that gateways forward by.

import { networkOf } from "#agent/api/networks.ts";
import { carriesPartner, type PartnerGateway } from "#agent/api/security/federation.ts";
import { hostLabel, type MeshTargetName, writeServerName } from "#agent/api/session/mesh-wire.ts";
import type { NetworkGateway } from "#agent/api/session/session.ts";
import type { GatewayAddress } from "#agent/base/net/net.ts";
import { wireName } from "#agent/policy/match/hosts.ts";
import { isExposed, needsGateway } from "#agent/policy/networks.ts";
import type { PartnerOrigin } from "./partners.ts";
import type { EndpointSource, ServiceSource } from "./services.ts";

export interface CrossNetworkRoute {
  readonly network: string;
  /** The gateways that expose the service. */
  gatewaysFor(service: ServiceSource): readonly GatewayAddress[];
}

export class Networks {
  /** This host's network. Undefined: it reaches every host directly. */
  readonly own: string | undefined;
  readonly #gateways: readonly NetworkGateway[];
  readonly #partnerGateways: readonly PartnerGateway[];

  constructor(
    own: string | undefined,
    gateways: readonly NetworkGateway[] = [],
    partnerGateways: readonly PartnerGateway[] = [],
  ) {
    this.own = own;
    this.#gateways = gateways;
    this.#partnerGateways = partnerGateways.filter(({ network }) => network === own);
  }

  /** This network's gateways for the partner, or else the addresses that the partner has listed. */
  addressesOf({ name, addresses }: PartnerOrigin): readonly GatewayAddress[] {
    const own = this.#partnerGateways.filter(({ services }) => carriesPartner(services, name));
    return own.length === 0 ? addresses : preferReady(own);
  }

  /** Returns undefined if the endpoint is reached directly. */
  routeTo({ labels }: EndpointSource): CrossNetworkRoute | undefined {
    const network = networkOf(labels);
    if (network === undefined || !needsGateway(this.own, network, this.#gateways)) return undefined;
    return {
      network,
      gatewaysFor: (service) =>
        preferReady(
          this.#gateways.filter(
            (gateway) => gateway.network === network && isExposed(gateway.services, service),
          ),
        ),
    };
  }
}

/** Leaves out the drained gateways, unless all are. */
export function preferReady(all: readonly PartnerGateway[]): GatewayAddress[] {
  const ready = all.filter(({ isDrained }) => !isDrained);
  return (ready.length > 0 ? ready : all).map(({ address, port }) => ({ address, port }));
}

/** The mesh target name of one of the endpoint's ports. */
export const targetOf = (
  service: ServiceSource,
  { calledAs, workload, namespace }: EndpointSource,
  port: number,
): MeshTargetName => ({ port, service: calledAs ?? wireName(service), workload, namespace });

/** The SNI for reaching the endpoint through a gateway of its network. */
export const nameAtGateway = (
  service: ServiceSource,
  source: EndpointSource,
  port: number,
  label = hostLabel(source.host),
): string => writeServerName({ ...targetOf(service, source, port), host: label });
