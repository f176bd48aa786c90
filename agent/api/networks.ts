// Which network a host is in, by Istio's label: hosts of one network reach each other directly.
// https://istio.io/latest/docs/ops/deployment/deployment-models/#multiple-networks
import { readWorkload, titleOf } from "./resource.ts";
import type { ResourceDocument } from "./schema/document.ts";

export const NETWORK = "topology.istio.io/network";

/** Undefined: every host reaches it. */
export const networkOf = (labels: { readonly [name: string]: string }): string | undefined =>
  Object.hasOwn(labels, NETWORK) ? labels[NETWORK] || undefined : undefined;

/** A host is in one network, which any of its Workloads may name: the first one by name holds. `tell`: of each that names another. */
export function networksOfHosts(
  documents: readonly ResourceDocument[],
  warn: (title: string, reason: string) => void = () => {},
): ReadonlyMap<string, string> {
  const found = new Map<string, { readonly network: string; readonly by: string }>();
  const workloads = documents
    .filter(({ kind, metadata }) => kind === "Workload" && networkOf(metadata.labels ?? {}))
    .map((document) => ({ document, title: titleOf(document) }))
    // Not by age: servers and agents must agree, and the order of documents is not the same everywhere.
    .sort((a, b) => (a.title < b.title ? -1 : 1));
  for (const { document, title } of workloads) {
    const network = networkOf(document.metadata.labels ?? {}) ?? "";
    for (const host of readWorkload(document).hosts) {
      const before = found.get(host);
      if (before === undefined) found.set(host, { network, by: title });
      else if (before.network !== network)
        warn(title, `is ignored for host ${host}, which is in ${before.network} by ${before.by}`);
    }
  }
  return new Map([...found].map(([host, { network }]) => [host, network]));
}
