// The namespaces in which other CAs under the mesh's root may issue identities (ADR 188).
import type { KubernetesClusterSpec } from "#agent/api/ironmesh/kubernetes-cluster.ts";

/** The sorted union, because a certificate does not name its cluster. */
export const trustedNamespacesIn = (
  clusters: readonly { readonly spec: KubernetesClusterSpec }[],
): string[] => [...new Set(clusters.flatMap(({ spec }) => spec.trustedNamespaces ?? []))].sort();
