// One thread's data path: takes accepted connections and carries them, by the snapshot that stands when each begins.
import type { MeshPeer, OriginalDestination, Stream } from "../base/net/net.ts";
import { PolicyLog } from "../observe/logs/policy-log.ts";
import type { Counter } from "../observe/metrics/series.ts";
import type { Cluster } from "../policy/clusters.ts";
import { DEFAULT_RETRY } from "../policy/default-route.ts";
import { isVirtual } from "../policy/match/address-block.ts";
import { isViaGateway } from "../policy/networks.ts";
import type { ResolvedHost } from "../policy/resolved-hosts.ts";
import type { Snapshot } from "../policy/snapshot.ts";
import { ConnectCheckServer } from "./connect-check/server.ts";
import type { Share } from "./connection/caller-shares.ts";
import { callerOfPeer, callerOfProgram, externalCaller } from "./connection/callers.ts";
import type { DataPlaneConfig } from "./connection/config.ts";
import type { DataPlaneDeps } from "./connection/deps.ts";
import { poolText } from "./context/app-cluster.ts";
import {
  type Arrival,
  appClusterName,
  byPeerAuthentication,
  callerOf,
  deniedAt,
  destinationOf,
  inboundFor,
  violatesStrictMtls,
} from "./context/arrival.ts";
import { clusterView, originalView } from "./context/cluster-view.ts";
import { ContainerCallers } from "./context/container-callers.ts";
import { entersDirectly, ownEndpointAt, resolveDestination } from "./context/destination.ts";
import { type ClientView, ClusterCache, clusterKeyOf, MeshView } from "./context/mesh-view.ts";
import { connectorToProvider } from "./context/provider-calls.ts";
import type {
  ProxyContext,
  RefusalReason,
  Refused,
  TerminateTls,
} from "./context/proxy-context.ts";
import { ConcurrencyLimiters } from "./filters/concurrency-limit.ts";
import { ExtAuthzClient } from "./filters/ext-authz/client.ts";
import { createJwtAuthenticators, type JwtAuthenticators } from "./filters/jwt.ts";
import { Mirror } from "./filters/mirror.ts";
import { HttpContext } from "./http/http-context.ts";
import type { HeadView } from "./http/request/head-view.ts";
import { serveInbound } from "./inbound/inbound.ts";
import { serveOutbound } from "./outbound/outbound.ts";
import { ALPN_CONNECT_CHECK } from "./upstream/mesh-alpn.ts";
import { passThroughView } from "./upstream/pass-through.ts";
import type { UpstreamCluster } from "./upstream/upstream-cluster.ts";

/** Fit for a log. */
const LOGGABLE_NAME = /^[a-zA-Z0-9._-]{1,255}$/;
const NO_DESTINATION = { address: "", port: 0 };
/** One more ends the oldest. */
const APP_POOLS_MAX = 4_096;
/** How long a connection that was just made may take to ask, once draining. */
const FIRST_REQUEST_MS = 1_000;
/** For what is under way when a hand-over's limit is reached. */
const FINAL_GRACE_MS = 1_000;
/** After a hand-over, idle HTTP connections stay this long for one more request. */
const IDLE_GRACE_MS = 900_000;
/** For the round trip between the two GOAWAY frames. */
const GOAWAY_MS = 10_000;

export class DataPlane implements ProxyContext {
  readonly config: DataPlaneConfig;
  readonly deps: DataPlaneDeps;
  readonly context: HttpContext;
  readonly clusters: ClusterCache;
  readonly apps: ClusterCache;
  readonly headView: HeadView;
  readonly shares: ConcurrencyLimiters;
  readonly endUsers: JwtAuthenticators;
  readonly containers: ContainerCallers;
  readonly policyLog: PolicyLog;
  readonly extAuthz: ExtAuthzClient;
  readonly mirror: Mirror;
  view: MeshView | undefined;
  /** Takes over what comes for a port that this agent serves as a gateway. Undefined: it serves none. */
  gateways: ((stream: Stream, port: number, member: string | undefined) => void) | undefined;
  terminateTls: TerminateTls | undefined;
  /** A successor accepts new connections. */
  isReplaced = false;
  readonly #refused = new Map<RefusalReason, Counter>();
  readonly directConnections: Counter;

  constructor(config: DataPlaneConfig, deps: DataPlaneDeps) {
    this.config = config;
    this.deps = deps;
    this.context = new HttpContext(config, deps);
    this.clusters = new ClusterCache(this.context);
    this.apps = new ClusterCache(this.context, APP_POOLS_MAX);
    this.shares = new ConcurrencyLimiters(deps);
    this.headView = this.context.headView;
    this.endUsers = createJwtAuthenticators(deps);
    this.containers = new ContainerCallers(deps.wheel);
    this.policyLog = new PolicyLog(deps);
    this.mirror = new Mirror(this.context);
    this.extAuthz = new ExtAuthzClient({
      ...deps,
      responseHead: this.context.responseHead,
      soon: (task) => deps.http2.soon(task),
      connect: (stream, authority, workload) => {
        const client = this.view?.client(workload);
        const serve = client && connectorToProvider(this, client, authority, DEFAULT_RETRY);
        if (typeof serve === "function") serve(stream);
        else stream.reset();
      },
    });
    this.directConnections = deps.metrics.counter("ironmesh_listener_dialled_total");
  }

  get openConnections(): number {
    return this.context.open.size;
  }

  /** Lets connections between two requests go to another thread, `most` at most; returns how many went. */
  release(most: number, mayGo: (fd: number) => boolean): number {
    let released = 0;
    for (const connection of this.context.open.all()) {
      if (released >= most) break;
      if (connection.release?.(mayGo) === true) released++;
    }
    return released;
  }

  /** New connections and new requests use it; requests under way end by the one they began with. Opaque connections that it no
   *  longer admits are cut. */
  swap(snapshot: Snapshot): void {
    this.deps.decisions.update(snapshot.host.name, snapshot);
    this.endUsers.update(
      snapshot.workloads.flatMap(({ tokenRules }) => (tokenRules ? [tokenRules] : [])),
    );
    const view = new MeshView(snapshot, this.clusters);
    this.context.pathNormalization = snapshot.pathNormalization;
    this.view = view;
    this.extAuthz.update(snapshot.workloads);
    for (const name of this.clusters.clusterNames) view.tables.openCluster(name);
    const clustersByKey = new Map(
      view.snapshot.clusters.map((cluster) => [clusterKeyOf(cluster), cluster]),
    );
    const ports = inboundNames(snapshot);
    this.clusters.refresh((identity, current) => {
      const cluster = clustersByKey.get(clusterKeyOf(current));
      // Where it was going is nobody's endpoint: what goes there from now on begins anew, under the same limits.
      if (cluster?.isOriginalDst === true && current.only !== undefined) return undefined;
      if (cluster === undefined) return undefined;
      return clusterView(view, cluster, identity, this.context.names, current);
    });
    this.apps.refresh((_, current) =>
      ports.get(current.name) === current.settings ? current : undefined,
    );
    for (const connection of this.context.open.all()) connection.onSnapshotChanged();
  }

  /** What host names of endpoints stand for by now. Who waits for one goes on. */
  onNamesResolved(resolved: readonly ResolvedHost[]): void {
    for (const one of resolved) this.context.names.update(one);
    const changed = new Set(resolved.map(({ name }) => name));
    this.clusters.refresh((_, current) => {
      const { lookups } = current;
      return lookups?.names.some((name) => changed.has(name)) ? lookups.renew() : current;
    });
  }

  /** Local identities whose certificates were replaced. Pooled connections are made anew with them, long before the old ones
   *  expire; tunnels and requests under way live on. */
  onCertificatesRenewed(identities: ReadonlySet<string>): void {
    this.clusters.renew(identities);
  }

  /** Idle pooled streams that keep a connection from ending are closed. */
  closeRetiring(): void {
    this.clusters.closeRetiring();
  }

  /** From a workload's own listener (index into snapshot.workloads); undefined: a process of no workload (15001). */
  acceptOutbound(
    stream: Stream,
    original: OriginalDestination | undefined,
    workload: number | undefined,
  ): void {
    if (original === undefined || this.isListener(original.port)) {
      this.#rejectDirectConnection(stream, original);
      return;
    }
    const { view: now, context, deps } = this;
    if (now !== undefined && entersDirectly(now.client(workload), original)) {
      const caller = now.client(workload).identity;
      this.#acceptInbound(stream, { is: "plain", ...original, isOwn: true, caller });
      return;
    }
    const userOf = () =>
      deps.userOf({ address: stream.peerAddress, port: stream.peerPort }, original);
    const caller = now && callerOfProgram(context.shares, now.client(workload), userOf);
    const view = this.#admit(stream, original, caller);
    if (view === undefined) return;
    const isKnown = resolveDestination(view, original, view.client(workload)).is !== "stranger";
    if (isKnown || this.#isReachable(stream, view, original))
      serveOutbound(this, view, stream, original, workload);
    this.context.dropClaim();
  }

  /** Neither a service nor an endpoint: somebody outside of the mesh, unless the kernel would deliver it to this very host, past the
   *  policy of the workload that listens there. Virtual addresses are local routes, so those without a service are refused; a
   *  declared port is guarded on every address of the host, also on one that no snapshot names (a second address of lo, one that
   *  came a moment ago). */
  #isReachable(stream: Stream, view: MeshView, original: OriginalDestination): boolean {
    if (isVirtual(original.address)) {
      this.refuse(stream, "no_service", { destination: original });
      return false;
    }
    if (view.ownPortAt(original) === undefined || ownEndpointAt(view, original) !== undefined)
      return true;
    this.refuse(stream, "not_declared", { destination: original });
    return false;
  }

  /** Somebody dials a listener of ours: a loop, or an identity to be borrowed. */
  #rejectDirectConnection(stream: Stream, destination: OriginalDestination | undefined): void {
    this.directConnections.add();
    this.#cut(stream, "listener_dialled", { destination: destination ?? NO_DESTINATION });
  }

  /** 15006: plaintext to a declared app port, from another host or from this one. */
  acceptInbound(stream: Stream, original: OriginalDestination | undefined): void {
    if (original === undefined || this.isListener(original.port)) {
      this.#rejectDirectConnection(stream, original);
      return;
    }
    this.#acceptInbound(stream, { is: "plain", ...original });
  }

  /** 15007: a container of this host. It calls as the workload that it belongs to, or else as the host. */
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
    if (original === undefined || view?.ownPortAt(original) === undefined)
      this.acceptOutbound(stream, original, workload);
    // The app is to see the container's address, so the agent does not call itself.
    else
      this.#acceptInbound(stream, {
        is: "plain",
        ...original,
        caller: view.client(workload).identity,
      });
  }

  /** 15008: stream.mesh is set, its peer's identity proven. */
  acceptMesh(stream: Stream): void {
    const { serverName = "", alpn = "", at } = stream.mesh ?? {};
    this.#acceptInbound(stream, { is: "mesh", serverName, alpn, at });
  }

  /** On a port that this agent serves as a gateway: `serve` takes the connection over, or refuses it. */
  acceptGateway(stream: Stream, serve: (view: MeshView) => void): void {
    const view = this.#admit(stream, NO_DESTINATION);
    if (view === undefined) return;
    serve(view);
    this.context.dropClaim();
  }

  /** 15008, of a peer that is no agent: `serve` takes it over, in which each tunnel is a connection. */
  acceptTunnels(stream: Stream, serve: (peer: MeshPeer) => void): void {
    const { mesh } = stream;
    if (mesh === undefined || this.#admit(stream, NO_DESTINATION) === undefined) return;
    // A gateway between networks passes on calls of the port in that name, and tunnels would reach the others.
    if (isViaGateway(mesh))
      this.refuse(stream, "tunnels_by_gateway", { destination: NO_DESTINATION });
    else serve(mesh);
    this.context.dropClaim();
  }

  /** 15008: it never became a connection; the peer has proven nothing. */
  handshakeRefused(reason: string, address: string, serverName: string): void {
    const arrival: Arrival = { is: "mesh", serverName, alpn: "", at: undefined };
    const inbound = this.view && inboundFor(this.view, arrival);
    // A name that nobody here has is the peer's own text.
    const unknownTarget = {
      workload: undefined,
      service: undefined,
      destination: { address: LOGGABLE_NAME.test(serverName) ? serverName : "", port: 0 },
    };
    this.deps.decisions.record({
      cause: "connection",
      by: reason,
      ...(inbound === undefined ? unknownTarget : deniedAt(inbound)),
      caller: { identity: undefined, address },
      request: undefined,
    });
  }

  #acceptInbound(stream: Stream, arrival: Arrival): void {
    const destination = destinationOf(arrival);
    const view = this.#admit(stream, destination);
    if (view === undefined) return;
    const inbound = inboundFor(view, arrival);
    if (this.deps.log.isDebug)
      this.deps.log.debug("inbound connection accepted", {
        from: `${stream.peerAddress}:${stream.peerPort}`,
        identity: callerOf(arrival, stream).identity ?? "none",
        by: arrival.is,
        workload: inbound && `${inbound.workload.namespace}/${inbound.workload.name}`,
        port: inbound?.at.port.appPort,
      });
    if (inbound === undefined) this.refuse(stream, "not_declared", { destination });
    else if (inbound.workload.selector.is === "agent" && stream.mesh?.alpn !== ALPN_CONNECT_CHECK)
      this.#enterGateway(stream, inbound.at.port.appPort, callerOf(arrival, stream).identity);
    else if (stream.mesh?.alpn === ALPN_CONNECT_CHECK)
      new ConnectCheckServer(this, arrival, stream);
    else if (violatesStrictMtls(callerOf(arrival, stream), inbound.at.port)) {
      this.refuse(stream, "plaintext_to_strict", {
        ...deniedAt(inbound),
        ...byPeerAuthentication(inbound),
      });
    } else serveInbound(this, inbound, arrival, stream);
    this.context.dropClaim();
  }

  /** The agent itself is behind that port. */
  #enterGateway(stream: Stream, port: number, member: string | undefined): void {
    if (this.gateways !== undefined) this.gateways(stream, port, member);
    else this.refuse(stream, "not_declared", { destination: { address: "", port } });
  }

  #admit(
    stream: Stream,
    destination: OriginalDestination,
    caller: Share = this.#callerOf(stream),
  ): MeshView | undefined {
    if (this.view === undefined) this.refuse(stream, "no_snapshot", { destination });
    else if (!this.context.claimCapacity(caller)) this.refuse(stream, "too_many", { destination });
    else return this.view;
    return undefined;
  }

  /** Of a connection from elsewhere. */
  #callerOf(stream: Stream): Share {
    const { shares } = this.context;
    return stream.mesh === undefined
      ? externalCaller(shares, stream)
      : callerOfPeer(shares, stream.mesh, stream);
  }

  /** Another thread let a caller in beyond the limit. */
  shed(): void {
    this.context.shares.shed();
  }

  isListener(port: number): boolean {
    return (
      this.config.listenerPorts.includes(port) || this.view?.tables.isListenerPort(port) === true
    );
  }

  refuse(stream: Stream, reason: RefusalReason, what: Refused): void {
    let counter = this.#refused.get(reason);
    if (counter === undefined) {
      counter = this.deps.metrics.counter("ironmesh_connections_refused_total", { reason });
      this.#refused.set(reason, counter);
    }
    counter.add();
    this.#cut(stream, reason, what);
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
    stream.reset();
  }

  passThrough(client: ClientView, original: OriginalDestination): UpstreamCluster {
    const view = passThroughView(original);
    return this.clusters.get(client.identity, view.name, () => view);
  }

  toOriginal(
    client: ClientView,
    cluster: Cluster,
    original: OriginalDestination,
  ): UpstreamCluster | undefined {
    if (isVirtual(original.address) || client.mesh.ownPortAt(original) !== undefined)
      return undefined;
    const key = `${clusterKeyOf(cluster)} ${original.address} ${original.port}`;
    return this.clusters.get(client.identity, key, () =>
      originalView(client.mesh, cluster, client.identity, this.context.names, original),
    );
  }

  /** Some host went down or came back: the slots say which. */
  hostsChanged(): void {
    this.clusters.hostsChanged();
    for (const connection of this.context.open.all()) connection.hostsChanged?.();
  }

  sample(percent: number): boolean {
    return this.deps.random.unit() * 100 < percent;
  }

  /** Idle connections end now, others with what is under way; what is left after drainTimeoutMs is cut. `sparesMovable`: except
   *  relays that can move to a successor. */
  drain(sparesMovable = false): void {
    this.context.isDraining = true;
    this.#endIdle();
    this.deps.wheel.after(this.config.drainTimeoutMs, () => this.cutAll(sparesMovable));
  }

  /** A successor accepts from now on. Whoever asks once more on a connection that is open is answered, with `connection: close`: nothing
   *  is ended under a client's hands. After IDLE_GRACE_MS no new request begins. Streams go on until `limitMs`, which may be Infinity. */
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

  /** `sparesMovable`: see drain(). */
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

/** Local apps by the names of their clusters, with their limits. */
function inboundNames({ workloads }: Snapshot): Map<string, string> {
  const names = new Map<string, string>();
  for (const { name, namespace, ports } of workloads) {
    for (const port of ports) names.set(appClusterName(port, { name, namespace }), poolText(port));
  }
  return names;
}
