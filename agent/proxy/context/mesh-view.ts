// The data plane's view of a snapshot: its lookup tables, and the clusters that each source
// identity may dial. A new view is built for each snapshot. The clusters and their connections
// persist in the ClusterCache.

import { isVirtual } from "#agent/base/net/ip-text.ts";
import type { OriginalDestination } from "#agent/base/net/net.ts";
import type { Slots } from "#agent/base/slots.ts";
import { taskWorkloadOf } from "#agent/contracts/hosts/task-mark.ts";
import type { FlowFamily } from "#agent/observe/metrics/flow-metrics.ts";
import {
  type ConnectionFamily,
  type Party,
  type RequestFamily,
  UNKNOWN_PARTY,
} from "#agent/observe/metrics/request-metrics.ts";
import type { EgressListener, SidecarScope } from "#agent/policy/local-workload.ts";
import { chooseDefaultIdentity } from "#agent/policy/local-workload.ts";
import { hostOf, type ServiceAt } from "#agent/policy/lookup/service-names.ts";
import { type InboundAt, Tables } from "#agent/policy/lookup/tables.ts";
import type { Labels } from "#agent/policy/match/labels.ts";
import type { Destination, HttpRoute } from "#agent/policy/routing.ts";
import { hiddenKey, type Snapshot } from "#agent/policy/snapshot.ts";
import type { Telemetry } from "#agent/policy/telemetry.ts";
import { NO_WORKLOAD } from "#agent/proxy/connection/callers.ts";
import type { ResolvedHosts } from "#agent/proxy/connection/resolved-hosts.ts";
import type { ThreadContext } from "#agent/proxy/connection/thread-context.ts";
import type { RequestHandler } from "#agent/proxy/http/handler.ts";
import { type ForwardPlan, forwardPlan } from "#agent/proxy/http/request/traffic-plan.ts";
import { UpstreamCluster } from "#agent/proxy/upstream/upstream-cluster.ts";
import type { ClusterView } from "#agent/proxy/upstream/view.ts";
import { RolloutGuard, type VersionCount } from "#agent/resilience/rollout-guard.ts";
import { clusterView } from "./cluster-view.ts";

/**
 * A cluster key that is stable across snapshots. The name alone is not unique: a namespace whose
 * DestinationRule overrides a service's own gets a cluster with the same name but its own counter
 * slots.
 */
export const clusterKeyOf = ({ name, slots }: Pick<ClusterView, "name" | "slots">): string =>
  `${name} ${slots?.connections ?? "-"}`;

interface CacheEntry {
  readonly identity: string;
  readonly cluster: UpstreamCluster;
}

/** Maximum cached clusters. The number of destinations outside the mesh is unbounded. */
const CLUSTERS_MAX = 16_384;

/** Caches every cluster that was dialled, by source identity and name. */
export class ClusterCache {
  readonly #context: ThreadContext;
  readonly #entries = new Map<string, CacheEntry>();
  readonly #max: number;
  readonly #warned = new Map<string, true>();
  #refreshedMs = Number.NEGATIVE_INFINITY;

  constructor(context: ThreadContext, max = CLUSTERS_MAX) {
    this.#context = context;
    this.#max = max;
  }

  get names(): ResolvedHosts {
    return this.#context.names;
  }

  get slots(): Slots {
    return this.#context.deps.slots;
  }

  isLocalAddress(address: string): boolean {
    return this.#context.deps.isLocalAddress(address);
  }

  warnOnce(message: string, hint: string): void {
    cached(this.#warned, message, () => {
      this.#context.deps.log.warn(message, { hint });
      return true;
    });
  }

  /** Returns the cached cluster or creates it. `clusterKey` comes from clusterKeyOf(). */
  get(identity: string, clusterKey: string, view: () => ClusterView): UpstreamCluster {
    const key = `${identity} ${clusterKey}`;
    const known = this.#entries.get(key);
    if (known !== undefined) return known.cluster;
    if (this.#entries.size >= this.#max) this.#retireOldest();
    const cluster = new UpstreamCluster(view(), this.#context);
    cluster.waypointSinceMs = this.#refreshedMs;
    this.#entries.set(key, { identity, cluster });
    return cluster;
  }

  /** Names of the cached clusters. */
  get clusterNames(): readonly string[] {
    return [...this.#entries.values()].map(({ cluster }) => cluster.view.name);
  }

  /**
   * Updates the view of each cached cluster. A cluster for which `viewOf` returns undefined is
   * retired.
   */
  refresh(viewOf: (identity: string, current: ClusterView) => ClusterView | undefined): void {
    this.#refreshedMs = this.#context.nowMs();
    for (const [key, { identity, cluster }] of this.#entries) {
      const view = viewOf(identity, cluster.view);
      if (view === cluster.view) continue;
      if (view !== undefined) cluster.update(view);
      else {
        cluster.retire();
        // These refer to the snapshot, and open connections retain the cluster.
        cluster.view = { ...cluster.view, differs: undefined, lookups: undefined };
        this.#entries.delete(key);
      }
    }
  }

  #retireOldest(): void {
    for (const [key, { cluster }] of this.#entries) {
      cluster.retire();
      this.#entries.delete(key);
      return;
    }
  }

  /** Replaces the pooled connections of identities that have new certificates. */
  renew(identities: ReadonlySet<string>): void {
    for (const { identity, cluster } of this.#entries.values())
      if (identities.has(identity)) cluster.renew();
  }

  /** Called when a host goes down or recovers. */
  hostsChanged(): void {
    for (const { cluster } of this.#entries.values()) cluster.hostsChanged();
  }

  /**
   * Called when the peer of a mesh connection drains, or when our certificate for it was renewed.
   */
  closeRetiring(): void {
    for (const { cluster } of this.#entries.values()) cluster.closeRetiring();
  }

  closeIdle(): void {
    for (const { cluster } of this.#entries.values()) cluster.closeIdleNow();
  }
}

export class MeshView {
  readonly snapshot: Snapshot;
  readonly tables: Tables;
  /** The identity that the mesh port presents to a client without SNI, such as ztunnel. */
  readonly defaultIdentity: string;
  readonly #clusterCache: ClusterCache;
  /** Index of the catch-all workload for processes that no other workload selects. */
  readonly #others: number | undefined;
  readonly #clients: (ClientView | undefined)[] = [];
  readonly #guards: (RolloutGuard | undefined)[] = [];
  readonly #requestHandlers = new Map<string, RequestHandler>();
  readonly #requestFamilies = new Map<string, RequestFamily>();
  readonly #connectionFamilies = new Map<string, ConnectionFamily>();
  readonly #flowFamilies = new Map<string, FlowFamily>();
  #httpPorts: Set<number> | undefined;
  #tlsPorts: Set<number> | undefined;

  constructor(snapshot: Snapshot, clusterCache: ClusterCache) {
    this.tables = new Tables(snapshot);
    this.snapshot = this.tables.snapshot;
    this.#clusterCache = clusterCache;
    const others = snapshot.workloads.findIndex(({ selector }) => selector.is === "others");
    this.#others = others < 0 ? undefined : others;
    this.defaultIdentity = chooseDefaultIdentity(snapshot);
  }

  /**
   * `given` is an index into snapshot.workloads, or undefined for a process that no workload
   * selects.
   */
  client(given: number | undefined): ClientView {
    const workload = given ?? this.#others;
    const at = workload === undefined ? 0 : workload + 1;
    const known = this.#clients[at];
    if (known !== undefined) return known;
    const made = new ClientView(this, workload, this.#clusterCache);
    this.#clients[at] = made;
    return made;
  }

  /** `at` is an index into snapshot.rollouts. */
  guard(at: number): RolloutGuard | undefined {
    const rollout = this.snapshot.rollouts?.[at];
    if (rollout !== undefined)
      this.#guards[at] ??= new RolloutGuard(rollout, this.#clusterCache.slots);
    return this.#guards[at];
  }

  /**
   * Returns the declared port of this host that the kernel would deliver to, if any. Virtual IPs
   * are local too, but they denote services.
   */
  ownPortAt({ address, port }: OriginalDestination, isUdp = false): InboundAt | undefined {
    const { tables } = this;
    const at = isUdp ? tables.udpInboundAt(address, port) : tables.inboundAt(address, port);
    return at !== undefined && this.isOwnAddress(address) && !isVirtual(address) ? at : undefined;
  }

  /** True if the kernel would deliver to this host. The snapshot's other addresses may have moved. */
  isOwnAddress(address: string): boolean {
    return (
      this.snapshot.host.addresses[0] === address || this.#clusterCache.isLocalAddress(address)
    );
  }

  warnOnce(message: string, hint: string): void {
    this.#clusterCache.warnOnce(message, hint);
  }

  /** True for a virtual IP that does not pass this port through (Service.undeclaredPorts). */
  isMeshOnly({ address, port }: OriginalDestination): boolean {
    return isVirtual(address) && this.tables.passingServiceAt(address, port) === undefined;
  }

  /**
   * Finds the client of an earlier snapshot by its outbound listener. If that port now belongs to
   * another identity, the connection continues as that of no workload.
   */
  clientOf(before: Pick<ClientView, "outboundPort" | "identity">): ClientView {
    const { outboundPort, identity } = before;
    if (outboundPort === undefined) return this.client(undefined);
    const at = this.snapshot.workloads.findIndex(
      (w) => w.outboundPort === outboundPort && w.identity === identity,
    );
    return this.client(at < 0 ? undefined : at);
  }

  /** True if any service uses, or may use, HTTP on this port. */
  isHttpPort(port: number): boolean {
    this.#httpPorts ??= httpPortsOf(this.snapshot);
    return this.#httpPorts.has(port);
  }

  /** True if any service on this port is selected by SNI. */
  isTlsPort(port: number): boolean {
    this.#tlsPorts ??= tlsPortsOf(this.snapshot);
    return this.#tlsPorts.has(port);
  }

  /** Cached per caller of a local port, however many connections it opens. */
  requestFamily(key: string, make: () => RequestFamily): RequestFamily {
    return cached(this.#requestFamilies, key, make);
  }

  /** Cached for all connections with the same key. */
  requestHandler(key: string, make: () => RequestHandler): RequestHandler {
    return cached(this.#requestHandlers, key, make);
  }

  connectionFamily(key: string, make: () => ConnectionFamily): ConnectionFamily {
    return cached(this.#connectionFamilies, key, make);
  }

  flowFamily(key: string, make: () => FlowFamily): FlowFamily {
    return cached(this.#flowFamilies, key, make);
  }
}

/** Maximum entries of each cache. A full cache is cleared. */
const CACHED_MAX = 4096;

function cached<T>(known: Map<string, T>, key: string, make: () => T): T {
  const found = known.get(key);
  if (found !== undefined) return found;
  if (known.size >= CACHED_MAX) known.clear();
  const made = make();
  known.set(key, made);
  return made;
}

function httpPortsOf({ services, parts }: Snapshot): Set<number> {
  const ports = new Set(parts?.httpPorts);
  for (const service of services) {
    for (const { port, protocol } of service.ports)
      if (protocol !== "tcp" && protocol !== "udp") ports.add(port);
  }
  return ports;
}

const tlsPortsOf = ({ services, parts }: Snapshot): Set<number> =>
  new Set([
    ...(parts?.tlsPorts ?? []),
    ...services.flatMap(({ ports }) => ports.flatMap(({ port, isTls }) => (isTls ? port : []))),
  ]);

/** The mesh as one local identity sees it. */
export class ClientView {
  readonly mesh: MeshView;
  readonly workload: number | undefined;
  readonly identity: string;
  readonly party: Party;
  readonly telemetry: Telemetry | undefined;
  readonly outboundPort: number | undefined;
  /** `NAMESPACE/NAME`. Undefined: no workload. */
  readonly workloadName: string | undefined;
  readonly namespace: string | undefined;
  /** The name of its processes in logs. */
  readonly name: string;
  readonly #clusterCache: ClusterCache;
  readonly #scope: SidecarScope;
  readonly #listeners: readonly EgressListener[] | undefined;
  /**
   * Holds the first `#hiddenCount` keys that the Sidecar scope hides. That list grows when a part
   * of the snapshot is decompressed.
   */
  #hidden: Set<number> | undefined;
  #hiddenCount = 0;
  readonly #clusters: (UpstreamCluster | undefined)[] = [];
  /**
   * The routes of a rule with several matches share their destinations, but not their plans. Weak,
   * because a request to a port that became opaque gets a route of its own.
   */
  readonly #plans = new WeakMap<HttpRoute, Map<Destination, ForwardPlan>>();

  constructor(mesh: MeshView, workload: number | undefined, clusterCache: ClusterCache) {
    const local = workload === undefined ? undefined : mesh.snapshot.workloads[workload];
    this.mesh = mesh;
    this.#scope = local ?? mesh.snapshot.host;
    this.#listeners = local?.listeners;
    this.workload = workload;
    this.telemetry = (local ?? mesh.snapshot.host).telemetry;
    this.identity = local?.identity ?? mesh.snapshot.host.identity;
    this.outboundPort = local?.outboundPort;
    this.namespace = local?.namespace;
    this.workloadName = local && `${local.namespace}/${local.name}`;
    this.name = local === undefined ? NO_WORKLOAD : `workload ${this.workloadName}`;
    this.party =
      local === undefined
        ? { ...UNKNOWN_PARTY, principal: this.identity }
        : partyOf(local.name, local.namespace, local.identity, local.labels);
    this.#clusterCache = clusterCache;
  }

  /** The policy for traffic to destinations outside the client's scope. */
  get outboundPolicy(): Snapshot["outboundPolicy"] {
    return this.#scope.outboundPolicy ?? this.mesh.snapshot.outboundPolicy;
  }

  /** Returns the egress listener that the client's Sidecar defines at this address. */
  listenerAt({ address, port }: OriginalDestination): EgressListener | undefined {
    return this.#listeners?.find((one) => one.port === port && one.address === address);
  }

  /** True if a Sidecar hides any services from this client. */
  get isLimited(): boolean {
    return this.#scope.hides !== undefined;
  }

  /** `service` is an index into snapshot.services; `port` is the service port. */
  isHidden({ service, port }: Pick<ServiceAt, "service" | "port">): boolean {
    const { hides } = this.#scope;
    if (hides === undefined) return false;
    this.#hidden ??= new Set();
    while (this.#hiddenCount < hides.length) this.#hidden.add(hides[this.#hiddenCount++] as number);
    return this.#hidden.has(hiddenKey(service, port));
  }

  cluster(index: number): UpstreamCluster | undefined {
    const known = this.#clusters[index];
    if (known !== undefined) return known;
    const { snapshot } = this.mesh;
    const cluster = snapshot.clusters[index];
    if (cluster === undefined) return undefined;
    const view = () => clusterView(this.mesh, cluster, this.identity, this.#clusterCache.names);
    const made = this.#clusterCache.get(this.identity, clusterKeyOf(cluster), view);
    this.#clusters[index] = made;
    return made;
  }

  /** Returns the cluster for a connection with this SNI. */
  clusterFor(index: number, serverName: string | undefined): UpstreamCluster | undefined {
    const cluster = this.cluster(index);
    const goesByName = this.mesh.snapshot.clusters[index]?.goesByName === true;
    if (cluster === undefined || !goesByName || serverName === undefined) return cluster;
    const { differs } = cluster.view;
    const key = `${clusterKeyOf(cluster.view)} named ${serverName}`;
    return this.#clusterCache.get(
      this.identity,
      key,
      () => differs?.view({ host: serverName }) ?? cluster.view,
    );
  }

  /** Returns the cluster restricted to one endpoint, at another of that endpoint's addresses. */
  clusterAt(
    index: number,
    only: { readonly id: string; readonly address: string },
  ): UpstreamCluster | undefined {
    const cluster = this.mesh.snapshot.clusters[index];
    if (cluster === undefined) return undefined;
    const key = `${clusterKeyOf(cluster)} ${only.id} ${only.address}`;
    return this.#clusterCache.get(this.identity, key, () =>
      clusterView(this.mesh, cluster, this.identity, this.#clusterCache.names, { only }),
    );
  }

  /**
   * Specializes a plan for a request whose Host or protocol determines how the upstream is dialled.
   */
  planFor(plan: ForwardPlan, authority: string, isHttp2: boolean): ForwardPlan {
    const view = plan.cluster?.view;
    const differs = view?.differs;
    if (view === undefined || differs === undefined) return plan;
    const requestHost = hostOf(plan.rewrite?.authority ?? authority).replace(/^\[(.*)\]$/, "$1");
    const host = differs.byHost && requestHost !== view.serverName ? requestHost : "";
    const variant = { host: host || undefined, isHttp2: differs.byProtocol && isHttp2 };
    if (variant.host === undefined && !variant.isHttp2) return plan;
    const pinnedKey = `${view.only?.id} ${view.only?.address}`;
    const key = `${clusterKeyOf(view)} ${pinnedKey} for ${variant.isHttp2} ${host}`;
    const cluster = this.#clusterCache.get(this.identity, key, () => differs.view(variant));
    const id = plan.pinned?.endpoint.id;
    return { ...plan, cluster, pinned: cluster.view.targets.find((one) => one.endpoint.id === id) };
  }

  plan(route: HttpRoute, destination: Destination): ForwardPlan | undefined {
    const known = this.#plans.get(route)?.get(destination);
    if (known !== undefined) return known;
    if (route.action.is !== "forward") return undefined;
    const cluster =
      destination.cluster === undefined ? undefined : this.cluster(destination.cluster);
    const plan = forwardPlan(route, route.action, destination, cluster);
    const version = this.#versionOf(destination);
    const made = version === undefined ? plan : { ...plan, version };
    this.#plans.set(route, (this.#plans.get(route) ?? new Map()).set(destination, made));
    return made;
  }

  #versionOf({ rollout }: Destination): VersionCount | undefined {
    const guard = rollout && this.mesh.guard(rollout.at);
    return rollout?.to === undefined ? guard?.now : guard?.before;
  }
}

/**
 * Tasks are counted under the name of their TaskWorkload, as Istio counts pods under their
 * Deployment, so a new task adds no series.
 */
export function partyOf(
  name: string,
  namespace: string,
  identity: string | undefined,
  labels: Labels,
): Party {
  // Pods and a ServiceEntry's endpoints have no workload name.
  const workload = taskWorkloadOf(name, labels) || name || "unknown";
  return {
    workload,
    namespace: namespace || "unknown",
    principal: identity ?? "unknown",
    app: labels["app"] ?? labels["service.istio.io/canonical-name"] ?? workload,
    version: labels["version"] ?? labels["service.istio.io/canonical-revision"] ?? "unknown",
  };
}
