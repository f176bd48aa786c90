// The namespaces in which other CAs under the mesh's root may issue identities (ADR 135).
import type { KubernetesClusterSpec } from "#agent/api/ironmesh/kubernetes-cluster.ts";
import { specOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { accountOf } from "#agent/api/schema/spiffe.ts";

/** The sorted union, because a certificate does not name its cluster. */
export const trustedNamespacesIn = (
  clusters: readonly { readonly spec: KubernetesClusterSpec }[],
): string[] => [...new Set(clusters.flatMap(({ spec }) => spec.trustedNamespaces ?? []))].sort();

/** The KubernetesClusters among the documents. */
export const clustersIn = (documents: readonly ResourceDocument[]) =>
  documents
    .filter(({ kind }) => kind === "KubernetesCluster")
    .map((document) => ({
      name: document.metadata.name,
      spec: specOf(document, "KubernetesCluster"),
    }));

/** The namespace of a SPIFFE ID, or "" if it is malformed. */
export const namespaceOfIdentity = (identity: string): string =>
  accountOf(identity)?.split("/")[0] ?? "";
