// Warns about the ports that ambient pods lose, because ztunnel tunnels all traffic to a host with
// an export (ADR 186).
import type { WorkloadSpec } from "#agent/api/ironmesh/workload.ts";
import { readWorkload, titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { Problem } from "#agent/base/result.ts";

type Resources = readonly { readonly document: ResourceDocument }[];

const UNDECLARED_PORTS =
  "are exported, so ztunnel tunnels all connections to the hosts' first addresses, and ambient pods lose the hosts' undeclared ports, such as SSH: let pods use a second address for those";

/** `titles` names the applied resources. The Workloads must have their selected hosts. */
export function warnAboutNewExports(
  titles: readonly string[],
  before: Resources,
  after: Resources,
): Problem[] {
  if (titles.length === 0) return [];
  const known = new Set(findLosses(before).map(({ key }) => key));
  const warnings = new Map<string, Problem>();
  for (const { key, causes, path, reason } of findLosses(after)) {
    if (known.has(key)) continue;
    const document = causes.map(titleOf).find((title) => titles.includes(title));
    if (document) warnings.set(document + reason, { document, path, reason, severity: "warning" });
  }
  return [...warnings.values()];
}

function* findLosses(resources: Resources) {
  const documents = resources.map(({ document }) => document);
  const exporters = new Set(documents.filter(hasExport));
  if (exporters.size === 0) return;
  const undeclared = { path: "spec.services", reason: UNDECLARED_PORTS };
  for (const document of exporters)
    if (document.kind === "TaskWorkload")
      yield { key: titleOf(document), causes: [document], ...undeclared };
  const placements = documents
    .filter(({ kind }) => kind === "Workload")
    .flatMap((document) => readWorkload(document).hosts.map((host) => ({ host, document })));
  for (const [host, placed] of Map.groupBy(placements, ({ host }) => host)) {
    const workloads = placed.map(({ document }) => document);
    const causes = workloads.filter((document) => exporters.has(document));
    if (causes.length === 0) continue;
    yield { key: host, causes, ...undeclared };
    for (const workload of workloads) {
      const reason = whyUnreachable(workload, causes);
      if (reason !== undefined)
        yield {
          key: `${host} ${titleOf(workload)}`,
          causes: [workload, ...causes],
          path: "spec.hosts",
          reason,
        };
    }
  }
}

function hasExport({ kind, spec }: ResourceDocument): boolean {
  if (kind !== "Workload" && kind !== "TaskWorkload") return false;
  const { services = [] } = spec as Pick<WorkloadSpec, "services">;
  return services.some((service) => service.export === true);
}

const accountOf = (workload: ResourceDocument): string =>
  `${workload.metadata.namespace}/${readWorkload(workload).serviceAccount}`;

/** `exporters` are the Workloads with exports on one of its hosts. */
function whyUnreachable(workload: ResourceDocument, exporters: readonly ResourceDocument[]) {
  const { process, services = [] } = readWorkload(workload);
  const problem = "include a host with an export, where ambient pods cannot reach";
  if (process.agent)
    return `${problem} the gateway ${titleOf(workload)}: run it on other hosts, or let pods call its load balancer or a second address`;
  // A host presents its only exported identity, which reaches all ports of that identity.
  const isPresented = exporters.every((exporter) => accountOf(exporter) === accountOf(workload));
  return isPresented || services.every((service) => service.export === true)
    ? undefined
    : `${problem} the unexported services of ${titleOf(workload)}: if pods need them, export them and call them by name`;
}
