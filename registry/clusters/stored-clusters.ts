// A cluster in the store: its KubernetesCluster, and its credentials as a sealed secret. The address
// is sealed with the token, so no change of a resource can send the token elsewhere.
import type { KubernetesClusterSpec } from "#agent/api/ironmesh/kubernetes-cluster.ts";
import type { ClusterCredentials } from "#agent/api/operator/clusters.ts";
import { clustersIn } from "#agent/api/security/trusted-namespaces.ts";
import type { SecretCipher } from "#registry/keys/secret-cipher.ts";
import type { MeshState } from "#registry/store/store.ts";

const PREFIX = "cluster/";

/** Credentials outlive a deleted resource until `meshctl cluster disconnect`, so that an undo works. */
export interface StoredCluster {
  readonly name: string;
  readonly spec: KubernetesClusterSpec | undefined;
  readonly credentials: ClusterCredentials | undefined;
}

export interface ConnectedCluster extends StoredCluster {
  readonly spec: KubernetesClusterSpec;
  readonly credentials: ClusterCredentials;
}

export const secretOfCluster = (name: string): string => PREFIX + name;

export const isConnected = (cluster: StoredCluster): cluster is ConnectedCluster =>
  cluster.spec !== undefined && cluster.credentials !== undefined;

/** Sorted by name. */
export function readClusters(
  { resources, secrets }: MeshState,
  cipher: SecretCipher,
): StoredCluster[] {
  const documents = resources.map(({ document }) => document);
  const specs = new Map(clustersIn(documents).map(({ name, spec }) => [name, spec]));
  const credentials = new Map<string, ClusterCredentials>();
  for (const { name, sealed } of secrets) {
    const text = name.startsWith(PREFIX) ? cipher.open(name, sealed) : undefined;
    if (text !== undefined) credentials.set(name.slice(PREFIX.length), JSON.parse(text));
  }
  return [...new Set([...specs.keys(), ...credentials.keys()])]
    .sort()
    .map((name) => ({ name, spec: specs.get(name), credentials: credentials.get(name) }));
}
