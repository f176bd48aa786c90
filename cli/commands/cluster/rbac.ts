// The Kubernetes objects that give the config servers the least permissions for a cluster's settings.
import type { KubernetesClusterSpec } from "#agent/api/ironmesh/kubernetes-cluster.ts";
import { requiredPermissions } from "#agent/api/operator/clusters.ts";
import { SYSTEM_NAMESPACE } from "#agent/api/schema/spiffe.ts";
import { yamlText } from "#cli/output/output.ts";

const RBAC = "rbac.authorization.k8s.io";
export const CLUSTER_LABEL = "ironmesh.dev/cluster";

/** The service account, and the Secret with its token. */
export const accountOfCluster = (cluster: string) => ({
  name: `ironmesh-${cluster}`,
  namespace: SYSTEM_NAMESPACE,
});

/** It creates the mesh's own namespace, so that no tenant can take it and pose as a host to pods. */
export async function rbacText(cluster: string, spec: KubernetesClusterSpec): Promise<string> {
  const account = accountOfCluster(cluster);
  const { name } = account;
  const labels = { [CLUSTER_LABEL]: cluster };
  const annotations = { "kubernetes.io/service-account.name": name };
  const byNamespace = Map.groupBy(requiredPermissions(spec), ({ namespace }) => namespace);
  const roles = [...byNamespace].flatMap(([namespace, permissions]) => {
    const kind = namespace === undefined ? "ClusterRole" : "Role";
    const role = { apiVersion: `${RBAC}/v1`, kind, metadata: { name, namespace, labels } };
    const rules = permissions.map(({ group, resource, verbs }) => ({
      apiGroups: [group],
      resources: [resource],
      verbs,
    }));
    const subjects = [{ kind: "ServiceAccount", ...account }];
    return [
      { ...role, rules },
      { ...role, kind: `${kind}Binding`, roleRef: { apiGroup: RBAC, kind, name }, subjects },
    ];
  });
  const objects = [
    { apiVersion: "v1", kind: "Namespace", metadata: { name: account.namespace } },
    { apiVersion: "v1", kind: "ServiceAccount", metadata: { ...account, labels } },
    {
      apiVersion: "v1",
      kind: "Secret",
      metadata: { ...account, labels, annotations },
      type: "kubernetes.io/service-account-token",
    },
    ...roles,
  ];
  return (await Promise.all(objects.map(yamlText))).join("---\n").trimEnd();
}
