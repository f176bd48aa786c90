// Sets the hosts' readiness in the transaction that adds or removes a probe. An endpoint that was
// serving stays until its probe fails, and a new one waits for its first success. Pure.

import { namedProbesOf, probeNameOf } from "#agent/api/ironmesh/workload-probes.ts";
import { kindOf } from "#agent/api/kinds.ts";
import { qualifiedNameOf, readWorkload, readWorkloadGroup } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { addTo } from "#agent/base/add-to.ts";
import type { CatalogView } from "#registry/catalog/catalog.ts";
import { documentsOf } from "#registry/model/document-index.ts";
import { withGroupMembers } from "#registry/model/group-members.ts";
import { filterer } from "#registry/model/incremental.ts";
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
  const [old, now] = [declarersIn(before), declarersIn(after)];
  if (new Set(old).symmetricDifference(new Set(now)).size === 0) return [];
  const [had, has] = [probesOf(old), probesOf(now)];
  const changed = had.symmetricDifference(has);
  if (changed.size === 0) return [];
  const staying = stayingEndpoints(after, changed, catalogs());
  return after.hosts.flatMap((host) => {
    const { name, ready: old = [] } = host;
    const others = old.filter((one) => !changed.has(one));
    const ready = [...new Set([...others, ...(staying.get(name) ?? [])])].sort();
    return ready.join() === old.join() ? [] : { ...host, ready };
  });
}

/** By host, the probes among `names` that run there, for an endpoint of one of the catalogs. */
function stayingEndpoints(
  state: MeshState,
  names: ReadonlySet<string>,
  catalogs: readonly CatalogView[],
): ReadonlyMap<string, readonly string[]> {
  const served = new Set(catalogs.flatMap(servedProbes));
  const views = [...viewsOf(state)].map((view) => withGroupMembers(withSelectedHosts(view)));
  const staying = new Map<string, string[]>();
  for (const { document } of views.flatMap(({ resources }) => resources)) {
    if (document.kind !== "Workload") continue;
    const spec = readWorkload(document);
    const probes = namedProbesOf(qualifiedNameOf(document), spec);
    for (const { name } of probes.filter((probe) => names.has(probe.name)))
      for (const host of spec.hosts) if (served.has(`${host} ${name}`)) addTo(staying, host, name);
  }
  return staying;
}

/** `HOST PROBE` for each probe that could decide an endpoint that is ready, or only drained. */
const servedProbes = ({ services, endpoints }: CatalogView): string[] =>
  services.flatMap(({ host: service, name }) =>
    (endpoints.get(service) ?? [])
      .filter(({ isUnready, isDrained }) => !isUnready || isDrained)
      .flatMap(({ host, namespace, workload }) =>
        [undefined, name].map((own) => `${host} ${probeNameOf(`${namespace}/${workload}`, own)}`),
      ),
  );

const pendingIds = (state: MeshState) => `${pendingOf(state).map(({ record }) => record.id)}`;

/** Some hosts run a pending change and others do not. Each Workload is in at most one change. */
const viewsOf = (state: MeshState) => new Set([state, withOverlay(state, pendingOf(state))]);

const declarersOf = filterer(
  (document: ResourceDocument) =>
    kindOf(document) === "WorkloadGroup" || document.kind === "Workload",
);

/** The Workloads and groups of each view. A list keeps its identity while none of them changes. */
const declarersIn = (state: MeshState) =>
  Array.from(viewsOf(state), ({ resources }) => declarersOf(documentsOf(resources)));

/** The names of the probes of all Workloads and groups, in any view. */
function probesOf(views: readonly (readonly ResourceDocument[])[]): ReadonlySet<string> {
  const all = new Set<string>();
  for (const documents of views) {
    const specs = new Map<string, Parameters<typeof namedProbesOf>[1]>();
    for (const document of documents) {
      const name = qualifiedNameOf(document);
      // A Workload hides a group of the same name.
      if (document.kind === "Workload") specs.set(name, readWorkload(document));
      else if (kindOf(document) === "WorkloadGroup" && !specs.has(name))
        specs.set(name, readWorkloadGroup(document));
    }
    for (const [workload, spec] of specs)
      for (const { name } of namedProbesOf(workload, spec)) all.add(name);
  }
  return all;
}
