// Opaque TCP connections of local processes: picks a TCP route and an endpoint, dials with retries,
// and relays the bytes.
//
// Outlier detection counts whether the app was reached. Behind another agent, only the app's first
// byte or its FIN proves that (ADR 99).

import type { Timer } from "#agent/base/clock.ts";
import { type LoggedCall, recordedCall } from "#agent/base/format/logged-call.ts";
import { isVirtual } from "#agent/base/net/ip-text.ts";
import {
  type DialTarget,
  isPrivilegedPort,
  type OriginalDestination,
  type Stream,
} from "#agent/base/net/net.ts";
import { Breakdown, closeOutcomeOf } from "#agent/observe/metrics/breakdown.ts";
import { CallerFamilies } from "#agent/observe/metrics/caller-families.ts";
import type { GatewayMetrics } from "#agent/observe/metrics/gateway-metrics.ts";
import {
  type ConnectionCounters,
  ConnectionFamily,
  type ResponseCounters,
  type Traffic,
  UNKNOWN_PARTY,
} from "#agent/observe/metrics/request-metrics.ts";
import { findListenerSettings, type ListenerSettings } from "#agent/policy/listener-settings.ts";
import { pickDestination, routeTcp, routeTls } from "#agent/policy/lookup/match-route.ts";
import type { Destination, TcpRoute } from "#agent/policy/routing.ts";
import type { ServicePort } from "#agent/policy/snapshot.ts";
import { SYN_RETRIES_MS } from "#agent/proxy/connection/config.ts";
import {
  type ConnectionTimeouts,
  Relay,
  type RelayHooks,
  type RelayStats,
  type RestoredRelay,
  relayStatsOf,
} from "#agent/proxy/connection/relay.ts";
import type { OnFirstByte } from "#agent/proxy/connection/server-first.ts";
import type { PreambleBytes } from "#agent/proxy/connection/upstream-preamble.ts";
import { goesToOriginal } from "#agent/proxy/context/cluster-view.ts";
import { connectionRecord, JUST_OPENED } from "#agent/proxy/context/connection-record.ts";
import {
  endpointParty,
  endpointPlan,
  isNowBlocked,
  type ResolvedDestination,
} from "#agent/proxy/context/destination.ts";
import type { GatewayFacts } from "#agent/proxy/context/gateway-listener.ts";
import { ingressMetrics } from "#agent/proxy/context/ingress-metrics.ts";
import { type ClientView, clusterKeyOf } from "#agent/proxy/context/mesh-view.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import {
  endpointConnection,
  outboundConnection,
} from "#agent/proxy/context/recorded-connection.ts";
import { Failover, REDIAL_PAUSE_MS, silentTunnelMs } from "#agent/proxy/upstream/failover.ts";
import type { Target } from "#agent/proxy/upstream/http-upstream.ts";
import type { UpstreamCluster, Waiter } from "#agent/proxy/upstream/upstream-cluster.ts";
import { vouchFor } from "#agent/resilience/host-health.ts";
import { type Verdict, verdictOfDial } from "#agent/resilience/outlier.ts";
import { isDenial, isLocalDialError } from "#agent/resilience/retry.ts";

/** Maximum failed dials for one connection. Nothing has been sent yet, so a retry is always safe. */
const ATTEMPTS_MAX = 3;
/** The errors of a dial during an outage, or to an agent that is too busy for the handshake. */
const TRANSIENT_ERRORS = ["ETIMEDOUT", "EHOSTUNREACH", "ECONNRESET"];
/** The host's link is down. Such a dial fails at once, but an open connection would wait. */
const NO_ROUTE = "ENETUNREACH";
/** A dial that fails sooner was rejected. This also paces the repeated dials. */
const TRANSIENT_AFTER_MS = 1_500;
/** Shortened connect timeout for a host that gossip reports as down. */
const LOST_TIMEOUT_MS = 200;
/** The route of a connection to a destination that the mesh does not know. */
const PASSTHROUGH = "passthrough";

interface TcpPlan {
  readonly cluster: UpstreamCluster;
  readonly pinned: Target | undefined;
  readonly route: string;
}

/** Information gathered about a connection before it is relayed. */
interface ConnectionHints {
  readonly onFirstByte?: OnFirstByte | undefined;
  /** The SNI of its ClientHello. */
  readonly serverName?: string | undefined;
  /** Called whenever policies change. If absent, only the outbound policy applies. */
  readonly reauthorize?: (() => boolean) | undefined;
  readonly gateway?: GatewayFacts | undefined;
}

export interface OutboundTcpFacts {
  readonly is: "outbound";
  readonly client: Pick<ClientView, "outboundPort" | "identity">;
  readonly original: TcpDestination;
  readonly cluster: { readonly name: string; readonly key: string };
  readonly endpoint: string | undefined;
  readonly route: string;
  readonly gateway: GatewayFacts | undefined;
}

/**
 * Restores a moved connection. It keeps its endpoint, even if routes have changed. Returns why it
 * cannot continue, or undefined.
 */
export function restoreOutboundTcp(
  proxy: ProxyContext,
  client: ClientView,
  facts: OutboundTcpFacts,
  restored: RestoredRelay,
  reauthorize: ConnectionHints["reauthorize"],
): "denied" | "overflow" | undefined {
  const tcpPlan = restorePlan(proxy, client, facts);
  const hints = { reauthorize, gateway: facts.gateway };
  const connection = new OutboundTcp(proxy, client, tcpPlan, restored.down, facts.original, hints);
  if (!connection.reauthorize()) {
    connection.recordLost(restored.moved);
    return "denied";
  }
  if (!tcpPlan.cluster.claimRestored()) return "overflow";
  connection.restore(restored);
  return undefined;
}

export function recordLostOutboundTcp(
  proxy: ProxyContext,
  client: ClientView,
  facts: OutboundTcpFacts,
  { moved, down }: Omit<RestoredRelay, "up">,
): void {
  const tcpPlan = restorePlan(proxy, client, facts);
  new OutboundTcp(proxy, client, tcpPlan, down, facts.original, {}).recordLost(moved);
}

function restorePlan(proxy: ProxyContext, client: ClientView, facts: OutboundTcpFacts): TcpPlan {
  const { clusters } = client.mesh.snapshot;
  const { name, key } = facts.cluster;
  client.mesh.tables.openCluster(name);
  const exact = clusters.findIndex((one) => one.name === name && clusterKeyOf(one) === key);
  const index = exact < 0 ? clusters.findIndex((one) => one.name === name) : exact;
  const cluster = client.cluster(index) ?? proxy.passThrough(client, facts.original);
  const pinned = cluster.view.targets.find(({ endpoint }) => endpoint.id === facts.endpoint);
  return { cluster, pinned, route: facts.route };
}

export function relayOutboundTcp(
  proxy: ProxyContext,
  client: ClientView,
  destination: ResolvedDestination,
  stream: Stream,
  original: OriginalDestination,
  hints: ConnectionHints = {},
): void {
  const tcpPlan = planFor(
    proxy,
    client,
    destination,
    {
      ...original,
      serverName: hints.serverName,
    },
    stream.peerAddress,
  );
  startRelay(proxy, client, tcpPlan, stream, original, hints);
}

/**
 * Relays a connection by a route that the caller has already matched. `route` is undefined if none
 * matched. Returns false if the connection is rejected.
 */
export function relayRoutedTcp(
  proxy: ProxyContext,
  client: ClientView,
  route: TcpRoute | undefined,
  stream: Stream,
  original: OriginalDestination,
  hints: ConnectionHints,
): boolean {
  const wanted = { ...original, serverName: hints.serverName };
  const tcpPlan = route && planForRoute(proxy, client, route.name, route.destinations, wanted);
  return startRelay(proxy, client, tcpPlan, stream, original, hints);
}

/** Returns false if the connection is rejected, as it is without a plan. */
export function startRelay(
  proxy: ProxyContext,
  client: ClientView,
  tcpPlan: TcpPlan | undefined,
  stream: Stream,
  original: OriginalDestination,
  hints: ConnectionHints,
): boolean {
  const { serverName } = hints;
  const about = { destination: original, identity: client.identity, serverName };
  if (tcpPlan === undefined) {
    proxy.refuse(stream, "no_route", about);
    return false;
  }
  const connection = new OutboundTcp(
    proxy,
    client,
    tcpPlan,
    stream,
    { ...original, serverName },
    hints,
  );
  if (!tcpPlan.cluster.claimConnection()) {
    connection.countRefused("UO");
    proxy.refuse(stream, "overflow", about);
    return false;
  }
  connection.begin();
  return true;
}

/** A connection's original destination and SNI. */
interface TcpDestination extends OriginalDestination {
  readonly serverName: string | undefined;
}

function planFor(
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

const planForRoute = (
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

class OutboundTcp implements RelayHooks {
  readonly #proxy: ProxyContext;
  /** The whole ClientView would retain its snapshot for as long as the connection is open. */
  readonly #client: Pick<ClientView, "outboundPort" | "identity" | "party">;
  readonly #settings: ListenerSettings | undefined;
  readonly #tcpPlan: TcpPlan;
  readonly #stream: Stream;
  readonly #original: TcpDestination;
  #startMs: number;
  /** When the client began to wait for its current upstream. */
  #firstDialMs: number;
  #dialledMs = 0;
  readonly #failover = new Failover();
  /** The failed dials that count against ATTEMPTS_MAX. */
  #failures = 0;
  #target: Target | undefined;
  /** True while the endpoint's agent is connected, and may still report an unreachable app. */
  #awaitsApp = false;
  #family: ConnectionCounters | undefined;
  #relay: Relay | undefined;
  readonly onFirstByte: OnFirstByte | undefined;
  /** Ends a slow dial to a pod, the pause before the next one, or a silent tunnel. */
  #dialTimer: Timer | undefined;
  /** Cancels the wait for DNS resolution. */
  #stopWaiting: (() => void) | undefined;

  readonly #reauthorize: (() => boolean) | undefined;
  readonly #ingress: GatewayMetrics | undefined;
  readonly #gateway: GatewayFacts | undefined;

  constructor(
    proxy: ProxyContext,
    client: ClientView,
    tcpPlan: TcpPlan,
    stream: Stream,
    original: TcpDestination,
    { onFirstByte, reauthorize, gateway }: ConnectionHints,
  ) {
    this.onFirstByte = onFirstByte;
    this.#reauthorize = reauthorize;
    this.#gateway = gateway;
    this.#ingress =
      gateway && ingressMetrics(proxy, { client, clientInfo: gateway.clientInfo }, "tcp");
    this.#proxy = proxy;
    const { outboundPort, identity, party } = client;
    this.#client = { outboundPort, identity, party };
    const workload = client.mesh.snapshot.workloads[client.workload ?? -1];
    const arrival = gateway?.clientInfo;
    this.#settings = arrival
      ? findListenerSettings(workload, "GATEWAY", arrival.listenAddress, arrival.tls?.serverName)
      : findListenerSettings(workload, "OUTBOUND", original);
    this.#tcpPlan = tcpPlan;
    this.#stream = stream;
    this.#original = original;
    this.#startMs = proxy.context.nowMs();
    this.#firstDialMs = this.#startMs;
  }

  begin(): void {
    const { cluster } = this.#tcpPlan;
    const first = this.#firstTarget();
    if (first === undefined && !cluster.isAwaitingNames) {
      this.#tcpPlan.cluster.releaseConnection();
      this.countRefused("UH");
      this.#ingress?.countConnection("failed");
      this.#proxy.refuse(this.#stream, "no_healthy_upstream", {
        destination: this.#original,
        identity: this.#client.identity,
        serverName: this.#original.serverName,
      });
      return;
    }
    this.#relay = new Relay(this.#stream, this.#proxy.context, this);
    if (first?.is === "mesh" && first.isOnlyEndpoint !== true) this.#relay.retainForFailover();
    const { connectTimeoutMs } = cluster.view.limits;
    // The host may be up after all, but its clients have other endpoints to try.
    const timeoutMs = this.isLost()
      ? Math.min(LOST_TIMEOUT_MS, connectTimeoutMs)
      : connectTimeoutMs;
    if (first !== undefined) this.#relay.dial(first, timeoutMs);
    else this.#awaitNames(this.#relay);
  }

  /** Counts a connection that dialled no endpoint as a failure of its edge. */
  countRefused(flags: "UH" | "UO"): void {
    const family = this.#familyOf(undefined);
    family.opened();
    family.closed(flags);
  }

  restore(restored: RestoredRelay): void {
    this.#startMs -= restored.moved.ageMs;
    this.#target = this.#tcpPlan.pinned;
    this.#family = this.#familyOf(this.#target);
    this.#relay = new Relay(this.#stream, this.#proxy.context, this);
    this.#relay.restore(restored);
  }

  recordLost(moved: RestoredRelay["moved"]): void {
    this.#startMs -= moved.ageMs;
    this.#target = this.#tcpPlan.pinned;
    this.#record(relayStatsOf(moved));
  }

  get limitSlot(): number | undefined {
    return this.#tcpPlan.cluster.view.slots?.connections;
  }

  facts(): OutboundTcpFacts {
    const { outboundPort, identity } = this.#client;
    const { view } = this.#tcpPlan.cluster;
    return {
      is: "outbound",
      client: { outboundPort, identity },
      original: this.#original,
      cluster: { name: view.name, key: clusterKeyOf(view) },
      endpoint: this.#target?.endpoint.id,
      route: this.#tcpPlan.route,
      gateway: this.#gateway,
    };
  }

  recordOpen(): void {
    const client = this.#proxy.view?.clientOf(this.#client);
    if (client === undefined || this.#gateway !== undefined) return;
    const { tables, snapshot } = client.mesh;
    const { address, port, serverName } = this.#original;
    const at =
      tables.serviceAt(address, port) ??
      (serverName === undefined ? undefined : tables.serviceByServerName(serverName, port));
    const service = at && snapshot.services[at.service];
    const endpoint = service ? undefined : tables.endpointAt(address, port);
    if (endpoint !== undefined)
      this.#proxy.calls.addConnection(
        endpointConnection(client, endpoint, this.#original, "tcp"),
        false,
      );
    else if (service !== undefined || this.#tcpPlan.route === PASSTHROUGH)
      this.#proxy.calls.addConnection(
        outboundConnection(client, service, this.#original, "tcp"),
        false,
      );
  }

  reauthorize(): boolean {
    if (this.#reauthorize !== undefined) return this.#reauthorize();
    const client = this.#proxy.view?.clientOf(this.#client);
    if (client?.outboundPolicy !== "registry_only") return true;
    const { serverName, port } = this.#original;
    const named =
      serverName === undefined
        ? undefined
        : (client.mesh.tables.serviceByServerName(serverName, port, client) ??
          client.mesh.tables.serviceByServerName(serverName, port));
    return !isNowBlocked(client, this.#original, named, this.#tcpPlan.route === PASSTHROUGH);
  }
  get preamble(): PreambleBytes | undefined {
    const { peerAddress: address, peerPort: port } = this.#stream;
    return this.#tcpPlan.cluster.view.greetings?.forTcp({ address, port }, this.#original);
  }
  get timeouts(): ConnectionTimeouts {
    const { limits } = this.#tcpPlan.cluster.view;
    return this.#settings === undefined ? limits : { ...this.#settings, ...limits };
  }
  connected(): void {
    this.#dialTimer?.cancel();
    const target = this.#target;
    if (target === undefined) return;
    this.#awaitsApp = target.dialOpaque.is === "mesh";
    if (this.#awaitsApp) vouchFor(this.#proxy.deps.slots, target.endpoint);
    else this.#report("success");
    if (this.#awaitsApp) this.#watchTunnel(target);
    this.#family = this.#familyOf(target);
    this.#family.opened();
    this.#family.addBytes(this.#relay?.receivedBytes ?? 0, 0);
  }
  get responses(): ResponseCounters | undefined {
    return this.#family?.responses;
  }
  onBytes(received: number, sent: number): void {
    if (this.#awaitsApp && sent > 0) this.#report("success");
    this.#family?.addBytes(received, sent);
    this.#ingress?.addBytes(received, sent);
  }
  connectFailed(code: string): DialTarget | "later" | undefined {
    const { log } = this.#proxy.deps;
    const { cluster } = this.#tcpPlan;
    if (log.isDebug)
      log.debug("cannot connect to an endpoint", {
        cluster: cluster.view.name,
        endpoint: this.#target?.endpoint.id,
        attempt: this.#failover.count + 1,
      });
    this.#dialTimer?.cancel();
    const elapsedMs = this.#proxy.context.nowMs() - this.#firstDialMs;
    let target =
      this.#target && this.#failover.afterFailedDial(cluster, this.#target, code, elapsedMs);
    if (target === "later") return this.#redialAfter(REDIAL_PAUSE_MS);
    // One connection that waits for its host's link must not eject the endpoints.
    const isRepeated = this.#isOwnFault(code) && elapsedMs >= TRANSIENT_AFTER_MS;
    if (!isDenial(code) && !isRepeated) this.#report(verdictOfDial(code));
    if (target === undefined && ++this.#failures < ATTEMPTS_MAX)
      target = this.#failover.next(cluster);
    const next = target === undefined ? this.#startOver(code) : this.#prepareDial(target);
    if (next === undefined) return undefined;
    this.#family?.closed("UF"); // set if the connection to the previous endpoint's agent had opened
    this.#family = undefined;
    return next;
  }
  onSnapshotChanged(): void {
    const target = this.#target;
    if (this.#awaitsApp && target !== undefined && target.current === undefined)
      this.#watchTunnel(target);
  }
  isTargetDown(): boolean {
    return this.#target !== undefined && this.#tcpPlan.cluster.shouldFailOver(this.#target);
  }
  isLost(): boolean {
    return this.#target !== undefined && this.#tcpPlan.cluster.hasLost(this.#target);
  }

  /**
   * Waits, for up to the connect timeout, until the endpoints' host names are resolved. The
   * client's bytes are buffered meanwhile.
   */
  #awaitNames(relay: Relay): void {
    const { cluster } = this.#tcpPlan;
    const { connectTimeoutMs } = cluster.view.limits;
    const deadline = this.#proxy.context.deadline(() => {
      cluster.leave(waiter);
      this.#fail("UH");
    });
    const waiter: Waiter = {
      onAvailable: () => {
        const target = this.#firstTarget();
        if (target === undefined && cluster.isAwaitingNames && cluster.wait(waiter)) return;
        deadline.cancel();
        if (target === undefined) this.#fail("UH");
        else relay.dial(target, connectTimeoutMs);
      },
    };
    this.#stopWaiting = () => {
      deadline.cancel();
      cluster.leave(waiter);
    };
    deadline.set(this.#proxy.context.nowMs() + connectTimeoutMs);
    if (!cluster.wait(waiter)) {
      deadline.cancel();
      this.#fail("UO");
    }
  }

  /**
   * The client's connect() has succeeded, so it cannot retry. The agent keeps dialling for as long
   * as the client's kernel would have.
   */
  #startOver(code: string): DialTarget | "later" | undefined {
    const nowMs = this.#proxy.context.nowMs();
    const isSlow = nowMs - this.#dialledMs >= TRANSIENT_AFTER_MS;
    const isTransient = this.#isOwnFault(code) || (isSlow && TRANSIENT_ERRORS.includes(code));
    const isLimited =
      this.#gateway !== undefined || this.#tcpPlan.cluster.view.limits.isConnectTimeoutSet === true;
    if (!isTransient || isLimited || nowMs - this.#firstDialMs >= SYN_RETRIES_MS) return undefined;
    this.#failures = 0;
    this.#failover.reset();
    return isSlow ? this.#firstTarget() : this.#redialAfter(TRANSIENT_AFTER_MS);
  }

  #isOwnFault(code: string): boolean {
    return code === NO_ROUTE || isLocalDialError(this.#target?.dialOpaque, code);
  }

  #redialAfter(pauseMs: number): "later" {
    this.#dialTimer = this.#proxy.deps.wheel.after(pauseMs, () => this.#redial());
    return "later";
  }

  #watchTunnel(target: Target): void {
    const { context, deps } = this.#proxy;
    const waitMs = silentTunnelMs(this.#tcpPlan.cluster, target, context.nowMs());
    if (waitMs === undefined) return;
    this.#dialTimer?.cancel();
    this.#dialTimer = deps.wheel.after(waitMs, () => this.#replaceTunnel());
  }

  #replaceTunnel(): void {
    const hasTarget = this.#tcpPlan.cluster.view.targets.length > 0;
    if (!hasTarget || this.#relay?.resetUnusedUpstream() !== true) return;
    this.#family?.closed("-");
    this.#family = undefined;
    this.#awaitsApp = false;
    this.#firstDialMs = this.#proxy.context.nowMs();
    this.#failures = 0;
    this.#failover.reset();
    this.#redial();
  }

  #redial(): void {
    const target = this.#firstTarget();
    if (target === undefined) this.#fail("UH");
    else this.#relay?.dial(target, this.#tcpPlan.cluster.view.limits.connectTimeoutMs);
  }

  #fail(flags: "UH" | "UO"): void {
    if (this.#relay === undefined) return;
    this.#relay.flags = flags;
    this.#relay.cut();
  }

  #firstTarget(): DialTarget | undefined {
    const { cluster, pinned } = this.#tcpPlan;
    this.#failover.hash = cluster.view.hashKey?.ofSource(this.#stream.peerAddress);
    const target = this.#failover.select(cluster, pinned);
    return target && this.#prepareDial(target);
  }

  #prepareDial(target: Target): DialTarget {
    const { cluster, pinned } = this.#tcpPlan;
    this.#dialledMs = this.#proxy.context.nowMs();
    this.#target = target;
    const facts = {
      source: this.#stream.peerAddress,
      // A gateway's client must not appear as root on the gateway's host.
      isPrivileged: this.#gateway === undefined && isPrivilegedPort(this.#stream.peerPort),
      isOnlyEndpoint: pinned !== undefined || cluster.view.targets.length <= 1,
    };
    const slowMs = this.#failover.slowDialMs(cluster, target);
    if (slowMs !== undefined)
      this.#dialTimer = this.#proxy.deps.wheel.after(slowMs, () => {
        if (this.#failover.abandonSlowDial(cluster)) this.#relay?.failDial("ETIMEDOUT");
      });
    return { ...target.dialOpaque, ...facts };
  }

  #report(verdict: Verdict): void {
    this.#awaitsApp = false;
    if (this.#target !== undefined) this.#tcpPlan.cluster.report(this.#target, verdict);
  }

  #familyOf(target: Target | undefined): ConnectionCounters {
    const family = this.#standardFamilyOf(target);
    const { tags } = this.#proxy.deps.accessLog;
    return tags?.connection(family, () => this.#call(family.traffic, JUST_OPENED)) ?? family;
  }

  #standardFamilyOf(target: Target | undefined): ConnectionFamily {
    if (target === undefined) return this.#newFamily(undefined);
    target.connectionFamilies ??= new CallerFamilies();
    const families = target.connectionFamilies;
    return families.get(this.#client.party) ?? families.add(this.#newFamily(target));
  }

  #newFamily(target: Target | undefined): ConnectionFamily {
    const { metrics } = this.#proxy.deps;
    const { service } = this.#tcpPlan.cluster.view;
    const traffic: Traffic = {
      reporter: "source",
      source: this.#client.party,
      destination: target === undefined ? UNKNOWN_PARTY : endpointParty(target),
      service: service ?? {
        host: "unknown",
        name: "PassthroughCluster",
        namespace: "unknown",
      },
      security: target === undefined ? "unknown" : target.endpoint.mesh ? "mutual_tls" : "none",
    };
    const breakdown = service && new Breakdown(metrics, service.host, target?.endpoint.id);
    return new ConnectionFamily(metrics, traffic, breakdown);
  }

  ended(relay: Relay): void {
    this.#stopWaiting?.();
    this.#dialTimer?.cancel();
    if (this.#awaitsApp && relay.flags === "UF") this.#report("no_response");
    else if (this.#awaitsApp && relay.hasUpstreamEnded) this.#report("success");
    this.#tcpPlan.cluster.releaseConnection();
    if (!relay.hasMoved) this.#record(relay); // a moved relay is counted and logged by the process where it ends
  }

  #record(relay: RelayStats): void {
    const hasFailed = closeOutcomeOf(relay.flags) === "failedDials";
    const isDenied = this.#family === undefined && isDenial(this.#relay?.transportFailure);
    if (this.#family === undefined) {
      this.#family = this.#familyOf(this.#target); // never connected, so no bytes were counted
      if (isDenied) this.#family.denied();
      else if (hasFailed) this.#family.opened();
    }
    this.#family.closed(isDenied ? "-" : relay.flags);
    if (hasFailed) this.#ingress?.countConnection("failed");
    const { accessLog } = this.#proxy.deps;
    if (accessLog.wantsEnd(relay.flags)) accessLog.ended(this.#call(this.#family.traffic, relay));
  }

  #call(traffic: Traffic, relay: RelayStats): LoggedCall {
    const { clock } = this.#proxy.deps;
    const { address, port } = this.#original;
    const record = connectionRecord(relay, {
      startedAt: clock.wallMs() - (clock.nowMs() - this.#startMs),
      durationMs: clock.nowMs() - this.#startMs,
      upstreamHost: this.#target?.endpoint.id,
      upstreamCluster: this.#tcpPlan.cluster.view.name,
      route: this.#tcpPlan.route,
      details: undefined,
      downstreamAddress: `${this.#stream.peerAddress}:${this.#stream.peerPort}`,
      downstreamIdentity: this.#client.identity,
      localAddress: `${address}:${port}`,
      serverName: this.#original.serverName,
    });
    const tls = this.#gateway?.clientInfo.tls?.parameters ?? this.#stream.mesh?.tls;
    return recordedCall(traffic, relay.flags !== "-", record, tls);
  }
}
