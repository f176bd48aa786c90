// Counts a local program's connection that the agent resets before it has a plan, so that its edge
// shows the refusal.

import type { OriginalDestination } from "#agent/base/net/net.ts";
import { ConnectionFamily, UNKNOWN_PARTY } from "#agent/observe/metrics/request-metrics.ts";
import { type ResolvedDestination, serviceOf } from "#agent/proxy/context/destination.ts";
import type { ClientView } from "#agent/proxy/context/mesh-view.ts";
import type { ProxyContext, RefusalReason } from "#agent/proxy/context/proxy-context.ts";

/** Istio's name for the destination of blocked connections. */
const BLACK_HOLE_SERVICE = { host: "unknown", name: "BlackHoleCluster", namespace: "unknown" };

/** Without `reason`, no route takes the connection, or the outbound policy blocks it. */
export function countRefused(
  { deps }: ProxyContext,
  client: ClientView,
  destination: ResolvedDestination,
  { address, port, serverName }: OriginalDestination & { readonly serverName?: string | undefined },
  reason?: RefusalReason,
): void {
  const family = new ConnectionFamily(deps.metrics, {
    reporter: "source",
    source: client.party,
    destination: UNKNOWN_PARTY,
    service: serviceOf(client.mesh, destination) ?? BLACK_HOLE_SERVICE,
    security: "unknown",
  });
  const isBlocked = destination.is === "unknown" && client.outboundPolicy === "registry_only";
  family.denied({
    reason: reason ?? (isBlocked ? "registry_only" : "route_not_found"),
    subject: `${serverName ?? address}:${port}`,
  });
}
