// Splits a compiled snapshot into a core and parts. Each part is a group of services with its
// clusters and endpoints.
import { allEndpointsOf, type Cluster, type Endpoint } from "#agent/policy/clusters.ts";
import type { SidecarScope } from "#agent/policy/local-workload.ts";
import { type Part, type Renumbering, renumbered } from "#agent/policy/lookup/snapshot-parts.ts";
import { hiddenKey, type Service, type Snapshot } from "#agent/policy/snapshot.ts";

export interface Split {
  readonly core: Snapshot;
  readonly parts: ReadonlyMap<string, Part>;
}

/**
 * These services must stay in the core. The data path finds them by more than a name or an address,
 * and the redirect rules depend on them.
 */
export const staysInCore = ({ within, blocks, instances, ports }: Service): boolean =>
  instances !== undefined ||
  within !== undefined ||
  blocks !== undefined ||
  ports.some(({ protocol, takesAll }) => protocol === "udp" || takesAll === true);

/**
 * `groups` names each service's part, and undefined keeps it in the core. For `viewers`, see
 * SnapshotParts. Returns undefined if one group refers to another, because the parts could then not
 * be unpacked separately.
 */
export function splitServices(
  snapshot: Snapshot,
  groups: readonly (string | undefined)[],
  viewers: readonly string[],
): Split | undefined {
  const { services, clusters, endpoints, ...head } = snapshot;
  const core = emptyGroup();
  const parts = new Map<string, Group>();
  const ofService = groups.map((name) => {
    if (name !== undefined && !parts.has(name)) parts.set(name, emptyGroup());
    return (name === undefined ? undefined : parts.get(name)) ?? core;
  });
  const ofCluster = clusters.map(({ service }) => ofService[service] ?? core);
  const ofEndpoint = endpoints.map(() => core);
  clusters.forEach((cluster, at) => {
    for (const index of allEndpointsOf(cluster)) ofEndpoint[index] = ofCluster[at] ?? core;
  });
  const owners = { service: ofService, cluster: ofCluster, endpoint: ofEndpoint };
  const local = {
    service: ofService.map((group, at) => group.services.push(services[at] as Service) - 1),
    cluster: ofCluster.map((group, at) => group.clusters.push(clusters[at] as Cluster) - 1),
    endpoint: ofEndpoint.map((group, at) => group.endpoints.push(endpoints[at] as Endpoint) - 1),
  };
  let isClosed = true;
  const inside = (group: Group): Renumbering => {
    const of = (list: keyof Renumbering) => (index: number) => {
      isClosed &&= owners[list][index] === group;
      return local[list][index] ?? -1;
    };
    return { service: of("service"), cluster: of("cluster"), endpoint: of("endpoint") };
  };
  const withOwnHides = <T extends SidecarScope>({ hides = [], ...client }: T, at: number): T => {
    const viewer = viewers[at] ?? "";
    if (viewers.indexOf(viewer) === at)
      for (const key of hides) {
        const service = Math.floor(key / hiddenKey(1, 0));
        const byViewer = (ofService[service] ?? core).hides;
        if (!byViewer.has(viewer)) byViewer.set(viewer, []);
        byViewer.get(viewer)?.push(hiddenKey(local.service[service] ?? -1, key % hiddenKey(1, 0)));
      }
    const own = core.hides.get(viewer);
    return (own === undefined ? client : { ...client, hides: own }) as T;
  };
  const host = withOwnHides(head.host, 0);
  const workloads = head.workloads.map((workload, at) => withOwnHides(workload, at + 1));
  const listsOf = (group: Group) => ({
    ...renumbered({ services: group.services, clusters: group.clusters }, inside(group)),
    endpoints: group.endpoints,
  });
  const split = {
    core: { ...renumbered({ ...head, host, workloads }, inside(core)), ...listsOf(core) },
    parts: new Map(
      [...parts].map(([name, group]) => [name, { ...listsOf(group), hides: [...group.hides] }]),
    ),
  };
  return isClosed ? split : undefined;
}

interface Group {
  readonly services: Service[];
  readonly clusters: Cluster[];
  readonly endpoints: Endpoint[];
  readonly hides: Map<string, number[]>;
}

const emptyGroup = (): Group => ({ services: [], clusters: [], endpoints: [], hides: new Map() });
