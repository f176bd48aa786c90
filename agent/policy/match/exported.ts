// `exportTo`: in which namespaces a resource is seen.
// https://istio.io/latest/docs/reference/config/networking/destination-rule/#DestinationRule

/** Clients that have routes and clusters in common: a namespace, or `NAMESPACE/WORKLOAD` where a DestinationRule selects that one. */
export const namespaceOf = (client: string): string => client.split("/", 1)[0] ?? client;

/** `exportTo` of a resource in `owner`; absent or empty: everywhere. */
export function isExportedTo(
  clients: string,
  owner: string,
  exportTo: readonly string[] | undefined,
): boolean {
  if (exportTo === undefined || exportTo.length === 0) return true;
  const client = namespaceOf(clients);
  return exportTo.some((to) => to === "*" || to === client || (to === "." && client === owner));
}
