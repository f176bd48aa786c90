// Limits a cluster to the addresses in `discovery.cidrs`. Agents capture connections to cluster IPs
// and endpoints, and dial endpoints and waypoints, so an API server must not choose them freely. Pure.
import { type DiscoveredService, isShard } from "#agent/api/operator/discovered.ts";
import { type AddressBlocks, addressBlocks } from "#agent/policy/match/address-block.ts";
import type { Part } from "#registry/sources/source.ts";

interface CheckedRow {
  readonly row: DiscoveredService;
  /** The first address that was removed. */
  readonly outside: string | undefined;
}

/** Returns a filter that adds a note for each affected service. The same row gives the same object. */
export function cidrFilter(cidrs: readonly string[]): (part: Part) => Part {
  const blocks = addressBlocks(cidrs);
  const cache = new WeakMap<DiscoveredService, CheckedRow>();
  return (part) => {
    const notes = new Map<string, string>();
    const services = part.services.flatMap((given) => {
      const checked = cache.getOrInsertComputed(given, () => withinBlocks(given, blocks));
      const { row, outside } = checked;
      if (outside === undefined) return row;
      const key = `${row.owner}/${row.name}`;
      notes.set(
        key,
        `service ${key}: addresses outside the cluster's CIDRs are left out, such as ${outside}; if they are the cluster's, add their range with \`meshctl cluster connect --cidr\``,
      );
      return isShard(row) && row.endpoints.length === 0 ? [] : row;
    });
    return { ...part, services, notes: [...notes.values(), ...part.notes] };
  };
}

/** A pod that loses all its waypoints is unreachable by address, so their policies still hold. */
export function withinBlocks(row: DiscoveredService, blocks: AddressBlocks): CheckedRow {
  let outside: string | undefined;
  const isInside = (address: string): boolean => {
    if (blocks.has(address)) return true;
    outside ??= address;
    return false;
  };
  const clusterIps = row.clusterIps?.filter(isInside);
  const endpoints = row.endpoints
    .filter(({ address }) => isInside(address))
    .map((endpoint) => {
      const { istio } = endpoint;
      if (istio?.waypoints === undefined) return endpoint;
      const waypoints = istio.waypoints.filter(({ address }) => isInside(address));
      return { ...endpoint, istio: { ...istio, waypoints } };
    });
  if (outside === undefined) return { row, outside };
  return { row: { ...row, endpoints, ...(clusterIps && { clusterIps }) }, outside };
}
