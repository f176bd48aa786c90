// Chooses the hosts that may probe for each HealthCheck, and writes them into its `hosts`, in order
// of preference (docs/design/gossip.md#health-checks). Pure, so all servers agree.
import { networksOfHosts } from "#agent/api/networks.ts";
import { readServiceEntry, readWorkload, specOf, titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { WHOLE_HOST } from "#agent/api/session/drain.ts";
import type { Problem } from "#agent/base/result.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import { PROBERS } from "#agent/policy/health-checks.ts";
import { isExportedTo, isPublic } from "#agent/policy/match/exported.ts";
import { labelsMatch } from "#agent/policy/match/labels.ts";
import type { HostRecord, MeshState } from "#registry/store/store.ts";

/** For each network. Those after the first PROBERS replace probers that do not respond. */
export const CANDIDATES_MAX = 8;

/** `state` lists the hosts of each Workload. */
export function withProbers<S extends Pick<MeshState, "resources" | "hosts">>(
  state: S,
): { state: S; warnings: Problem[] } {
  const warnings: Problem[] = [];
  if (!state.resources.some(({ document }) => document.kind === "HealthCheck"))
    return { state, warnings };
  const documents = state.resources.map(({ document }) => document);
  const networks = networksOfHosts(documents);
  const ring = state.hosts
    .map((host) => ({ host, position: sha256Hex(host.name) }))
    .sort((a, b) => (a.position < b.position ? -1 : 1));
  const resources = state.resources.map((stored) => {
    const { document } = stored;
    if (document.kind !== "HealthCheck") return stored;
    // Consistent hashing spreads the checks, and a host that joins or leaves replaces one prober.
    const own = sha256Hex(titleOf(document));
    const start = ring.findIndex(({ position }) => position >= own);
    const eligible = [...ring.slice(start), ...ring.slice(0, start)]
      .map(({ host }) => host)
      .filter(eligibility(document, documents));
    warnings.push(...tooFew(document, eligible.length, ring.length));
    const counts = new Map<string | undefined, number>();
    const hosts = [...eligible.filter((one) => !isDrained(one)), ...eligible.filter(isDrained)]
      .map(({ name }) => name)
      .filter((name) => {
        const count = counts.get(networks.get(name)) ?? 0;
        counts.set(networks.get(name), count + 1);
        return count < CANDIDATES_MAX;
      });
    const { hostSelector: _, ...spec } = specOf(document, "HealthCheck");
    return { ...stored, document: { ...document, spec: { ...spec, hosts } } };
  });
  return { state: { ...state, resources }, warnings };
}

const isDrained = ({ drained }: HostRecord): boolean => drained?.includes(WHOLE_HOST) === true;

/** By default, the hosts of the service's possible clients, because a firewall must admit those. */
function eligibility(
  check: ResourceDocument,
  documents: readonly ResourceDocument[],
): (host: HostRecord) => boolean {
  const { serviceEntry, hosts, hostSelector } = specOf(check, "HealthCheck");
  if (hosts !== undefined || hostSelector !== undefined) {
    const named = new Set(hosts);
    return ({ name, labels = {} }) =>
      named.has(name) ||
      (hostSelector !== undefined && labelsMatch(hostSelector.matchLabels, labels));
  }
  const { namespace } = check.metadata;
  const entry = documents.find(
    ({ kind, metadata }) =>
      kind === "ServiceEntry" && metadata.namespace === namespace && metadata.name === serviceEntry,
  );
  const exportTo = entry && readServiceEntry(entry).exportTo;
  if (isPublic(exportTo)) return () => true;
  const ofClients = new Set(
    documents.flatMap((one) =>
      one.kind === "Workload" && isExportedTo(one.metadata.namespace, namespace, exportTo)
        ? readWorkload(one).hosts
        : [],
    ),
  );
  return ({ name }) => ofClients.has(name);
}

function tooFew(check: ResourceDocument, count: number, joined: number): Problem[] {
  const { hosts, hostSelector } = specOf(check, "HealthCheck");
  if ((hosts ?? hostSelector) === undefined || count >= Math.min(PROBERS, joined)) return [];
  const path = hosts === undefined ? "spec.hostSelector" : "spec.hosts";
  const reason = `matches ${count} of the joined hosts, but other hosts skip an endpoint only if two probers agree: select at least ${PROBERS}, so that one may fail`;
  return [{ document: titleOf(check), path, reason, severity: "warning" }];
}
