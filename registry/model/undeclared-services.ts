// Services that only a source knows. A Workload that declares such a name takes all of its calls, so `meshctl adopt` avoids these names.
import type { DiscoveredService } from "../../agent/api/operator/discovered.ts";
import { readWorkload } from "../../agent/api/resource.ts";
import { DEFAULT_NAMESPACE } from "../../agent/api/schema/constants.ts";
import type { MeshState } from "../store/store.ts";

export function undeclaredServices({
  resources,
  discovered,
}: MeshState): readonly DiscoveredService[] {
  const declared = new Set(
    resources.flatMap(({ document }) =>
      (document.kind === "Workload" ? (readWorkload(document).services ?? []) : []).map(
        ({ name }) => `${document.metadata.namespace}/${name}`,
      ),
    ),
  );
  // A bare name means the service of `default` first, so a declaration there hides those of all namespaces.
  return discovered.filter(
    ({ name, namespace = DEFAULT_NAMESPACE }) =>
      !declared.has(`${namespace}/${name}`) && !declared.has(`${DEFAULT_NAMESPACE}/${name}`),
  );
}
