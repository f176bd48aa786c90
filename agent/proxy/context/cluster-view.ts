// Builds the view of a snapshot's cluster for one local identity: the address and dial settings of
// each endpoint.

import { isVirtual } from "#agent/base/net/ip-text.ts";
import {
  ALPN_SIDECAR,
  type MeshTarget,
  type OriginalDestination,
  type PlainTarget,
} from "#agent/base/net/net.ts";
import {
  allEndpointsOf,
  type Cluster,
  type Endpoint,
  isIstioPeer,
  isWaypoint,
  type MeshRoute,
} from "#agent/policy/clusters.ts";
import { checkStateOf, withoutFailing } from "#agent/policy/health-checks.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import { ownRoute } from "#agent/policy/lookup/own-route.ts";
import type { InboundAt, Tables } from "#agent/policy/lookup/tables.ts";
import { isDiscoveredName, isNameBelow } from "#agent/policy/match/hosts.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { endpointsAt, type ResolvedHosts } from "#agent/proxy/connection/resolved-hosts.ts";
import { UpstreamPreamble } from "#agent/proxy/connection/upstream-preamble.ts";
import { HashKey } from "#agent/proxy/upstream/hash-key.ts";
import { Target } from "#agent/proxy/upstream/http-upstream.ts";
import {
  ALPN_HBONE,
  ALPN_HTTP,
  ALPN_HTTP2_APP,
  ALPN_OPAQUE,
} from "#agent/proxy/upstream/mesh-alpn.ts";
import { passThroughView, unknownEndpointAt } from "#agent/proxy/upstream/pass-through.ts";
import type { ClusterView, RequestVariant, UndeclaredPort } from "#agent/proxy/upstream/view.ts";
import { groupsFor } from "#agent/resilience/localities.ts";
import { realAddressesOf } from "./real-addresses.ts";

interface Mesh {
  readonly snapshot: Snapshot;
  readonly tables: Tables;
  isOwnAddress(address: string): boolean;
  /** Returns the declared port of this host that the kernel would deliver to. */
  ownPortAt(destination: OriginalDestination, isUdp?: boolean): InboundAt | undefined;
  /** Logs a warning, unless it was logged before. */
  warnOnce(message: string, hint: string): void;
}

/** Dial settings common to all endpoints of a cluster. */
interface DialSettings {
  readonly connectTimeoutMs: number;
  /** The identity whose certificate is presented to other agents. */
  readonly identity: string;
  /**
   * Set for the backend of a GRPCRoute: the agent that writes HTTP/2 to an app behind an agent.
   * The destination's does, unless it relays the port's bytes without parsing them.
   */
  readonly http2By?: "destination" | "client" | undefined;
  /** Settings for the connections that this agent has with an app itself. */
  readonly plain: Pick<PlainTarget, "wireProtocol" | "http2" | "keepalive" | "tls">;
}

/** Restricts a cluster to one endpoint, or to one variant of requests. */
type Part = Pick<ClusterView, "only" | "variant">;

export function clusterView(
  mesh: Mesh,
  cluster: Cluster,
  identity: string,
  hostNames: ResolvedHosts,
  part: Part = {},
): ClusterView {
  const { snapshot } = mesh;
  const { name, balancer, hashTableSize, warmup, outlier, limits, slots, preamble } = cluster;
  const { endsWithHost } = cluster;
  const { only, variant } = part;
  const service = snapshot.services[cluster.service];
  const by = dialSettings(mesh, cluster, identity, variant);
  const { targets: all, names } = targetsOf(mesh, cluster, hostNames, by, part);
  const targets = withoutFailing(all, only === undefined ? snapshot.failing : undefined);
  const caller = snapshot.workloads.find((one) => one.identity === identity);
  const isLogical =
    targets.length > 1 &&
    cluster.endpoints.length === 1 &&
    snapshot.endpoints[cluster.endpoints[0] ?? -1]?.lookup?.takes === "first";
  const groups = isLogical
    ? inOrderOfPriority(targets)
    : groupsFor(
        cluster,
        caller?.labels ?? {},
        targets.map(({ endpoint }) => endpoint),
        () => (caller === undefined ? [] : instancesOf(caller, snapshot)),
      );
  const [hostAddress = ""] = snapshot.host.addresses;
  const hashKey = cluster.hashBy && new HashKey(cluster.hashBy, hostAddress);
  const remake = (changes: Part): ClusterView =>
    clusterView(mesh, cluster, identity, hostNames, { ...part, ...changes });
  const lookups = names.length === 0 ? undefined : { names, renew: () => remake({}) };
  return {
    name,
    service,
    balancer,
    hashKey,
    hashTableSize,
    outlier,
    limits,
    slots,
    targets,
    lookups,
    only,
    variant,
    warmup,
    groups,
    closing: closingOf(
      snapshot,
      cluster,
      all === targets ? [] : all.filter((one) => !targets.includes(one)),
    ),
    endsWithHost,
    serverName: by.plain.tls?.serverName,
    greetings: preamble && new UpstreamPreamble(preamble, hostAddress),
    differs: differsOf(cluster, (one) => remake({ variant: one })),
  };
}

/** See ClusterView.closing. `skipped` are the targets that their HealthCheck excludes. */
const closingOf = (
  { endpoints, failing = {} }: Snapshot,
  { unreadyEndpoints = [] }: Cluster,
  skipped: readonly Target[],
): Endpoint[] => [
  ...unreadyEndpoints
    .flatMap((at) => endpoints[at] ?? [])
    .filter(({ closeAfterDownMs }) => closeAfterDownMs !== undefined),
  ...skipped.flatMap(({ endpoint }) =>
    endpoint.healthCheck?.closesConnections && checkStateOf(endpoint, failing) === "failing"
      ? { ...endpoint, isUnready: true as const }
      : [],
  ),
];

/**
 * Adds mTLS to an endpoint without an agent, if a workload of another host has its address and port.
 * A gateway leaves out a resolved one, because a DNS record must not choose who sees its identity.
 */
function secured(mesh: Mesh, cluster: Cluster, identity: string, endpoint: Endpoint): Endpoint[] {
  const { snapshot, tables } = mesh;
  if (endpoint.mesh || endpoint.host !== undefined || cluster.tls) return [endpoint];
  const at = tables.meshEndpointAt(endpoint) ?? -1;
  const route = snapshot.endpoints[at]?.mesh;
  if (route === undefined) return [endpoint];
  if (endpoint.lookup === undefined || snapshot.gatewayIdentities?.includes(identity) !== true)
    return throughWaypoints({ ...endpoint, mesh: route, lookup: undefined });
  const { service = -1, port } = snapshot.clusters[tables.clusterOfEndpoint(at) ?? -1] ?? {};
  const [entry, own] = [snapshot.services[cluster.service], snapshot.services[service]];
  mesh.warnOnce(
    `${entry?.host} resolves to ${endpoint.id}, a workload of ${own?.host}: gateways do not call it`,
    `in its ServiceEntry, write resolution: DNS and endpoints: [{ address: ${own?.host}, ports: { PORT_NAME: ${port} } }]`,
  );
  return [];
}

/**
 * Returns the instances of a local workload on all hosts: the endpoints of the first service that
 * it backs.
 */
function instancesOf({ ports }: LocalWorkload, { services, clusters, endpoints }: Snapshot) {
  const [own] = ports.flatMap((port) => port.services);
  const port = services[own?.service ?? -1]?.ports.find((one) => one.port === own?.port);
  const indices = clusters[port?.cluster ?? -1]?.endpoints ?? [];
  return indices.flatMap((index) => endpoints[index] ?? []);
}

function differsOf(
  { tls, wireProtocol, isOriginalDst, goesByName }: Cluster,
  view: (variant: RequestVariant) => ClusterView,
): ClusterView["differs"] {
  const byHost = goesByName === true || (tls !== undefined && tls.serverName === undefined);
  const byProtocol = wireProtocol === "client";
  const isAlike = !byHost && !byProtocol && isOriginalDst === undefined;
  return isAlike ? undefined : { byHost, byProtocol, view };
}

/** Returns the targets of all endpoints, and the host names that some of them use. */
function targetsOf(
  mesh: Mesh,
  cluster: Cluster,
  hostNames: ResolvedHosts,
  by: DialSettings,
  { only, variant }: Part,
): { readonly targets: readonly Target[]; readonly names: readonly string[] } {
  const targets: Target[] = [];
  const names = new Set<string>();
  const isHeadless = mesh.snapshot.services[cluster.service]?.instances !== undefined;
  const secure = (endpoint: Endpoint): Endpoint[] => secured(mesh, cluster, by.identity, endpoint);
  const waysTo = (endpoint: Endpoint): Endpoint[] => {
    if (only !== undefined) return throughWaypoints(atOtherAddress(endpoint, only.address));
    return isHeadless ? throughWaypoints(endpoint) : [endpoint];
  };
  for (const index of only === undefined ? cluster.endpoints : allEndpointsOf(cluster)) {
    const endpoint = withLocalPolicy(mesh, namedAs(mesh.snapshot.endpoints[index], variant?.host));
    if (endpoint === undefined || (only !== undefined && endpoint.id !== only.id)) continue;
    if (only !== undefined || endpoint.lookup === undefined)
      targets.push(
        ...waysTo(endpoint)
          .flatMap(secure)
          .map((way) => targetOf(way, by)),
      );
    else {
      names.add(endpoint.address);
      addLookedUp(
        targets,
        endpoint,
        lookedUp(mesh, cluster, endpoint, hostNames).flatMap(secure),
        by,
      );
    }
  }
  return { targets, names: [...names] };
}

/** Returns the ways to a pod's own address: one for each pod of its waypoint, or else the pod itself. */
const throughWaypoints = (endpoint: Endpoint): Endpoint[] =>
  endpoint.mesh?.waypoints?.map(({ address, port, identity }) => ({
    ...endpoint,
    id: `${endpoint.id}@${address}`,
    address,
    mesh: { port, serverName: "", identity, tunnelTo: endpoint.id, isShared: true },
  })) ?? [endpoint];

/** The address may have moved to another host, so its calls show nothing about this host's health. */
const atOtherAddress = (endpoint: Endpoint, address: string): Endpoint => ({
  ...endpoint,
  address,
  slots: { ...endpoint.slots, hostHealth: undefined },
});

/**
 * Replaces the address of a wildcard endpoint with the host name that the request names. Returns
 * undefined if the name does not match.
 */
function namedAs(endpoint: Endpoint | undefined, name = ""): Endpoint | undefined {
  if (endpoint?.address.startsWith("*") !== true) return endpoint;
  if (!isNameBelow(endpoint.address, name)) return undefined;
  return { ...endpoint, id: `${name}:${endpoint.port}`, address: name };
}

/**
 * True if traffic goes to the original destination instead of an endpoint. `original` is undefined
 * if the client connected to this agent directly.
 */
export const goesToOriginal = (
  { isOriginalDst, endpoints }: Cluster,
  original: OriginalDestination | undefined,
): boolean =>
  isOriginalDst === true &&
  (endpoints.length === 0 || (original !== undefined && !isVirtual(original.address)));

/**
 * Returns the view of an ORIGINAL_DST cluster whose target is the client's original
 * destination. A virtual IP stands for its name's real addresses on other hosts.
 */
export function originalView(
  mesh: Mesh,
  cluster: Cluster,
  identity: string,
  hostNames: ResolvedHosts,
  original: OriginalDestination,
): ClusterView {
  const view = clusterView(mesh, cluster, identity, hostNames);
  const only = unknownEndpointAt(original);
  const at = (variant: RequestVariant | undefined): ClusterView => {
    const by = dialSettings(mesh, cluster, identity, variant);
    const { serverName } = by.plain.tls ?? {};
    const differs = differsOf(cluster, at);
    const { addresses, names } = isVirtual(original.address)
      ? realAddressesOf(mesh.tables, hostNames, original)
      : { addresses: [original.address], names: [] };
    const endpoints = addresses
      .filter((address) => address === original.address || !mesh.isOwnAddress(address))
      .map((address) => unknownEndpointAt({ address, port: original.port }))
      .flatMap((endpoint) => secured(mesh, cluster, identity, endpoint));
    return {
      ...view,
      serverName,
      differs,
      only,
      targets: endpoints.map((endpoint) => targetOf(endpoint, by)),
      lookups: names.length === 0 ? undefined : { names, renew: () => at(variant) },
      outlier: undefined,
    };
  };
  return at(undefined);
}

/**
 * Returns the view for an undeclared port of a virtual IP. Its targets are the name's real
 * addresses, in order of priority, so that a client's connections reach the same machine. Each is
 * dialled as if the client had dialled it: a workload's port gets mTLS and its policies.
 */
export function undeclaredPortView(
  mesh: Mesh,
  identity: string,
  hostNames: ResolvedHosts,
  undeclared: UndeclaredPort,
): ClusterView {
  const { tables } = mesh;
  const { address: vip, port, isFromHost, isUdp } = undeclared;
  const view = passThroughView(undeclared);
  const by = { identity, plain: {}, connectTimeoutMs: view.limits.connectTimeoutMs };
  const { addresses, names } = realAddressesOf(tables, hostNames, undeclared);
  const endpoints = addresses.flatMap((address) => {
    const plain = { ...unknownEndpointAt({ address, port }), ...(isUdp ? { isUdp } : {}) };
    if (mesh.ownPortAt(plain, isUdp) !== undefined) return withLocalPolicy(mesh, plain) ?? [];
    if (mesh.isOwnAddress(address)) return isFromHost ? plain : [];
    return withRemotePolicy(mesh, plain);
  });
  const renew = (): ClusterView => undeclaredPortView(mesh, identity, hostNames, undeclared);
  return {
    ...view,
    name: `PassthroughCluster|${tables.passingServiceAt(vip, port)?.host ?? vip}:${port}`,
    undeclared,
    targets: endpoints.map((endpoint) => targetOf(endpoint, by)),
    groups: inOrderOfPriority(endpoints),
    lookups: names.length === 0 ? undefined : { names, renew },
  };
}

const inOrderOfPriority = (targets: readonly unknown[]): ClusterView["groups"] =>
  targets.map((_, at) => ({ priority: at, weight: 1, positions: [at] }));

/**
 * Returns the endpoint of the workload at the same address and port, or else `plain` itself. An
 * address has chosen it, so its readiness closes no connection.
 */
function withRemotePolicy(mesh: Mesh, plain: Endpoint): Endpoint[] {
  const declared = mesh.snapshot.endpoints[mesh.tables.meshEndpointAt(plain) ?? -1];
  return declared === undefined
    ? [plain]
    : throughWaypoints({ ...declared, address: plain.address, closeAfterDownMs: undefined });
}

function dialSettings(
  { snapshot }: Mesh,
  {
    service,
    port,
    limits: { keepalive, connectTimeoutMs },
    http2,
    wireProtocol,
    isGrpc,
    tls,
  }: Cluster,
  identity: string,
  variant: RequestVariant = {},
): DialSettings {
  const { host = "", ports } = snapshot.services[service] ?? {};
  const declared = ports?.find((one) => one.port === port && one.protocol !== "udp");
  const wanted = isGrpc === true ? "http2" : wireProtocol;
  const ofClient = variant.isHttp2 === true ? "http2" : undefined;
  const speaks = wanted === "client" ? ofClient : (wanted ?? declared?.wireProtocol);
  // A wildcard is not a valid SNI.
  const serverName = tls?.serverName ?? variant.host ?? (host.startsWith("*") ? "" : host);
  return {
    identity,
    connectTimeoutMs,
    http2By: isGrpc && (declared?.protocol === "tcp" ? "client" : "destination"),
    plain: {
      ...(speaks === undefined ? {} : { wireProtocol: speaks }),
      ...(speaks === undefined || http2 === undefined ? {} : { http2 }),
      ...((keepalive ?? snapshot.keepalive) && {
        keepalive: { ...snapshot.keepalive, ...keepalive },
      }),
      ...(tls === undefined ? {} : { tls: { ...tls, serverName } }),
    },
  };
}

/**
 * Routes an endpoint that is a local workload through that workload's policies, even if resources
 * specify plaintext (`tls: DISABLE`, or a ServiceEntry with a local address).
 */
function withLocalPolicy(mesh: Mesh, endpoint: Endpoint | undefined): Endpoint | undefined {
  if (endpoint === undefined || endpoint.mesh !== undefined || endpoint.lookup !== undefined)
    return endpoint;
  const own = mesh.ownPortAt(endpoint, endpoint.isUdp);
  if (own === undefined) return endpoint;
  const route = ownRoute(mesh.snapshot, own);
  return route && { ...endpoint, mesh: route };
}

/**
 * Returns the endpoints at a host name's addresses. Those on this host are subject to its policies.
 * Two of them are left out: a name that the client chose, which could bypass the host's firewall,
 * and a port of a gateway, which would forward to itself. A discovered name's addresses count as if
 * the source had listed them, so a workload's port gets mTLS.
 */
function lookedUp(
  mesh: Mesh,
  cluster: Cluster,
  endpoint: Endpoint,
  hostNames: ResolvedHosts,
): Endpoint[] {
  return endpointsAt(endpoint, hostNames.find(endpoint.address)).flatMap((found) => {
    if (!mesh.isOwnAddress(found.address))
      return isDiscoveredName(endpoint.address) ? withRemotePolicy(mesh, found) : found;
    if (cluster.goesByName === true || isGatewayPort(mesh.snapshot, found)) return [];
    return withLocalPolicy(mesh, { ...found, lookup: undefined }) ?? [];
  });
}

const isGatewayPort = (
  { gateways = [], udpGateways = [] }: Snapshot,
  { port, isUdp }: Endpoint,
): boolean => (isUdp === true ? udpGateways : gateways).some(({ at }) => at.appPort === port);

function addLookedUp(
  targets: Target[],
  endpoint: Endpoint,
  all: readonly Endpoint[],
  by: DialSettings,
): void {
  for (const found of all) {
    // If two names resolve to the same address, the first wins.
    if (targets.some((one) => one.endpoint.id === found.id)) continue;
    // If a name is a single endpoint, key its first address by the name, so that its connections
    // survive address changes.
    const key = endpoint.lookup?.takes === "first" && found === all[0] ? endpoint.id : found.id;
    targets.push(targetOf(found, by, key));
  }
}

function targetOf(endpoint: Endpoint, by: DialSettings, key = endpoint.id): Target {
  const { address, port, mesh } = endpoint;
  const { wireProtocol, http2: _terms, tls, ...common } = by.plain;
  const alpn = wireProtocol === "http2" ? "h2" : "http/1.1";
  const app = { is: "plain", address, port } as const;
  const http = { ...app, ...by.plain, ...(tls && { tls: { ...tls, alpn } }) };
  const opaque = { ...app, ...common, ...(tls && { tls }) };
  if (mesh === undefined) return new Target(endpoint, http, opaque, key);
  const via = meshTargetOf(endpoint, mesh, ALPN_OPAQUE, by);
  if (tls !== undefined) return new Target(endpoint, { ...http, via }, { ...opaque, via }, key);
  // A waypoint closes the tunnel to an unknown service before its SETTINGS, which then fails the dial.
  if (isWaypoint(endpoint)) http.http2 = { ...http.http2, awaitsSettings: true };
  // Istio's proxies expect the app's own protocol.
  if (by.http2By === "client" || (wireProtocol === "http2" && isIstioPeer(endpoint)))
    return new Target(endpoint, { ...http, via }, via, key);
  // Requests between agents use HTTP/1.1. The destination's agent translates to the app's protocol.
  const requests = by.http2By === undefined ? ALPN_HTTP : ALPN_HTTP2_APP;
  return new Target(endpoint, meshTargetOf(endpoint, mesh, requests, by), via, key);
}

function meshTargetOf(
  { address, host }: Endpoint,
  mesh: MeshRoute,
  alpn: string,
  { identity, connectTimeoutMs, plain: { keepalive, wireProtocol } }: DialSettings,
): MeshTarget {
  const { serverName, tunnelTo, gateways, isSidecar, otherIdentities = [] } = mesh;
  return {
    is: "mesh",
    address,
    port: mesh.port,
    as: identity,
    serverName,
    alpn: isSidecar ? ALPN_SIDECAR : tunnelTo === undefined ? alpn : ALPN_HBONE,
    ...(isSidecar && mesh.partner && { partnerAlpn: wireProtocol === "http2" ? "h2" : "" }),
    peers: [mesh.identity, ...otherIdentities],
    ...(keepalive && { keepalive }),
    ...(tunnelTo === undefined ? {} : { tunnelTo }),
    ...(gateways === undefined || host === undefined
      ? {}
      : { crossNetwork: { host, gateways, connectTimeoutMs } }),
  };
}
