// Sets the hosts' readiness in the transaction that adds or removes a probe. An endpoint that was
// serving stays until its probe fails, and a new one waits for its first success. Pure.
import { kindOf } from "#agent/api/kinds.ts";
import { qualifiedNameOf, readWorkload, readWorkloadGroup } from "#agent/api/resource.ts";
import { addTo } from "#agent/base/add-to.ts";
import type { CatalogView } from "#registry/catalog/catalog.ts";
import { withGroupMembers } from "#registry/model/group-members.ts";
import { withSelectedHosts } from "#registry/model/selected-hosts.ts";
import { pendingOf } from "#registry/pending/current.ts";
import { withOverlay } from "#registry/pending/pending-change.ts";
import type { HostRecord, MeshState } from "#registry/store/store.ts";

/** The changed records of `after`. `catalogs` returns those that clients may have used before. */
export function hostsAfterProbeChanges(
  before: MeshState,
  after: MeshState,
  catalogs: () => readonly CatalogView[],
): HostRecord[] {
  const isSamePending = pendingIds(before) === pendingIds(after);
  if (before.resources === after.resources && isSamePending) return [];
  const [had, has] = [probesOf(before), probesOf(after)];
  const changed = new Set([...has].flatMap(([name, is]) => (had.get(name) === !is ? name : [])));
  if (changed.size === 0) return [];
  const staying = stayingEndpoints(after, changed, catalogs());
  return after.hosts.flatMap((host) => {
    const { name, ready: old = [] } = host;
    const others = old.filter((one) => !changed.has(one));
    const ready = [...new Set([...others, ...(staying.get(name) ?? [])])].sort();
    return ready.join() === old.join() ? [] : { ...host, ready };
  });
}

/** By host, those of `names` that have a probe there, and an endpoint in one of the catalogs. */
function stayingEndpoints(
  state: MeshState,
  names: ReadonlySet<string>,
  catalogs: readonly CatalogView[],
): ReadonlyMap<string, readonly string[]> {
  const all = catalogs.flatMap(({ endpoints }) => [...endpoints.values()].flat());
  const served = new Set(all.map((one) => `${one.host} ${one.namespace}/${one.workload}`));
  const views = [...viewsOf(state)].map((view) => withGroupMembers(withSelectedHosts(view)));
  const staying = new Map<string, string[]>();
  for (const { document } of views.flatMap(({ resources }) => resources)) {
    const name = qualifiedNameOf(document);
    if (document.kind !== "Workload" || !names.has(name)) continue;
    const { hosts, probe } = readWorkload(document);
    if (probe === undefined) continue;
    for (const host of hosts) if (served.has(`${host} ${name}`)) addTo(staying, host, name);
  }
  return staying;
}

const pendingIds = (state: MeshState) => `${pendingOf(state).map(({ record }) => record.id)}`;

/** Some hosts run a pending change and others do not. Each Workload is in at most one change. */
const viewsOf = (state: MeshState) => new Set([state, withOverlay(state, pendingOf(state))]);

/** For each Workload and group, by `NAMESPACE/NAME`: true if it has a probe in any view. */
function probesOf(state: MeshState): ReadonlyMap<string, boolean> {
  const all = new Map<string, boolean>();
  for (const { resources } of viewsOf(state)) {
    const probes = new Map<string, unknown>();
    for (const { document } of resources) {
      const name = qualifiedNameOf(document);
      // A Workload hides a group of the same name.
      if (document.kind === "Workload") probes.set(name, readWorkload(document).probe);
      else if (kindOf(document) === "WorkloadGroup" && !probes.has(name))
        probes.set(name, readWorkloadGroup(document).probe);
    }
    for (const [name, probe] of probes) all.set(name, all.get(name) || probe !== undefined);
  }
  return all;
}
