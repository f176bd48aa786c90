// Determines a host's network from Istio's network label. Hosts in the same network reach each
// other directly.
// https://istio.io/latest/docs/ops/deployment/deployment-models/#multiple-networks
import { readWorkload, titleOf } from "./resource.ts";
import type { ResourceDocument } from "./schema/document.ts";

export const NETWORK = "topology.istio.io/network";

/** Undefined means that the workload is reachable from every host. */
export const networkOf = (labels: { readonly [name: string]: string }): string | undefined =>
  Object.hasOwn(labels, NETWORK) ? labels[NETWORK] || undefined : undefined;

/**
 * Maps each host to its one network. Any Workload of the host may name it, and the first by name
 * wins. `warn` is called for each Workload that names a different network.
 */
export function networksOfHosts(
  documents: readonly ResourceDocument[],
  warn: (title: string, reason: string) => void = () => {},
): ReadonlyMap<string, string> {
  const found = new Map<string, { readonly network: string; readonly by: string }>();
  const workloads = documents
    .filter(({ kind, metadata }) => kind === "Workload" && networkOf(metadata.labels ?? {}))
    .map((document) => ({ document, title: titleOf(document) }))
    // Sorted by name, not age: servers and agents must agree, and they do not hold documents in the
    // same order.
    .sort((a, b) => (a.title < b.title ? -1 : 1));
  for (const { document, title } of workloads) {
    const network = networkOf(document.metadata.labels ?? {}) ?? "";
    for (const host of readWorkload(document).hosts) {
      const before = found.get(host);
      if (before === undefined) found.set(host, { network, by: title });
      else if (before.network !== network)
        warn(
          title,
          `is ignored for host ${host}, which ${before.by} already puts in network ${before.network}`,
        );
    }
  }
  return new Map([...found].map(([host, { network }]) => [host, network]));
}
