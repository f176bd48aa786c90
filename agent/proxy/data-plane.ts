// The data plane of one thread: the state that its connections share, and the swap of snapshots. Each
// connection starts with the snapshot that is current at that time. acceptor.ts admits connections,
// and drain.ts ends them.

import { type Budget, KeyedRateLimiter } from "#agent/base/keyed-rate-limiter.ts";
import { isVirtual } from "#agent/base/net/ip-text.ts";
import type { OriginalDestination, Stream } from "#agent/base/net/net.ts";
import { MARK } from "#agent/base/net/stream-capabilities.ts";
import { CallRecorder } from "#agent/observe/calls/call-recorder.ts";
import { PolicyLog } from "#agent/observe/logs/policy-log.ts";
import type { Counter } from "#agent/observe/metrics/series.ts";
import type { Cluster } from "#agent/policy/clusters.ts";
import type { ResolvedHost } from "#agent/policy/resolved-hosts.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { Acceptor, type AcceptorContext, NO_DESTINATION } from "./acceptor.ts";
import type { DataPlaneConfig } from "./connection/config.ts";
import type { DataPlaneDeps } from "./connection/deps.ts";
import { poolText } from "./context/app-cluster.ts";
import { appClusterName, type Inbound } from "./context/arrival.ts";
import { ClientChanges } from "./context/client-changes.ts";
import { clusterView, originalView, undeclaredPortView } from "./context/cluster-view.ts";
import { ContainerCallers } from "./context/container-callers.ts";
import { HostAccess } from "./context/host-access.ts";
import type { FilterChain, OutboundRequest } from "./context/http-filter.ts";
import { LocalCallers } from "./context/local-callers.ts";
import { type ClientView, ClusterCache, clusterKeyOf, MeshView } from "./context/mesh-view.ts";
import type {
  ProxyContext,
  RefusalReason,
  Refused,
  TerminateTls,
} from "./context/proxy-context.ts";
import { ReleasedPorts } from "./context/released-ports.ts";
import { Drain } from "./drain.ts";
import { FilterChains, HTTP_FILTERS } from "./filters/chain.ts";
import { HttpContext } from "./http/http-context.ts";
import type { HeadView } from "./http/request/head-view.ts";
import { passThroughView } from "./upstream/pass-through.ts";
import type { UpstreamCluster } from "./upstream/upstream-cluster.ts";

/** Maximum number of connection pools to local apps. Adding one more evicts the oldest. */
const APP_POOLS_MAX = 4_096;
/** Every operator can cause denials, which must not fill a disk or evict other audit records. */
const USER_DENIALS: Budget = { burst: 20, refillMs: 1_000 };

export class DataPlane implements AcceptorContext {
  readonly config: DataPlaneConfig;
  readonly deps: DataPlaneDeps;
  readonly context: HttpContext;
  readonly releasedPorts: ReleasedPorts;
  readonly clusters: ClusterCache;
  readonly apps: ClusterCache;
  readonly headView: HeadView;
  readonly containers: ContainerCallers;
  readonly clientChanges: ClientChanges;
  readonly localCallers = new LocalCallers();
  readonly hostAccess: HostAccess;
  readonly policyLog: PolicyLog;
  readonly userDenials: KeyedRateLimiter;
  readonly calls: CallRecorder;
  view: MeshView | undefined;
  viewSinceMs = 0;
  gateways: AcceptorContext["gateways"];
  terminateTls: TerminateTls | undefined;
  isInDoubt: ProxyContext["isInDoubt"] = () => false;
  readonly accept: Acceptor;
  readonly drain: Drain;
  readonly #filterChains: FilterChains;
  readonly #refused = new Map<RefusalReason, Counter>();
  readonly directConnections: Counter;

  constructor(config: DataPlaneConfig, deps: DataPlaneDeps, filters = HTTP_FILTERS) {
    this.config = config;
    this.deps = deps;
    this.context = new HttpContext(config, deps);
    this.releasedPorts = new ReleasedPorts(this.context, () => this.clientChanges);
    this.clusters = new ClusterCache(this.context);
    this.apps = new ClusterCache(this.context, APP_POOLS_MAX);
    this.headView = this.context.headView;
    this.containers = new ContainerCallers(deps.wheel);
    this.clientChanges = new ClientChanges(this);
    this.hostAccess = new HostAccess(deps);
    this.policyLog = new PolicyLog(deps);
    this.userDenials = new KeyedRateLimiter(USER_DENIALS, deps.clock);
    this.calls = new CallRecorder(deps.clock);
    this.#filterChains = new FilterChains(this, filters);
    this.accept = new Acceptor(this);
    this.drain = new Drain(this);
    this.directConnections = deps.metrics.counter("ironmesh_listener_direct_connections_total");
  }

  get openConnections(): number {
    return this.context.open.size;
  }

  /** True if no connection is open. Only a thread that waits to exit may call it. */
  pollDrained(): boolean {
    this.#filterChains.onDrainPoll();
    return this.openConnections === 0;
  }

  /**
   * Releases up to `most` connections that are idle between requests, for another thread to serve.
   * Returns the number released.
   */
  release(most: number, mayGo: (fd: number) => boolean): number {
    let released = 0;
    for (const connection of this.context.open.all()) {
      if (released >= most) break;
      if (connection.release?.(mayGo) === true) released++;
    }
    return released;
  }

  /**
   * Applies a new snapshot to new connections and requests. In-flight requests finish with the
   * snapshot they started with. Opaque connections that the new snapshot denies are reset.
   */
  swap(snapshot: Snapshot): void {
    this.deps.decisions.update(snapshot.host.name, snapshot);
    this.#filterChains.onSnapshot(snapshot);
    const view = new MeshView(snapshot, this.clusters);
    this.context.pathNormalization = snapshot.pathNormalization;
    this.calls.trustDomain = snapshot.trustDomain;
    this.releasedPorts.onSwap(this.view, view);
    this.view = view;
    this.viewSinceMs = this.context.nowMs();
    for (const name of this.clusters.clusterNames) view.tables.openCluster(name);
    const clustersByKey = new Map(
      view.snapshot.clusters.map((cluster) => [clusterKeyOf(cluster), cluster]),
    );
    const ports = inboundNames(snapshot);
    this.clusters.refresh((identity, current) => {
      if (current.undeclared !== undefined)
        return undeclaredPortView(view, identity, this.context.names, current.undeclared);
      const cluster = clustersByKey.get(clusterKeyOf(current));
      // The original destination is not a known endpoint. Drop its entry; later traffic creates a
      // new one with the same limits.
      if (cluster?.isOriginalDst === true && current.only !== undefined) return undefined;
      if (cluster === undefined) return undefined;
      return clusterView(view, cluster, identity, this.context.names, current);
    });
    this.apps.refresh((_, current) =>
      ports.get(current.name) === current.settings ? current : undefined,
    );
    this.localCallers.onSnapshot(snapshot);
    for (const connection of this.context.open.all()) connection.onSnapshotChanged();
  }

  /**
   * Applies new DNS results for the host names of endpoints. Connections that wait for one of these
   * names continue.
   */
  onNamesResolved(resolved: readonly ResolvedHost[]): void {
    for (const one of resolved) this.context.names.update(one);
    const changed = new Set(resolved.map(({ name }) => name));
    this.clusters.refresh((_, current) => {
      const { lookups } = current;
      return lookups?.names.some((name) => changed.has(name)) ? lookups.renew() : current;
    });
  }

  /**
   * Called with the local identities whose certificates were renewed. Pooled connections are
   * replaced long before the old certificates expire. Tunnels and in-flight requests are not
   * affected.
   */
  onCertificatesRenewed(identities: ReadonlySet<string>): void {
    this.clusters.renew(identities);
  }

  /** Closes idle pooled streams that keep a retiring connection open. */
  closeRetiring(): void {
    this.clusters.closeRetiring();
  }

  /** Drops silent connections, because another thread admitted a connection beyond the limit. */
  shed(): void {
    this.context.shares.shed();
  }

  filterChain(inbound: Inbound): FilterChain {
    return this.#filterChains.of(inbound);
  }

  outboundFilterChain(client: ClientView): FilterChain<OutboundRequest> {
    return this.#filterChains.ofOutbound(client);
  }

  isListener(port: number): boolean {
    return (
      this.config.listenerPorts.includes(port) || this.view?.tables.isListenerPort(port) === true
    );
  }

  refuse(stream: Stream, reason: RefusalReason, what: Refused): void {
    this.countRefusal(reason);
    this.cut(stream, reason, what);
  }

  countRefusal(reason: RefusalReason): void {
    let counter = this.#refused.get(reason);
    if (counter === undefined) {
      counter = this.deps.metrics.counter("ironmesh_connections_refused_total", { reason });
      this.#refused.set(reason, counter);
    }
    counter.add();
  }

  cut(stream: Stream, reason: string, { identity, ...what }: Refused): void {
    this.deps.decisions.record({
      cause: "connection",
      by: reason,
      workload: undefined,
      service: undefined,
      ...what,
      caller: { identity: identity ?? stream.mesh?.identity, address: stream.peerAddress },
      destination: what.destination ?? NO_DESTINATION,
      request: undefined,
    });
    // The client's snapshot may still list an endpoint that was removed here, or is unready.
    if (reason === "not_declared" || reason === "not_ready") stream.agent?.mark(MARK.unprocessed);
    stream.reset();
  }

  passThrough(
    { mesh, identity }: ClientView,
    original: OriginalDestination,
    from?: string,
    isUdp = false,
  ): UpstreamCluster {
    const { address, port } = original;
    if (!isVirtual(address)) {
      const view = passThroughView(original);
      return this.clusters.get(identity, view.name, () => view);
    }
    const isFromHost = from !== undefined && mesh.isOwnAddress(from);
    const to = { address, port, isFromHost, isUdp };
    return this.clusters.get(identity, `undeclared ${address} ${port} ${isFromHost} ${isUdp}`, () =>
      undeclaredPortView(mesh, identity, this.context.names, to),
    );
  }

  toOriginal(
    client: ClientView,
    cluster: Cluster,
    original: OriginalDestination,
  ): UpstreamCluster | undefined {
    if (client.mesh.isMeshOnly(original) || client.mesh.ownPortAt(original) !== undefined)
      return undefined;
    const key = `${clusterKeyOf(cluster)} ${original.address} ${original.port}`;
    return this.clusters.get(client.identity, key, () =>
      originalView(client.mesh, cluster, client.identity, this.context.names, original),
    );
  }

  /** Called when a host goes down or recovers. The slots hold the current state. */
  hostsChanged(): void {
    this.clusters.hostsChanged();
    for (const connection of this.context.open.all()) connection.hostsChanged?.();
  }

  sample(percent: number): boolean {
    return this.deps.random.unit() * 100 < percent;
  }
}

/** Maps the cluster name of each local app to its connection pool limits, as text. */
function inboundNames({ workloads }: Snapshot): Map<string, string> {
  const names = new Map<string, string>();
  for (const { name, namespace, ports } of workloads) {
    for (const port of ports) names.set(appClusterName(port, { name, namespace }), poolText(port));
  }
  return names;
}
