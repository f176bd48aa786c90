// Chooses the TCP route and the cluster of an opaque connection.
import { isVirtual } from "#agent/base/net/ip-text.ts";
import type { OriginalDestination } from "#agent/base/net/net.ts";
import { pickDestination, routeTcp, routeTls } from "#agent/policy/lookup/match-route.ts";
import type { Destination, TcpRoute } from "#agent/policy/routing.ts";
import type { ServicePort } from "#agent/policy/snapshot.ts";
import { goesToOriginal } from "#agent/proxy/context/cluster-view.ts";
import { endpointPlan, type ResolvedDestination } from "#agent/proxy/context/destination.ts";
import type { ClientView } from "#agent/proxy/context/mesh-view.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import {
  endpointConnection,
  outboundConnection,
} from "#agent/proxy/context/recorded-connection.ts";
import type { Target } from "#agent/proxy/upstream/http-upstream.ts";
import type { UpstreamCluster } from "#agent/proxy/upstream/upstream-cluster.ts";

/** The route of a connection to a destination that the mesh does not know. */
export const PASSTHROUGH = "passthrough";

export interface TcpPlan {
  readonly cluster: UpstreamCluster;
  readonly pinned: Target | undefined;
  readonly route: string;
}

/** A connection's original destination and SNI. */
export interface TcpDestination extends OriginalDestination {
  readonly serverName: string | undefined;
}

export function planFor(
  proxy: ProxyContext,
  client: ClientView,
  destination: ResolvedDestination,
  original: TcpDestination,
  from: string,
): TcpPlan | undefined {
  if (destination.is === "endpoint") {
    proxy.calls.addConnection(endpointConnection(client, destination.endpoint, original, "tcp"));
    const plan = endpointPlan(client, destination.endpoint, original.address);
    return plan?.cluster && { cluster: plan.cluster, pinned: plan.pinned, route: plan.name };
  }
  if (destination.is === "listener") return undefined; // nothing identifies the service
  const service = destination.is === "service" ? destination.service : undefined;
  proxy.calls.addConnection(outboundConnection(client, service, original, "tcp"));
  if (destination.is === "unknown") {
    if (client.outboundPolicy === "registry_only") return undefined;
    return planToOriginal(proxy.passThrough(client, original, from), original, PASSTHROUGH);
  }
  const route = routeOf(client, destination.port, original);
  if (route === "none") return undefined;
  // An HTTP port has no TCP routes. As in Istio, non-HTTP traffic on it goes to the service's
  // default cluster.
  if (route === undefined) {
    const cluster = client.mesh.tables.clusterFor(client.workload, destination.port);
    return planForCluster(proxy, client, "default", cluster, original);
  }
  return planForRoute(proxy, client, route.name, route.destinations, original);
}

export const planForRoute = (
  proxy: ProxyContext,
  client: ClientView,
  name: string,
  destinations: readonly Destination[],
  original: TcpDestination,
): TcpPlan | undefined =>
  planForCluster(
    proxy,
    client,
    name,
    pickDestination(destinations, proxy.deps.random.unit())?.cluster,
    original,
  );

function planForCluster(
  proxy: ProxyContext,
  client: ClientView,
  name: string,
  index: number | undefined,
  original: TcpDestination,
): TcpPlan | undefined {
  const known = client.mesh.snapshot.clusters[index ?? -1];
  if (index === undefined || known === undefined) return undefined;
  if (!goesToOriginal(known, original)) {
    const cluster = client.clusterFor(index, original.serverName);
    return cluster && { cluster, pinned: undefined, route: name };
  }
  const cluster = proxy.toOriginal(client, known, original);
  return cluster && planToOriginal(cluster, original, name);
}

/** A virtual IP may stand for several addresses, which are tried in turn. */
const planToOriginal = (
  cluster: UpstreamCluster,
  { address }: OriginalDestination,
  route: string,
): TcpPlan => ({
  cluster,
  pinned: isVirtual(address) ? undefined : cluster.target(0),
  route,
});

/** Returns "none" if the port has TLS routes and none matches this SNI. */
function routeOf(
  { mesh, workload }: ClientView,
  port: ServicePort,
  { address, serverName }: TcpDestination,
): TcpRoute | "none" | undefined {
  const named = mesh.tables.tlsRoutesFor(workload, port);
  return named.length > 0
    ? (routeTls(named, serverName, address) ?? "none")
    : routeTcp(mesh.tables, workload, port, address);
}
