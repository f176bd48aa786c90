// Warns when a workload begins to export, because that changes other traffic to its hosts (ADR 186).
import type { WorkloadSpec } from "#agent/api/ironmesh/workload.ts";
import { titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { Problem } from "#agent/base/result.ts";

type Resources = readonly { readonly document: ResourceDocument }[];

const REASON =
  "are exported, so ztunnel tunnels all connections to the hosts' first addresses, and ambient pods lose the hosts' other ports, such as SSH: export those too and call them by name, or use a second address";

const exportingIn = (resources: Resources): string[] =>
  resources.flatMap(({ document }) => {
    if (document.kind !== "Workload" && document.kind !== "TaskWorkload") return [];
    const { services = [] } = document.spec as Pick<WorkloadSpec, "services">;
    return services.some((service) => service.export === true) ? titleOf(document) : [];
  });

/** `titles` names the applied resources. */
export function warnAboutNewExports(
  titles: readonly string[],
  before: Resources,
  after: Resources,
): Problem[] {
  if (titles.length === 0) return [];
  const added = new Set(exportingIn(after)).difference(new Set(exportingIn(before)));
  return titles
    .filter((title) => added.has(title))
    .map((document) => ({ document, path: "spec.services", reason: REASON, severity: "warning" }));
}
