// Evaluates `exportTo`, which lists the namespaces in which a resource is visible.
// https://istio.io/latest/docs/reference/config/networking/destination-rule/#DestinationRule

/**
 * Returns the namespace of a client key, which names clients that share routes and clusters. The
 * key is a namespace, or `NAMESPACE/WORKLOAD` if a DestinationRule or a Sidecar selects the workload.
 */
export function namespaceOf(client: string): string {
  const slash = client.indexOf("/");
  return slash < 0 ? client : client.slice(0, slash);
}

/** `owner` is the resource's namespace. An absent or empty `exportTo` means everywhere. */
export function isExportedTo(
  clients: string,
  owner: string,
  exportTo: readonly string[] | undefined,
): boolean {
  if (exportTo === undefined || exportTo.length === 0) return true;
  const client = namespaceOf(clients);
  return exportTo.some((to) => to === "*" || to === client || (to === "." && client === owner));
}

export const isPublic = (exportTo: readonly string[] = []): boolean =>
  exportTo.length === 0 || exportTo.includes("*");

export interface Exported {
  readonly namespace: string;
  readonly spec: { readonly exportTo?: readonly string[] | undefined };
}

/**
 * Returns the resources that are exported to a client, in Istio's order: those that its own
 * namespace exports to it by name, those that other namespaces do, then the public ones. The sort is
 * stable.
 */
export function visibleInOrder<R extends Exported>(resources: readonly R[], client: string): R[] {
  const rankOf = ({ namespace, spec }: R): number =>
    isPublic(spec.exportTo) ? 2 : Number(namespace !== namespaceOf(client));
  return resources
    .filter(({ namespace, spec }) => isExportedTo(client, namespace, spec.exportTo))
    .sort((a, b) => rankOf(a) - rankOf(b));
}

/** True if `wider` is exported to every namespace that `other` is. */
export function isExportedWherever(wider: Exported, other: Exported): boolean {
  if (isPublic(wider.spec.exportTo)) return true;
  const namesOf = ({ namespace, spec }: Exported) =>
    new Set(spec.exportTo?.map((name) => (name === "." ? namespace : name)));
  return !isPublic(other.spec.exportTo) && namesOf(wider).isSupersetOf(namesOf(other));
}
