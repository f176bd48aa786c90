// The data plane of one thread: admits accepted connections and dispatches them to the inbound,
// outbound or gateway path. Each connection starts with the snapshot that is current at that time.
// Also implements draining.

import { type Budget, KeyedRateLimiter } from "#agent/base/keyed-rate-limiter.ts";
import { isVirtual } from "#agent/base/net/ip-text.ts";
import type { MeshPeer, OriginalDestination, Stream } from "#agent/base/net/net.ts";
import { MARK } from "#agent/base/net/stream-capabilities.ts";
import { faultOfDenial } from "#agent/base/statistics/call-fault.ts";
import { CallRecorder } from "#agent/observe/calls/call-recorder.ts";
import { PolicyLog } from "#agent/observe/logs/policy-log.ts";
import type { Counter } from "#agent/observe/metrics/series.ts";
import { violatesStrictMtls } from "#agent/policy/authz/authorize.ts";
import type { Cluster } from "#agent/policy/clusters.ts";
import { isViaGateway } from "#agent/policy/networks.ts";
import type { ResolvedHost } from "#agent/policy/resolved-hosts.ts";
import type { DynamicPeer, Snapshot } from "#agent/policy/snapshot.ts";
import { findListeningPeer } from "./connect-check/dynamic-ports.ts";
import { ConnectCheckServer } from "./connect-check/server.ts";
import type { Share } from "./connection/caller-shares.ts";
import { callerOfPeer, callerOfProgram, externalCaller } from "./connection/callers.ts";
import type { DataPlaneConfig } from "./connection/config.ts";
import type { DataPlaneDeps } from "./connection/deps.ts";
import { poolText } from "./context/app-cluster.ts";
import {
  type Arrival,
  appClusterName,
  appTarget,
  byPeerAuthentication,
  callerOf,
  deniedAt,
  destinationOf,
  type Inbound,
  inboundFor,
  loggableIdentity,
} from "./context/arrival.ts";
import { ClientChanges } from "./context/client-changes.ts";
import { clusterView, originalView, undeclaredPortView } from "./context/cluster-view.ts";
import { ContainerCallers } from "./context/container-callers.ts";
import { entersDirectly, ownEndpointAt, resolveDestination } from "./context/destination.ts";
import { dynamicOwnerAt, dynamicPeersAt } from "./context/dynamic-ports.ts";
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
import { assignInbound, assignToClient } from "./context/stream-groups.ts";
import { FilterChains, HTTP_FILTERS } from "./filters/chain.ts";
import { HttpContext } from "./http/http-context.ts";
import type { HeadView } from "./http/request/head-view.ts";
import { serveInbound } from "./inbound/inbound.ts";
import { detectSidecar, mayBeSidecar } from "./inbound/sidecar.ts";
import { inboundFamily } from "./inbound/tcp.ts";
import { relayToDynamicPort } from "./outbound/dynamic-ports.ts";
import { serveOutbound } from "./outbound/outbound.ts";
import { countRefused } from "./outbound/refused-connection.ts";
import { ALPN_CONNECT_CHECK } from "./upstream/mesh-alpn.ts";
import { passThroughView } from "./upstream/pass-through.ts";
import type { UpstreamCluster } from "./upstream/upstream-cluster.ts";

/** Matches server names that are safe to log. */
const LOGGABLE_NAME = /^[a-zA-Z0-9._-]{1,255}$/;
const NO_DESTINATION = { address: "", port: 0 };
/** Maximum number of connection pools to local apps. Adding one more evicts the oldest. */
const APP_POOLS_MAX = 4_096;
/** While draining, the time that a new connection gets to send its first request. */
const FIRST_REQUEST_MS = 1_000;
/** Extra time for in-flight requests after the hand-over's time limit. */
const FINAL_GRACE_MS = 1_000;
/** After a hand-over, idle HTTP connections stay this long for one more request. */
const IDLE_GRACE_MS = 900_000;
/** Time allowed for the round trip between the two GOAWAY frames. */
const GOAWAY_MS = 10_000;
/** Every operator can cause denials, which must not fill a disk or evict other audit records. */
const USER_DENIALS: Budget = { burst: 20, refillMs: 1_000 };

export class DataPlane implements ProxyContext {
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
  /**
   * Handles connections to ports that this agent serves as a gateway. Undefined: the agent runs no
   * gateway.
   */
  gateways: ((stream: Stream, port: number, member: string | undefined) => void) | undefined;
  terminateTls: TerminateTls | undefined;
  isInDoubt: ProxyContext["isInDoubt"] = () => false;
  /** True once a successor process accepts the new connections. */
  isReplaced = false;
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

  /**
   * Accepts a connection on an outbound listener. `workload` is an index into snapshot.workloads,
   * or undefined for a process that belongs to no workload (port 15001).
   */
  acceptOutbound(
    stream: Stream,
    original: OriginalDestination | undefined,
    workload: number | undefined,
    is: "tcp" | "container" = "tcp",
  ): void {
    if (original === undefined || this.isListener(original.port)) {
      this.#rejectDirectConnection(stream, original);
      return;
    }
    const client = this.view?.client(workload);
    if (client === undefined) {
      this.refuse(stream, "no_snapshot", { destination: original });
      return;
    }
    assignToClient(this, stream, client);
    if (!this.#identify(stream, client, original, is)) return;
    const isEgressListener = client.listenerAt(original) !== undefined;
    const dynamicOwner = isEgressListener ? undefined : dynamicOwnerAt(this, original);
    if (dynamicOwner !== undefined || entersDirectly(client, original)) {
      const from = { caller: client.identity, isFromContainer: is === "container" };
      this.#acceptInbound(stream, { is: "plain", ...original, isOwn: true, ...from, dynamicOwner });
      return;
    }
    const peers = isEgressListener ? undefined : dynamicPeersAt(client.mesh, original);
    if (peers === undefined) this.#serveOutbound(stream, original, client);
    else this.#findDynamicPeer(stream, original, client, peers);
  }

  /** Tracks a local client, or rejects it and returns false. */
  #identify(
    stream: Stream,
    client: ClientView,
    to: OriginalDestination,
    is: "tcp" | "container",
  ): boolean {
    const socket = { from: { address: stream.peerAddress, port: stream.peerPort }, to, is };
    const isInDoubt = this.isInDoubt(client, socket, false);
    if (isInDoubt) {
      countRefused(this, client, resolveDestination(client.mesh, to, client), to, "no_identity");
      this.refuse(stream, "no_identity", { destination: to });
    } else this.clientChanges.track(stream, client, socket);
    return !isInDoubt;
  }

  /** Repeats the query for the SYN, which ran on another thread, or not at all in mode `all`. */
  #findDynamicPeer(
    stream: Stream,
    to: OriginalDestination,
    client: ClientView,
    peers: readonly DynamicPeer[],
  ): void {
    stream.pause();
    findListeningPeer(this, client.mesh, peers, { to }, (found) => {
      stream.resume();
      if (!stream.isOpen) return;
      const now = this.view?.clientOf(client) ?? client;
      if (found === "no_reply" && client.workload !== undefined)
        this.refuse(stream, "no_healthy_upstream", { destination: to, identity: now.identity });
      else this.#serveOutbound(stream, to, now, typeof found === "string" ? undefined : found);
    });
  }

  #serveOutbound(
    stream: Stream,
    original: OriginalDestination,
    client: ClientView,
    peer?: DynamicPeer,
  ): void {
    const { context, deps } = this;
    const userOf = () =>
      deps.ownerOf({ address: stream.peerAddress, port: stream.peerPort }, original)?.uid;
    const view = this.#admit(stream, original, callerOfProgram(context.shares, client, userOf));
    if (view === undefined) return;
    const isKnown = resolveDestination(view, original, client).is !== "unknown";
    if (peer !== undefined) relayToDynamicPort(this, client, peer, stream, original);
    else if (isKnown || this.#isReachable(stream, view, original))
      serveOutbound(this, view, stream, original, client.workload);
    context.dropClaim();
  }

  /**
   * Checks a destination that is neither a service nor an endpoint, and rejects the connection if
   * it is not allowed. Such a destination is external, unless the kernel would deliver it to this
   * host, which would bypass the listening workload's policy. Virtual IPs are local routes, so
   * those that pass nothing through are rejected. A declared port is protected on every address of the
   * host, including addresses that no snapshot lists (a second address on lo, or one just added).
   */
  #isReachable(stream: Stream, view: MeshView, original: OriginalDestination): boolean {
    if (view.isMeshOnly(original)) {
      this.refuse(stream, "no_service", { destination: original });
      return false;
    }
    if (view.ownPortAt(original) === undefined || ownEndpointAt(view, original) !== undefined)
      return true;
    this.refuse(stream, "not_declared", { destination: original });
    return false;
  }

  /**
   * Rejects a direct connection to one of our listeners. It is either a loop or an attempt to
   * borrow an identity.
   */
  #rejectDirectConnection(stream: Stream, destination: OriginalDestination | undefined): void {
    this.directConnections.add();
    this.#cut(stream, "direct_to_listener", { destination: destination ?? NO_DESTINATION });
  }

  /** Port 15006: accepts plaintext to a declared app port, from another host or from this one. */
  acceptInbound(stream: Stream, original: OriginalDestination | undefined): void {
    if (original === undefined || this.isListener(original.port)) {
      this.#rejectDirectConnection(stream, original);
      return;
    }
    const dynamicOwner = dynamicOwnerAt(this, original);
    this.#acceptInbound(stream, { is: "plain", ...original, dynamicOwner });
  }

  /**
   * Port 15007: accepts a connection from a local container. It gets the identity of the
   * container's workload, or else that of the host.
   */
  acceptContainer(stream: Stream, original: OriginalDestination | undefined): void {
    const { view, containers } = this;
    const { peerAddress } = stream;
    if (view === undefined || containers.isKnown(view, peerAddress)) {
      this.#acceptContainer(stream, original);
      return;
    }
    stream.pause();
    containers.wait(peerAddress, () => {
      stream.resume();
      if (stream.isOpen) this.#acceptContainer(stream, original);
    });
  }

  #acceptContainer(stream: Stream, original: OriginalDestination | undefined): void {
    const { view } = this;
    const workload = view && this.containers.workloadOf(view, stream.peerAddress);
    if (original === undefined || view?.ownPortAt(original) === undefined) {
      this.acceptOutbound(stream, original, workload, "container");
      return;
    }
    const client = view.client(workload);
    if (!this.#identify(stream, client, original, "container")) return;
    // The app must see the container's address, so the agent does not connect to itself.
    const caller = client.identity;
    this.#acceptInbound(stream, { is: "plain", ...original, caller, isFromContainer: true });
  }

  /** Port 15008: accepts an mTLS connection. stream.mesh is set and the peer is authenticated. */
  acceptMesh(stream: Stream): void {
    const { serverName = "", alpn = "", at } = stream.mesh ?? {};
    this.#acceptInbound(stream, { is: "mesh", serverName, alpn, at });
  }

  /** Accepts a connection on a gateway port. `serve` must take over the connection or reject it. */
  acceptGateway(stream: Stream, serve: (view: MeshView) => void): void {
    const view = this.#admit(stream, NO_DESTINATION);
    if (view === undefined) return;
    serve(view);
    this.context.dropClaim();
  }

  /**
   * Port 15008: accepts an HBONE connection from a peer that is not an agent. `serve` takes it
   * over; each tunnel counts as a connection.
   */
  acceptTunnels(stream: Stream, serve: (peer: MeshPeer) => void): void {
    const { mesh } = stream;
    if (mesh === undefined || this.#admit(stream, NO_DESTINATION) === undefined) return;
    // A cross-network gateway forwards traffic only for the port in the server name. Tunnels could
    // reach other ports, unless they are a user's.
    if (isViaGateway(mesh) && mesh.user === undefined)
      this.refuse(stream, "tunnels_by_gateway", { destination: NO_DESTINATION });
    else serve(mesh);
    this.context.dropClaim();
  }

  /** Port 15008: records a failed TLS handshake. The peer is not authenticated. */
  handshakeRefused(reason: string, address: string, serverName: string, claimed = ""): void {
    const arrival: Arrival = { is: "mesh", serverName, alpn: "", at: undefined };
    const inbound = this.view && inboundFor(this.view, arrival);
    // An unknown server name is untrusted text from the peer.
    const unknownTarget = {
      workload: undefined,
      service: undefined,
      destination: { address: LOGGABLE_NAME.test(serverName) ? serverName : "", port: 0 },
    };
    this.deps.decisions.record({
      cause: "connection",
      by: reason,
      ...(inbound === undefined ? unknownTarget : deniedAt(inbound)),
      caller: { identity: loggableIdentity(claimed), address },
      request: undefined,
    });
  }

  /** `isInspected`: detectSidecar() has run. The connection is admitted again, under its identity. */
  #acceptInbound(stream: Stream, arrival: Arrival, isInspected = false): void {
    const destination = destinationOf(arrival);
    const view = this.#admit(stream, destination);
    if (view === undefined) return;
    const inbound = inboundFor(view, arrival) ?? this.releasedPorts.inboundFor(view, arrival);
    if (inbound !== undefined) assignInbound(this, stream, inbound, arrival);
    if (this.deps.log.isDebug)
      this.deps.log.debug("inbound connection accepted", {
        from: `${stream.peerAddress}:${stream.peerPort}`,
        identity: callerOf(arrival, stream).identity ?? "none",
        by: arrival.is,
        workload: inbound && `${inbound.workload.namespace}/${inbound.workload.name}`,
        port: inbound?.at.port.appPort,
      });
    const retry = (): void => this.#acceptInbound(stream, arrival, isInspected);
    if (inbound === undefined) this.refuse(stream, "not_declared", { destination });
    else if (!this.localCallers.admit(stream, arrival))
      this.refuse(stream, "revoked", deniedAt(inbound));
    else if (stream.mesh?.alpn === ALPN_CONNECT_CHECK) this.#checkApp(stream, inbound, arrival);
    else if (!this.#ownsPort(inbound, arrival))
      this.refuse(stream, "not_declared", { destination });
    else if (!this.hostAccess.waits(inbound, stream, retry))
      this.#serveInbound(stream, inbound, arrival, isInspected);
    this.context.dropClaim();
  }

  #serveInbound(stream: Stream, inbound: Inbound, arrival: Arrival, isInspected: boolean): void {
    if (inbound.workload.selector.is === "agent") this.#enterGateway(stream, inbound, arrival);
    else if (arrival.is === "plain" && !isInspected && mayBeSidecar(this, inbound, arrival, stream))
      detectSidecar(this, inbound, arrival, stream, (inspected, found) =>
        this.#acceptInbound(inspected, found, true),
      );
    else if (violatesStrictMtls(callerOf(arrival, stream), inbound.at.port)) {
      const why = byPeerAuthentication(inbound);
      inboundFamily(this, inbound, callerOf(arrival, stream)).denied(faultOfDenial(why));
      this.refuse(stream, "plaintext_to_strict", { ...deniedAt(inbound), ...why });
    } else serveInbound(this, inbound, arrival, stream);
  }

  #checkApp(stream: Stream, inbound: Inbound, arrival: Arrival): void {
    const app = appTarget(inbound, arrival, { address: stream.peerAddress });
    const result = this.#ownsPort(inbound, arrival) ? "up" : "refused";
    new ConnectCheckServer(this.context, app.isDynamic ? result : app, stream);
  }

  /** A peer can name any dynamic port, but must not reach another program that way. */
  #ownsPort(inbound: Inbound, arrival: Arrival): boolean {
    if (!inbound.at.port.isDynamic) return true;
    // The agent may dial another address than the client did.
    const app = appTarget(inbound, arrival, inbound.reached);
    const { namespace, name } = inbound.workload;
    return dynamicOwnerAt(this, app) === `${namespace}/${name}`;
  }

  /** Handles a connection to a port that the agent itself serves. */
  #enterGateway(stream: Stream, inbound: Inbound, arrival: Arrival): void {
    const port = inbound.at.port.appPort;
    const caller = callerOf(arrival, stream);
    const by = this.hostAccess.keptOutBy(inbound, caller);
    if (by !== undefined)
      this.refuse(stream, by, { ...deniedAt(inbound), cause: "authorization", by });
    else if (this.gateways !== undefined) this.gateways(stream, port, caller.identity);
    else this.refuse(stream, "not_declared", { destination: { address: "", port } });
  }

  #admit(
    stream: Stream,
    destination: OriginalDestination,
    caller: Share = this.#callerOf(stream),
  ): MeshView | undefined {
    if (this.view === undefined) this.refuse(stream, "no_snapshot", { destination });
    else if (stream.peerExpiry?.isExpired === true) this.refuse(stream, "expired", { destination });
    else if (!this.context.claimCapacity(caller))
      this.refuse(stream, "connection_limit", { destination });
    else return this.view;
    return undefined;
  }

  /** Returns the share that a connection from another host counts against. */
  #callerOf(stream: Stream): Share {
    const { shares } = this.context;
    return stream.mesh === undefined
      ? externalCaller(shares, stream)
      : callerOfPeer(shares, stream.mesh, stream);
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
    this.#cut(stream, reason, what);
  }

  countRefusal(reason: RefusalReason): void {
    let counter = this.#refused.get(reason);
    if (counter === undefined) {
      counter = this.deps.metrics.counter("ironmesh_connections_refused_total", { reason });
      this.#refused.set(reason, counter);
    }
    counter.add();
  }

  #cut(stream: Stream, reason: string, { identity, ...what }: Refused): void {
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

  /**
   * Starts draining. Idle connections close now, and the others after their in-flight requests. Any
   * left after drainTimeoutMs are reset. With `sparesMovable`, relays that can move to a successor
   * are not reset.
   */
  drain(sparesMovable = false): void {
    this.context.isDraining = true;
    this.#endIdle();
    this.deps.wheel.after(this.config.drainTimeoutMs, () => this.cutAll(sparesMovable));
  }

  /**
   * Starts draining after a successor process has taken over the listeners. A further request on an
   * open connection is served with `connection: close`, so no close races with a client's request.
   * After IDLE_GRACE_MS no new request starts. Streams continue until `limitMs`, which may be
   * Infinity.
   */
  handOver(limitMs: number): void {
    const { wheel } = this.deps;
    this.isReplaced = true;
    this.context.isDraining = true;
    this.clusters.closeIdle();
    this.apps.closeIdle();
    wheel.after(Math.min(limitMs, IDLE_GRACE_MS), () => {
      this.#endIdle();
      wheel.after(GOAWAY_MS, () => {
        for (const connection of this.context.open.all()) connection.refuseNewStreams?.();
      });
    });
    if (Number.isFinite(limitMs)) wheel.after(limitMs + FINAL_GRACE_MS, () => this.cutAll());
  }

  #endIdle(): void {
    this.context.endsIdle = true;
    this.clusters.closeIdle();
    this.apps.closeIdle();
    for (const connection of this.context.open.all()) connection.drain(false);
    this.deps.wheel.after(FIRST_REQUEST_MS, () => {
      for (const connection of this.context.open.all()) connection.drain(true);
    });
  }

  /** Resets all open connections. For `sparesMovable`, see drain(). */
  cutAll(sparesMovable = false): void {
    const { open } = this.context;
    const before = open.size;
    for (const connection of open.all())
      if (!sparesMovable || connection.movable?.canMove !== true) connection.cut();
    if (!this.isReplaced || open.size === before) return;
    const lost = { reason: "old_process_ended" };
    this.deps.metrics.counter("ironmesh_connections_lost_total", lost).add(before - open.size);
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
