// Applies readiness that hosts have reported directly to a snapshot (docs/design/gossip.md). It only
// moves endpoints that the server has marked as probed between the two lists of their clusters.
import { probeNameOf } from "#agent/api/ironmesh/workload-probes.ts";
import { allEndpointsOf, type Endpoint } from "#agent/policy/clusters.ts";
import type { ReadinessByKey, Snapshot } from "#agent/policy/snapshot.ts";

/** `HOST PROBE` */
export const readinessKeyOf = ({ host, namespace, workload, probedService }: Endpoint): string =>
  `${host} ${probeNameOf(`${namespace}/${workload}`, probedService)}`;

/** The server's view of all probed endpoints. It unpacks no part. */
export function listedReadiness({ endpoints, parts }: Snapshot): Map<string, boolean> {
  const listed = new Map(parts?.readiness);
  for (const endpoint of endpoints)
    if (endpoint.isProbed) listed.set(readinessKeyOf(endpoint), !endpoint.isUnready);
  return listed;
}

/** Packed parts get the overrides when they are opened. */
export const withReadiness = (snapshot: Snapshot, overrides: ReadinessByKey): Snapshot =>
  Object.keys(overrides).length === 0
    ? snapshot
    : { ...overrideReadiness(snapshot, overrides), readinessOverrides: overrides };

/** All indices stay valid. */
export function overrideReadiness<Lists extends Pick<Snapshot, "clusters" | "endpoints">>(
  lists: Lists,
  overrides: ReadinessByKey,
): Lists {
  const endpoints = lists.endpoints.map((endpoint): Endpoint => {
    const isReady = endpoint.isProbed && overrides[readinessKeyOf(endpoint)];
    if (isReady === undefined) return endpoint;
    return { ...endpoint, isUnready: isReady ? undefined : true };
  });
  const clusters = lists.clusters.map((cluster) => {
    const all = allEndpointsOf(cluster);
    if (all.every((at) => endpoints[at] === lists.endpoints[at])) return cluster;
    return {
      ...cluster,
      endpoints: all.filter((at) => !endpoints[at]?.isUnready),
      unreadyEndpoints: all.filter((at) => endpoints[at]?.isUnready),
    };
  });
  return { ...lists, clusters, endpoints };
}
