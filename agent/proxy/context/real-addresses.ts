// Finds the addresses that a name would have without the mesh, for traffic that its service does
// not handle (Service.undeclaredPorts).

import { isIpv6Text } from "#agent/base/net/ip-text.ts";
import type { OriginalDestination } from "#agent/base/net/net.ts";
import type { Tables } from "#agent/policy/lookup/tables.ts";
import { isDiscoveredName } from "#agent/policy/match/hosts.ts";
import type { PassingService, Snapshot } from "#agent/policy/snapshot.ts";
import type { ResolvedHosts } from "#agent/proxy/connection/resolved-hosts.ts";
import { keyHash } from "#agent/resilience/consistent-hash.ts";

/** A connection tries no more, and a port scan creates a cluster for every port. */
const ADDRESSES_MAX = 3;

export interface RealAddresses {
  /** In the order to try. Those of the virtual IP's family come first. */
  readonly addresses: readonly string[];
  /** The host names that must be resolved for them. */
  readonly names: readonly string[];
}

export function realAddressesOf(
  tables: Tables,
  hostNames: ResolvedHosts,
  { address: vip, port }: OriginalDestination,
): RealAddresses {
  const service = tables.passingServiceAt(vip, port);
  if (service === undefined) return { addresses: [], names: [] };
  const isByHost = service.undeclaredPorts === "host";
  const listed = isByHost ? [] : endpointAddresses(tables.snapshot, service);
  const names = isByHost ? [service.host] : listed.filter(isDiscoveredName).slice(0, ADDRESSES_MAX);
  const all = [
    ...listed.filter((address) => !isDiscoveredName(address)),
    ...names.flatMap((name) => hostNames.find(name)?.positions ?? []),
  ].filter((address) => address !== undefined);
  const rankOf = (address: string): number => Number(isIpv6Text(address) !== isIpv6Text(vip));
  return { addresses: all.sort((a, b) => rankOf(a) - rankOf(b)).slice(0, ADDRESSES_MAX), names };
}

/** Each host begins at another endpoint, so that their traffic spreads. */
function endpointAddresses(
  { clusters, endpoints, host }: Snapshot,
  { ports }: PassingService,
): string[] {
  const indices = ports.flatMap(({ cluster }) => clusters[cluster]?.endpoints ?? []);
  const direct = indices.flatMap((at) => endpoints[at] ?? []).filter(({ mesh }) => !mesh?.gateways);
  const all = [...new Set(direct.map(({ address }) => address))];
  const first = (keyHash(host.name) >>> 0) % all.length;
  return [...all.slice(first), ...all.slice(0, first)];
}
