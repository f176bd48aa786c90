// Lists services that are only discovered, not declared. A Workload that declared such a name would
// take all its traffic, so `meshctl adopt` avoids these names.
import type { DiscoveredService } from "#agent/api/operator/discovered.ts";
import { readWorkload } from "#agent/api/resource.ts";
import { DEFAULT_NAMESPACE } from "#agent/api/schema/constants.ts";
import type { MeshState } from "#registry/store/store.ts";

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
  // A bare name resolves to the service in `default` first, so a declaration there shadows those of
  // all namespaces.
  return discovered.filter(
    ({ name, namespace = DEFAULT_NAMESPACE, shard }) =>
      shard === undefined &&
      !declared.has(`${namespace}/${name}`) &&
      !declared.has(`${DEFAULT_NAMESPACE}/${name}`),
  );
}
