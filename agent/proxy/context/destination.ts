// Resolves the original destination of an outbound connection to a service, an endpoint or an
// egress listener.

import { isVirtual } from "#agent/base/net/ip-text.ts";
import type { OriginalDestination } from "#agent/base/net/net.ts";
import { partnerNamespace } from "#agent/contracts/mesh/partner-namespace.ts";
import type { Party } from "#agent/observe/metrics/request-metrics.ts";
import { defaultTcpRoute } from "#agent/policy/default-route.ts";
import type { EgressListener } from "#agent/policy/local-workload.ts";
import { portOf, type ServiceAt } from "#agent/policy/lookup/service-names.ts";
import type { Service, ServicePort } from "#agent/policy/snapshot.ts";
import { type ForwardPlan, plainPlan } from "#agent/proxy/http/request/traffic-plan.ts";
import type { Target } from "#agent/proxy/upstream/http-upstream.ts";
import { type ClientView, type MeshView, partyOf } from "./mesh-view.ts";

export type ResolvedDestination =
  | { readonly is: "service"; readonly service: Service; readonly port: ServicePort }
  /** A known endpoint, dialled by its address. No routes apply, only the limits of its cluster. */
  | { readonly is: "endpoint"; readonly endpoint: number }
  /** An address with several services behind it. The Host header of each request selects one. */
  | { readonly is: "listener"; readonly listener: EgressListener }
  /** A destination that the mesh does not know. */
  | { readonly is: "unknown" };

/**
 * Looks up a destination by virtual IP, by endpoint address, or by a service's address range. With
 * `client`, its Sidecar scope applies; without, all services are visible.
 */
export function resolveDestination(
  view: MeshView,
  { address, port }: OriginalDestination,
  client?: ClientView,
): ResolvedDestination {
  const { tables } = view;
  const listener = client?.listenerAt({ address, port });
  if (listener !== undefined) return atListener(view, listener);
  const at = tables.serviceAt(address, port);
  if (at !== undefined) {
    const hidden = client?.isHidden(at) ? view.snapshot.services[at.service] : undefined;
    return serviceInScope(view, tables.wildcardAbove(hidden, port, client) ?? at, client);
  }
  const endpoint = tables.endpointAt(address, port) ?? ownEndpointAt(view, { address, port });
  if (endpoint !== undefined && client !== undefined && isOutOfScope(client, { address, port }))
    return { is: "unknown" };
  if (endpoint !== undefined) return { is: "endpoint", endpoint };
  const around = isVirtual(address)
    ? tables.wildcardAbove(tables.passingServiceAt(address, port), port, client)
    : tables.fallbackService(address, port, client);
  return around === undefined ? { is: "unknown" } : serviceInScope(view, around, client);
}

export type ResolvedService = Extract<ResolvedDestination, { readonly is: "service" }>;

/**
 * For a wildcard service dialled by address, returns the more specific service for the name that
 * the client sent, if that name has its own rules.
 */
export function refineWildcard(
  { snapshot, tables }: MeshView,
  destination: ResolvedService,
  by: "serviceByHost" | "serviceByServerName",
  name: string,
): ResolvedService {
  if (!destination.service.host.startsWith("*")) return destination;
  const at = tables[by](name, destination.port.port);
  const service = snapshot.services[at?.service ?? -1];
  const port = service?.ports[at?.portIndex ?? -1];
  const isWithin = snapshot.services[service?.within ?? -1] === destination.service;
  return isWithin && service && port ? { is: "service", service, port } : destination;
}

function atListener({ snapshot }: MeshView, listener: EgressListener): ResolvedDestination {
  const { services, port, isHttp } = listener;
  if (isHttp && services.length > 1) return { is: "listener", listener };
  const [index = -1] = services;
  const at = portOf(snapshot, index, port, false);
  const [service, found] = [
    snapshot.services[index],
    snapshot.services[index]?.ports[at?.portIndex ?? -1],
  ];
  return service === undefined || found === undefined
    ? { is: "unknown" }
    : { is: "service", service, port: found };
}

/**
 * A service outside the client's Sidecar scope is reached without routes and rules, provided that
 * the client may reach unknown destinations.
 */
function serviceInScope(
  { snapshot }: MeshView,
  at: ServiceAt,
  client: ClientView | undefined,
): ResolvedDestination {
  const service = snapshot.services[at.service];
  const port = service?.ports[at.portIndex];
  if (service === undefined || port === undefined) return { is: "unknown" };
  if (client?.isHidden(at) !== true) return { is: "service", service, port };
  const { bare, name } = port;
  if (bare === undefined || client.outboundPolicy === "registry_only") return { is: "unknown" };
  const tcpRoutes = [defaultTcpRoute(bare)];
  const plain = { port: at.port, name, protocol: "tcp", httpRoutes: [], tcpRoutes } as const;
  return { is: "service", service, port: { ...plain, cluster: bare } };
}

/** True if the client is restricted to its Sidecar scope and no service in it has this endpoint. */
function isOutOfScope(client: ClientView, { address, port }: OriginalDestination): boolean {
  if (client.outboundPolicy === "allow_any" || !client.isLimited) return false;
  const { snapshot, tables } = client.mesh;
  return tables.endpointsAt(address, port).every((endpoint) => {
    const cluster = snapshot.clusters[tables.clusterOfEndpoint(endpoint) ?? -1];
    return cluster === undefined || client.isHidden(cluster);
  });
}

/**
 * True if REGISTRY_ONLY now rejects the destination of an open connection, because it is external
 * or a Sidecar hides it. A service or endpoint that was merely removed does not count, so that its
 * connections can finish. `named` is the service of the connection's SNI or Host.
 */
export function isNowBlocked(
  client: ClientView,
  original: OriginalDestination,
  named: ServiceAt | undefined,
  wasExternal: boolean,
): boolean {
  if (client.outboundPolicy !== "registry_only") return false;
  if (resolveDestination(client.mesh, original, client).is !== "unknown") return false;
  if (resolveDestination(client.mesh, original).is !== "unknown") return true;
  return named === undefined ? wasExternal : client.isHidden(named);
}

/** Finds a local endpoint at an address of this host that no snapshot lists. */
export function ownEndpointAt(view: MeshView, at: OriginalDestination): number | undefined {
  if (isVirtual(at.address) || view.ownPortAt(at) === undefined) return undefined;
  return view.tables.endpointAt("127.0.0.1", at.port);
}

/**
 * True if a local connection to this port of a local workload is served as an inbound one, under
 * the same policies. Either the agent terminates client TLS there, or the app is not ready.
 * A task becomes ready only if its platform's health checks can reach it.
 */
export function entersDirectly(client: ClientView, original: OriginalDestination): boolean {
  const { mesh: view } = client;
  const own = view.ownPortAt(original);
  if (own === undefined) return false;
  if (own.port.endsTls !== undefined) return true;
  const { selector, probes } = view.snapshot.workloads[own.workload] ?? {};
  const mayBeUnready =
    probes !== undefined || selector?.is === "cgroups" || selector?.is === "container";
  if (!mayBeUnready) return false;
  const endpoint = view.snapshot.endpoints[ownEndpointAt(view, original) ?? -1];
  if (endpoint !== undefined && !endpoint.isUnready) return false;
  // A service with this address, such as a ServiceEntry, keeps its traffic, because it has other
  // endpoints.
  const { is } = resolveDestination(view, original, client);
  return is === "unknown" || is === "endpoint";
}

export function endpointParty({ endpoint }: Target): Party {
  const { workload, namespace, mesh, labels } = endpoint;
  return mesh?.partner === undefined
    ? partyOf(workload, namespace, mesh?.identity, labels)
    : partyOf("", partnerNamespace(mesh.partner), mesh.identity, labels);
}

/**
 * Returns a plan pinned to one endpoint, under the limits of its cluster. It keeps the dialled
 * address, because an endpoint can have several and the app sees which one was used.
 */
export function endpointPlan(
  client: ClientView,
  endpoint: number,
  address?: string,
): ForwardPlan | undefined {
  const { snapshot, tables } = client.mesh;
  const index = tables.clusterOfEndpoint(endpoint);
  const wanted = snapshot.endpoints[endpoint];
  if (index === undefined || wanted === undefined) return undefined;
  if (wanted.mesh?.waypoints !== undefined)
    return plainPlan("direct", client.clusterAt(index, { id: wanted.id, address: wanted.address }));
  const isElsewhere = address !== undefined && address !== wanted.address;
  const cluster =
    isElsewhere || wanted.isUnready || wanted.healthCheck !== undefined
      ? client.clusterAt(index, { id: wanted.id, address: address ?? wanted.address })
      : client.cluster(index);
  const pinned = cluster?.view.targets.find((t) => t.endpoint.id === wanted.id);
  return pinned && plainPlan("direct", cluster, { pinned });
}

export function serviceOf(view: MeshView, destination: ResolvedDestination): Service | undefined {
  if (destination.is === "service") return destination.service;
  if (destination.is !== "endpoint") return undefined;
  const cluster = view.snapshot.clusters[view.tables.clusterOfEndpoint(destination.endpoint) ?? -1];
  return cluster === undefined ? undefined : view.snapshot.services[cluster.service];
}
