// Explains the calls from and to a cluster's pods that no policy of the mesh decides.

import type { ExplainResult, Explanation } from "#agent/api/messages/decision.ts";
import { accountOf } from "#agent/api/schema/spiffe.ts";
import { namespaceOfIdentity } from "#agent/api/security/trusted-namespaces.ts";
import { type Directory, isTrustedPod, type KnownCaller, type KnownTarget } from "./directory.ts";

/** Replaces the policies' verdict if the handshake with this pod fails. */
export function unlessUntrusted(
  directory: Directory,
  pod: string | undefined,
  explanation: Explanation,
): Explanation {
  if (pod === undefined || isTrustedPod(directory, pod)) return explanation;
  return {
    ...{ verdict: "denied", query: explanation.query, steps: [], admit: [] },
    reason: `the handshake fails: no KubernetesCluster trusts the namespace ${namespaceOfIdentity(pod)}`,
    notes: ["add the namespace with `meshctl cluster connect`, or to `trustedNamespaces`"],
  };
}

/** One result for each identity that the client's agent dials. A `port` of 0 means any. */
export function explainCallToPods(
  directory: Directory,
  { identity: client, address }: KnownCaller,
  { service, pods }: KnownTarget,
  port: number,
): ExplainResult[] {
  return (pods?.dialled ?? []).map((identity) => {
    const enforcer = pods?.backends.includes(identity) ? "the pod" : "the service's waypoint";
    const seen =
      client === undefined ? "no principal" : `the principal ${client.replace("spiffe://", "")}`;
    const to = {
      workload: accountOf(identity) ?? identity,
      identity,
      port,
      service: service?.host,
    };
    const explanation = unlessUntrusted(directory, client && identity, {
      verdict: "unknown",
      reason: `the cluster's policies decide at ${enforcer}, and see ${seen}`,
      query: { from: { identity: client, address }, to },
      steps: [],
      admit: [],
      notes: ["`kubectl get -A authorizationpolicies,peerauthentications` lists those policies"],
    });
    return { hosts: [], explanation };
  });
}
