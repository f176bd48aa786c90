// Computes the cross-network gateways that all agents receive: hosts with a Workload that an
// AUTO_PASSTHROUGH server of a Gateway selects. Also decides whether two hosts reach each other
// directly or through a gateway.

import { kindOf } from "#agent/api/kinds.ts";
import { networksOfHosts } from "#agent/api/networks.ts";
import { readGateway, readWorkload } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { isPartnerPattern, type PartnerGateway } from "#agent/api/security/federation.ts";
import { isDrainedBy } from "#agent/api/session/drain.ts";
import type { NetworkGateway } from "#agent/api/session/session.ts";
import { exposedBy, needsGateway } from "#agent/policy/networks.ts";
import type { MeshState } from "#registry/store/store.ts";
import { normalizedGateways } from "./gateways.ts";

export function networkGateways(
  state: Pick<MeshState, "resources" | "hosts">,
): readonly NetworkGateway[] {
  const networks = networksOfHosts(state.resources.map(({ document }) => document));
  if (networks.size === 0) return [];
  return passthroughGateways(state, networks)
    .filter((gateway): gateway is NetworkGateway => gateway.network !== undefined)
    .filter(({ services }) => !services.every(isPartnerPattern))
    .sort((a, b) => (keyOf(a) < keyOf(b) ? -1 : 1));
}

/** The gateways that carry traffic with partners, as the partners or as the mesh's own hosts dial them. */
export function partnerGateways(
  state: Pick<MeshState, "resources" | "hosts">,
  side: "public" | "own",
): readonly PartnerGateway[] {
  const documents = state.resources.map(({ document }) => document);
  const isForPartners = (document: ResourceDocument): boolean =>
    kindOf(document) === "Gateway" &&
    readGateway(document).servers.some(({ hosts }) => hosts.some(isPartnerPattern));
  if (!documents.some(isForPartners)) return [];
  return passthroughGateways(state, networksOfHosts(documents), side)
    .filter(({ services }) => services.some(isPartnerPattern))
    .sort((a, b) => (keyOf(a) < keyOf(b) ? -1 : 1))
    .map(({ host: _, ...gateway }) => gateway);
}

type PassthroughGateway = Omit<NetworkGateway, "network"> & { network: string | undefined };

/**
 * Includes gateways in no network, which only `meshctl port-forward` uses. A host whose grant lacks
 * the Workload's account is not a gateway.
 */
export function passthroughGateways(
  {
    resources,
    hosts,
  }: Pick<MeshState, "hosts"> & { resources: Parameters<typeof normalizedGateways>[0] },
  networks: ReadonlyMap<string, string>,
  side: "public" | "own" = "public",
): PassthroughGateway[] {
  const passing = normalizedGateways(resources).flatMap(({ servers, namespace, isFor }) =>
    servers
      .filter(({ tls }) => tls?.mode === "AUTO_PASSTHROUGH")
      .map(({ port, ...server }) => ({
        port: port.number,
        services: exposedBy(server, namespace),
        isFor,
      })),
  );
  if (passing.length === 0) return [];
  const records = new Map(hosts.map((host) => [host.name, host]));
  return resources.flatMap(({ document }): PassthroughGateway[] => {
    if (document.kind !== "Workload") return [];
    const { process, serviceAccount, hosts: names, publicAddress } = readWorkload(document);
    const { namespace, name, labels = {} } = document.metadata;
    if (process.agent !== true) return [];
    return names.flatMap((host) => {
      const record = records.get(host);
      const network = networks.get(host);
      const address = (side === "public" ? publicAddress : undefined) ?? record?.addresses[0];
      const isGranted = record?.serviceAccounts.includes(`${namespace}/${serviceAccount}`) === true;
      if (address === undefined || !isGranted) return [];
      const isDrained = isDrainedBy(record?.drained, `${namespace}/${name}`);
      return passing
        .filter(({ isFor }) => isFor({ labels, namespace, name }))
        .map(({ port, services }) => ({
          network,
          host,
          address,
          port,
          services,
          ...(isDrained ? { isDrained } : {}),
        }));
    });
  });
}

const keyOf = ({ network, host, port }: PassthroughGateway): string => `${network} ${host} ${port}`;

/** Which hosts reach each other without a gateway. */
export class HostNetworks {
  readonly #networks: ReadonlyMap<string, string>;
  readonly #gateways: readonly NetworkGateway[];

  constructor(
    { resources }: Pick<MeshState, "resources"> = { resources: [] },
    gateways: readonly NetworkGateway[] = [],
  ) {
    this.#gateways = gateways;
    this.#networks =
      gateways.length === 0
        ? new Map()
        : networksOfHosts(resources.map(({ document }) => document));
  }

  /** Hosts with the same result have the same neighbours. */
  networkOf(host: string): string | undefined {
    return this.#networks.get(host);
  }

  /** Whether two hosts, given by name, reach each other directly in both directions. */
  areNeighbours(one: string, other: string): boolean {
    const [here, there] = [this.#networks.get(one), this.#networks.get(other)];
    return !needsGateway(here, there, this.#gateways) && !needsGateway(there, here, this.#gateways);
  }

  /** Empty if `from` reaches `to` directly. */
  gatewaysBetween(from: string, to: string): readonly NetworkGateway[] {
    const there = this.#networks.get(to);
    if (!needsGateway(this.#networks.get(from), there, this.#gateways)) return [];
    return this.#gateways.filter(({ network }) => network === there);
  }

  isSameAs(other: HostNetworks): boolean {
    return this.#text === other.#text;
  }

  get #text(): string {
    return JSON.stringify([[...this.#networks], this.#gateways.map(({ network }) => network)]);
  }
}
