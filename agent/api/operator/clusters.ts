// The API of `meshctl cluster`, and the permissions that the config servers need in a cluster.
import type { KubernetesClusterSpec } from "#agent/api/ironmesh/kubernetes-cluster.ts";
import { SYSTEM_NAMESPACE } from "#agent/api/schema/spiffe.ts";

export interface ClusterCredentials {
  /** `https://HOST:PORT` of the API server. */
  readonly address: string;
  /** PEM. Absent: the system's roots. */
  readonly ca?: string | undefined;
  /** A bearer token. No response contains it. */
  readonly token: string;
}

export interface ClusterFinding {
  readonly check: "name" | "access" | "token" | "permissions" | "trust-domain" | "root" | "route";
  readonly level: "ok" | "warning" | "error";
  readonly message: string;
  /** The next action. Always present unless `level` is `ok`. */
  readonly hint?: string;
}

export interface ClusterView {
  readonly name: string;
  /** Absent: the resource is deleted, and only the token remains. */
  readonly spec?: KubernetesClusterSpec | undefined;
  /** Absent: the servers store no token. */
  readonly address?: string | undefined;
}

export interface ClusterPermission {
  /** Absent: the resource has no namespace. */
  readonly namespace?: string | undefined;
  readonly group: string;
  readonly resource: string;
  readonly verbs: readonly string[];
}

export const istioNamespaceOf = (spec: KubernetesClusterSpec): string =>
  spec.istioNamespace ?? "istio-system";

/** Whether the cluster's pods and the mesh's hosts verify each other's certificates. */
export const sharesRoot = (spec: KubernetesClusterSpec): boolean =>
  (spec.trustedNamespaces ?? []).length > 0 || spec.export !== undefined;

/** Otherwise the cluster may lack istiod's namespace, and the RBAC omits Istio's kinds. */
export const expectsIstio = (spec: KubernetesClusterSpec): boolean =>
  sharesRoot(spec) || spec.istioNamespace !== undefined;

/** Both the printed RBAC and the check of a token derive from this list. */
export function requiredPermissions(spec: KubernetesClusterSpec): ClusterPermission[] {
  const read = spec.discovery?.namespaces ?? [];
  const exported = spec.export?.namespaces ?? [];
  const istio = istioNamespaceOf(spec);
  const clusterWide = spec.discovery ? [undefined] : [];
  const allow = (
    namespaces: readonly (string | undefined)[],
    group: string,
    resource: string,
    verbs = ["list", "watch"],
  ) => [...new Set(namespaces)].map((namespace) => ({ namespace, group, resource, verbs }));
  return [
    ...allow(clusterWide, "", "namespaces"),
    ...allow(clusterWide, "", "nodes"),
    ...allow(read, "", "services"),
    ...allow(read, "", "pods"),
    ...allow(read, "discovery.k8s.io", "endpointslices"),
    ...allow(read, "gateway.networking.k8s.io", "gateways"),
    ...allow(
      spec.discovery && expectsIstio(spec) ? [...read, istio] : [],
      "security.istio.io",
      "peerauthentications",
    ),
    ...allow(sharesRoot(spec) ? [istio] : [], "", "configmaps", ["list"]),
    ...allow(exported, "networking.istio.io", "serviceentries", [
      "list",
      "create",
      "patch",
      "delete",
    ]),
    ...allow(spec.export ? [SYSTEM_NAMESPACE] : [], "coordination.k8s.io", "leases", [
      "get",
      "create",
      "update",
    ]),
  ];
}
