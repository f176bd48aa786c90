// Istio's PassthroughCluster: a cluster with one endpoint, for plaintext to an original destination
// that the mesh does not know.
import type { OriginalDestination } from "#agent/base/net/net.ts";
import { NEVER_EJECTED_SLOT } from "#agent/base/slots.ts";
import type { Endpoint } from "#agent/policy/clusters.ts";
import { Target } from "./http-upstream.ts";
import { UNLIMITED } from "./upstream-cluster.ts";
import type { ClusterView } from "./view.ts";

/** Returns an endpoint for an address that the mesh does not know. */
export const unknownEndpointAt = ({ address, port }: OriginalDestination): Endpoint => ({
  id: `${address}:${port}`,
  address,
  port,
  weight: 1,
  mesh: undefined,
  workload: "unknown",
  namespace: "unknown",
  labels: {},
  slots: {
    active: 0,
    consecutive5xx: 0,
    consecutiveGatewayErrors: 0,
    ejectedUntilMs: NEVER_EJECTED_SLOT,
    ejections: 0,
  },
});

export function passThroughView({ address, port }: OriginalDestination): ClusterView {
  const dial = { is: "plain", address, port } as const;
  return {
    name: `PassthroughCluster|${address}:${port}`,
    service: undefined,
    balancer: "round_robin",
    outlier: undefined,
    limits: {
      maxConnections: UNLIMITED,
      connectTimeoutMs: 10_000,
      maxPendingRequests: UNLIMITED,
      maxRequests: UNLIMITED,
      maxRequestsPerConnection: 0,
      maxRetries: UNLIMITED,
      idleTimeoutMs: 60_000,
    },
    slots: undefined,
    targets: [new Target(unknownEndpointAt(dial), dial, dial)],
  };
}
