// Evaluates `exportTo`, which lists the namespaces in which a resource is visible.
// https://istio.io/latest/docs/reference/config/networking/destination-rule/#DestinationRule

/**
 * Returns the namespace of a client key, which names clients that share routes and clusters. The
 * key is a namespace, or `NAMESPACE/WORKLOAD` if a DestinationRule selects the workload.
 */
export const namespaceOf = (client: string): string => client.split("/", 1)[0] ?? client;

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
