// Finds the namespaces that a change gives to both a cluster and the mesh's hosts. There, the right
// to create a service account in the cluster yields a VM's identity (ADR 135).

import type { LostProtection } from "#agent/api/operator/operator-api.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { clustersIn, trustedNamespacesIn } from "#agent/api/security/trusted-namespaces.ts";
import { baseOf, ofKind } from "#registry/model/document-index.ts";
import type { HostRecord } from "#registry/store/store.ts";
import { WORKLOAD_KINDS } from "./declared-mesh.ts";

/** Reports a newly trusted namespace with a workload or a grant, and the first workload of a trusted one. */
export function newlySharedNamespaces(
  before: readonly ResourceDocument[],
  after: readonly ResourceDocument[],
  hosts: readonly HostRecord[],
): LostProtection[] {
  const trusted = trustedNamespacesIn(clustersIn(ofKind(after, "KubernetesCluster")));
  if (trusted.length === 0 || baseOf(before) === baseOf(after)) return [];
  const wasTrusted = new Set(trustedNamespacesIn(clustersIn(before)));
  const hadWorkloads = workloadNamespaces(before);
  const hasWorkloads = workloadNamespaces(after);
  const granted = new Set(
    hosts.flatMap(({ serviceAccounts }) => serviceAccounts.map((account) => account.split("/")[0])),
  );
  return trusted
    .filter((namespace) =>
      wasTrusted.has(namespace)
        ? hasWorkloads.has(namespace) && !hadWorkloads.has(namespace)
        : hasWorkloads.has(namespace) || granted.has(namespace),
    )
    .map((namespace) => ({
      subject: `the VMs of namespace ${namespace}`,
      protection: "the protection against impersonation by pods",
    }));
}

const workloadNamespaces = (documents: readonly ResourceDocument[]) =>
  new Set(
    documents.flatMap(({ kind, metadata }) =>
      WORKLOAD_KINDS.includes(kind) ? metadata.namespace : [],
    ),
  );
