// Opaque TCP connections of local processes: relays them by their plan (tcp-plan.ts) to an endpoint
// (tcp-dialler.ts), and records them.

import {
  type DialTarget,
  type OriginalDestination,
  type Stream,
  UNPROCESSED,
} from "#agent/base/net/net.ts";
import { PEER_FAULT } from "#agent/contracts/health/call-fault.ts";
import { type LoggedCall, recordedCall } from "#agent/contracts/logs/logged-call.ts";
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
import type { TcpRoute } from "#agent/policy/routing.ts";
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
import { connectionRecord, JUST_OPENED } from "#agent/proxy/context/connection-record.ts";
import {
  endpointParty,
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
import { FAILURES } from "#agent/proxy/upstream/failure.ts";
import type { Target } from "#agent/proxy/upstream/http-upstream.ts";
import { isDenial } from "#agent/proxy/upstream/istio-faults.ts";
import { countRefused } from "./refused-connection.ts";
import { type DialledConnection, TcpDialler } from "./tcp-dialler.ts";
import {
  PASSTHROUGH,
  planFor,
  planForRoute,
  type TcpDestination,
  type TcpPlan,
} from "./tcp-plan.ts";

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
  /** The endpoint with whose readiness the connection ends. It may be no target any more. */
  readonly watched?: string | undefined;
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
  connection.restore(restored, facts.watched);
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
  const wanted = { ...original, serverName: hints.serverName };
  const tcpPlan = planFor(proxy, client, destination, wanted, stream.peerAddress);
  if (tcpPlan === undefined) countRefused(proxy, client, destination, wanted);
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

class OutboundTcp implements RelayHooks, DialledConnection {
  readonly #proxy: ProxyContext;
  /** The whole ClientView would retain its snapshot for as long as the connection is open. */
  readonly #client: Pick<ClientView, "outboundPort" | "identity" | "party">;
  readonly #settings: ListenerSettings | undefined;
  readonly #tcpPlan: TcpPlan;
  readonly #stream: Stream;
  readonly #original: TcpDestination;
  #startMs: number;
  readonly #dialler: TcpDialler;
  #family: ConnectionCounters | undefined;
  relay: Relay | undefined;
  readonly onFirstByte: OnFirstByte | undefined;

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
    this.#dialler = new TcpDialler(this, proxy.context, tcpPlan, stream);
  }

  get dialledAddress(): string {
    return this.#original.address;
  }

  get isOfGateway(): boolean {
    return this.#gateway !== undefined;
  }

  begin(): void {
    const { cluster } = this.#tcpPlan;
    const first = this.#dialler.select();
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
    this.relay = new Relay(this.#stream, this.#proxy.context, this);
    this.#dialler.begin(this.relay, first);
  }

  /** Counts a connection that dialled no endpoint as a failure of its edge. */
  countRefused(flags: "UH" | "UO"): void {
    const family = this.#familyOf(undefined);
    family.opened();
    this.#countFault(family, flags);
    family.closed(flags);
  }

  /** The destination's agent reports why it has not reached its app. */
  #countFault(family: ConnectionCounters, flags: string): void {
    const error = this.relay?.transportFailure;
    if (flags !== "UF") {
      const reason = flags === "UH" ? "no_healthy_upstream" : "overflow";
      family.failed({ reason, subject: this.#tcpPlan.cluster.view.name });
    } else if (error === UNPROCESSED) family.failed(PEER_FAULT);
    else if (error !== undefined)
      family.failed({
        reason: "connect_failure",
        subject: this.#dialler.target?.endpoint.id,
        error,
      });
  }

  restore(restored: RestoredRelay, watched: string | undefined): void {
    this.#startMs -= restored.moved.ageMs;
    this.#family = this.#familyOf(this.#dialler.target);
    this.relay = new Relay(this.#stream, this.#proxy.context, this);
    this.relay.restore(restored);
    if (watched === undefined || !this.#stream.isOpen) return;
    this.#dialler.watch(watched);
    this.#dialler.onSnapshotChanged();
  }

  recordLost(moved: RestoredRelay["moved"]): void {
    this.#startMs -= moved.ageMs;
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
      endpoint: this.#dialler.target?.endpoint.id,
      watched: this.#dialler.watchedId,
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
    this.#dialler.onConnected();
    this.#family = this.#familyOf(this.#dialler.target);
    this.#family.opened();
    this.#family.addBytes(this.relay?.receivedBytes ?? 0, 0);
  }
  get responses(): ResponseCounters | undefined {
    return this.#family?.responses;
  }
  onBytes(received: number, sent: number): void {
    if (sent > 0) this.#dialler.onAppResponded();
    this.#family?.addBytes(received, sent);
    this.#ingress?.addBytes(received, sent);
  }
  connectFailed(code: string): DialTarget | "later" | undefined {
    return this.#dialler.onDialFailed(code);
  }
  onEndpointLeft(flags: "UF" | "-"): void {
    if (flags === "UF") this.#family?.retried();
    this.#family?.closed(flags); // set if the connection to the endpoint's agent had opened
    this.#family = undefined;
  }
  onSnapshotChanged(): void {
    this.#dialler.onSnapshotChanged();
  }
  isTargetDown(): boolean {
    const { target } = this.#dialler;
    return target !== undefined && this.#tcpPlan.cluster.shouldFailOver(target);
  }
  isLost(): boolean {
    // Unlike an agent's streams, a tunnel cannot resume after a reset. Its own PINGs detect a dead host.
    const isTunnel =
      this.#gateway?.clientInfo.tls?.offersOnlyHttp2 && this.#tcpPlan.cluster.view.endsWithHost;
    return !isTunnel && this.#dialler.isLost;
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
    this.#dialler.end(relay);
    this.#tcpPlan.cluster.releaseConnection();
    if (!relay.hasMoved) this.#record(relay); // a moved relay is counted and logged by the process where it ends
  }

  #record(relay: RelayStats): void {
    const hasFailed = closeOutcomeOf(relay.flags) === "failedDials";
    const isDenied = this.#family === undefined && isDenial(this.relay?.transportFailure);
    if (this.#family === undefined) {
      this.#family = this.#familyOf(this.#dialler.target); // never connected, so no bytes were counted
      if (isDenied) this.#family.denied({ reason: FAILURES.tunnel_denied.details });
      else if (hasFailed) this.#family.opened();
    }
    this.#family.closed(isDenied ? "-" : relay.flags);
    if (hasFailed && !isDenied) this.#countFault(this.#family, relay.flags);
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
      upstreamHost: this.#dialler.target?.endpoint.id,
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
