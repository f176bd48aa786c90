// Predicts the calls from and to pods whose namespace a change stops trusting.
import { namespaceOfIdentity } from "#agent/api/security/trusted-namespaces.ts";
import type { MeshIndex } from "#registry/model/mesh-index.ts";
import type { KnownConnection } from "./known-call.ts";
import { certain, dependsOn, type Outcome } from "./outcome.ts";

/** Undefined: the change leaves the call's handshake as it is. */
export function lostPodOutcome(
  { side, caller = "", service = "" }: KnownConnection,
  before: MeshIndex,
  after: MeshIndex,
): Outcome | undefined {
  if (before.pods.trustedNamespaces.length === 0) return undefined;
  const peers = side === "outbound" ? before.pods.behind(service).dialled : [caller];
  const lost = peers.find((peer) => before.pods.isTrusted(peer) && !after.pods.isTrusted(peer));
  if (lost === undefined) return undefined;
  return side !== "outbound" && before.workloadsOf(lost).length > 0
    ? dependsOn("whether the client is a pod")
    : certain("refused", `no KubernetesCluster trusts the namespace ${namespaceOfIdentity(lost)}`);
}
