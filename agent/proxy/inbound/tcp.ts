// Opaque TCP connections to a local workload. They are authorized when they open, and again
// whenever the snapshot changes.

import { isPrivilegedPort, type Stream } from "#agent/base/net/net.ts";
import { MARK } from "#agent/base/net/stream-capabilities.ts";
import { type CallFault, faultOfDenial } from "#agent/contracts/health/call-fault.ts";
import { type LoggedCall, recordedCall } from "#agent/contracts/logs/logged-call.ts";
import type { Denial } from "#agent/observe/logs/denial-log.ts";
import { auditPoliciesKey } from "#agent/observe/logs/policy-log.ts";
import {
  type ConnectionCounters,
  ConnectionFamily,
  type ResponseCounters,
  type Traffic,
} from "#agent/observe/metrics/request-metrics.ts";
import { hasAuditOrDryRun } from "#agent/policy/authorization-rules.ts";
import {
  authorizeConnection,
  needsServerName,
  violatesStrictMtls,
} from "#agent/policy/authz/authorize.ts";
import { hasAllowPolicy } from "#agent/policy/authz/kept-out.ts";
import { findListenerSettings, type ListenerSettings } from "#agent/policy/listener-settings.ts";
import type { Caller } from "#agent/policy/request-view.ts";
import { OUTAGE_MAX_MS, SYN_RETRIES_MS } from "#agent/proxy/connection/config.ts";
import {
  type ConnectionTimeouts,
  Relay,
  type RelayHooks,
  type RelayStats,
  type RestoredRelay,
  relayStatsOf,
} from "#agent/proxy/connection/relay.ts";
import type { OnFirstByte } from "#agent/proxy/connection/server-first.ts";
import { readServerName, type SniResult } from "#agent/proxy/connection/server-name.ts";
import { appCluster } from "#agent/proxy/context/app-cluster.ts";
import {
  type Arrival,
  appTarget,
  byPeerAuthentication,
  continueInbound,
  deniedAt,
  type Inbound,
  type InboundFacts,
  inboundPeers,
  inboundTraffic,
  refreshInbound,
  trafficKey,
} from "#agent/proxy/context/arrival.ts";
import { connectionRecord, JUST_OPENED } from "#agent/proxy/context/connection-record.ts";
import type { ProxyContext, RefusalReason } from "#agent/proxy/context/proxy-context.ts";
import { inboundConnection } from "#agent/proxy/context/recorded-connection.ts";
import type { UpstreamCluster } from "#agent/proxy/upstream/upstream-cluster.ts";

/**
 * Returns undefined if the connection is allowed. `sni` is undefined on ports that are not declared
 * as TLS.
 */
function deniedBy(
  { policyLog }: ProxyContext,
  inbound: Inbound,
  caller: Caller,
  sni: SniResult | undefined,
  isNew: boolean,
): Pick<Denial, "cause" | "by"> | undefined {
  const { at, workload } = inbound;
  if (violatesStrictMtls(caller, at.port)) return byPeerAuthentication(inbound);
  // The connection predates the port's declaration as HTTP. That app trusts its agent's identity
  // headers, so no unparsed bytes may reach it.
  if (at.port.protocol === "http")
    return { cause: "connection", by: "declared_http" satisfies RefusalReason };
  const { authorization } = workload;
  const destination = inbound.reached;
  const serverName = inbound.serverName ?? nameIn(sni);
  if (isNew && hasAuditOrDryRun(authorization))
    policyLog.record(workload, { caller, destination, request: undefined, serverName });
  if (at.port.isTls === true && sni?.is !== "hello" && needsServerName(authorization))
    return { cause: "connection", by: (sni?.is ?? "not_tls") satisfies RefusalReason };
  const verdict = authorizeConnection(authorization, caller, destination, serverName);
  return verdict.allowed ? undefined : { cause: "authorization", by: verdict.policy };
}

/** As on the bare host, an open connection outlasts a change of the firewall. */
function keptOut(
  { hostAccess }: ProxyContext,
  inbound: Inbound,
  caller: Caller,
  before: Inbound | undefined,
): Pick<Denial, "cause" | "by"> | undefined {
  if (before && !hasAllowPolicy(before.workload.authorization, before.reached)) return undefined;
  const by = hostAccess.keptOutBy(inbound, caller);
  return by && { cause: "authorization", by };
}

const nameIn = (sni: SniResult | undefined): string | undefined =>
  sni?.is === "hello" ? sni.serverName : undefined;

export interface Refusal {
  readonly by: string;
  readonly details: string;
  readonly decision: string;
  readonly fault: CallFault;
}

/**
 * Authorizes a connection and records a denial in the DenialLog. Returns undefined if it is
 * allowed. `isNew`: the current AUDIT and dry-run policies have not been logged for it yet.
 * `before` is the port under which an open connection was last allowed.
 */
export function refusalOf(
  proxy: ProxyContext,
  inbound: Inbound,
  caller: Caller,
  sni: SniResult | undefined,
  isNew: boolean,
  before?: Inbound,
): Refusal | undefined {
  const protocol = inbound.reached.isUdp ? "udp" : "tcp";
  const hello = sni?.is === "hello" ? sni : undefined;
  proxy.calls.addConnection(inboundConnection(inbound, caller, protocol, hello), isNew);
  const { isDrained, outboundPort } = inbound.workload;
  if (isDrained && isNew) proxy.context.drainedCallsMs.set(outboundPort, proxy.context.nowMs());
  const denied =
    deniedBy(proxy, inbound, caller, sni, isNew) ?? keptOut(proxy, inbound, caller, before);
  if (denied === undefined) return undefined;
  const about = { ...deniedAt(inbound), caller, serverName: nameIn(sni), request: undefined };
  return {
    by: denied.by,
    fault: faultOfDenial(denied),
    details:
      denied.cause === "connection" ? denied.by : `rbac_access_denied_matched_policy[${denied.by}]`,
    decision: proxy.deps.decisions.record({ ...denied, ...about }),
  };
}

/**
 * Relays TLS to an app that terminates it itself. Reads the SNI first, because policies may match
 * on it.
 */
export function relayInboundTls(
  proxy: ProxyContext,
  inbound: Inbound,
  arrival: Arrival,
  caller: Caller,
  stream: Stream,
): void {
  const { appAddress, appPort } = inbound.at.port;
  const destinationKey = `at ${appAddress} ${appPort}`;
  const isNeeded = needsServerName(inbound.workload.authorization);
  const options = { destinationKey, isNeeded, timeoutMs: OUTAGE_MAX_MS };
  readServerName(stream, proxy.context, options, (sni, onFirstByte) => {
    const now = proxy.view && continueInbound(proxy.view, inbound, arrival); // the snapshot may have changed meanwhile
    if (now !== undefined)
      relayInboundTcp(proxy, now, arrival, caller, stream, { onFirstByte, sni });
    else proxy.refuse(stream, "not_declared", deniedAt(inbound));
  });
}

/** Information gathered about a connection before it is relayed. */
interface ConnectionHints {
  readonly onFirstByte?: OnFirstByte | undefined;
  readonly sni?: SniResult | undefined;
  /** Called once the app is connected. The client sends nothing before that. */
  readonly whenConnected?: (() => void) | undefined;
}

export function relayInboundTcp(
  proxy: ProxyContext,
  inbound: Inbound,
  arrival: Arrival,
  caller: Caller,
  stream: Stream,
  hints: ConnectionHints = {},
): void {
  const requiresReady = stream.agent?.requiresReady;
  if (requiresReady && readinessOf(inbound) !== true)
    proxy.refuse(stream, "not_ready", deniedAt(inbound));
  else new InboundTcp(proxy, inbound, { arrival, caller, stream, requiresReady, ...hints }).begin();
}

/** Resets a connection that the caller has denied, and counts and logs it. */
export function denyInboundTcp(
  proxy: ProxyContext,
  inbound: Inbound,
  arrival: Arrival,
  caller: Caller,
  stream: Stream,
  refusal: Refusal,
): void {
  new InboundTcp(proxy, inbound, { arrival, caller, stream }).deny(refusal);
}

export interface InboundTcpFacts extends InboundFacts {
  readonly is: "inbound";
  readonly sni: SniResult | undefined;
  /** See MeshTarget. */
  readonly requiresReady?: boolean | undefined;
}

/** See Snapshot.ownReadiness. True if the called service closes no connections. */
function readinessOf({ view: { snapshot }, workload, at }: Inbound): boolean | undefined {
  const service = snapshot.services[at.service ?? -1]?.name ?? "";
  const probe = workload.probes?.find(({ closes }) => closes?.includes(service));
  return probe === undefined || snapshot.ownReadiness?.[probe.name];
}

/** Authorizes a restored connection again. Returns why it cannot continue, or undefined. */
export function restoreInboundTcp(
  proxy: ProxyContext,
  inbound: Inbound,
  { arrival, sni, requiresReady }: InboundTcpFacts,
  caller: Caller,
  restored: RestoredRelay,
): "denied" | "overflow" | undefined {
  const arrived = { arrival, caller, stream: restored.down, sni, requiresReady };
  return new InboundTcp(proxy, inbound, arrived).restore(restored);
}

export function recordLostInboundTcp(
  proxy: ProxyContext,
  inbound: Inbound,
  { arrival, sni }: InboundTcpFacts,
  caller: Caller,
  { moved, down: stream }: Omit<RestoredRelay, "up">,
): void {
  new InboundTcp(proxy, inbound, { arrival, caller, stream, sni }).recordLost(moved);
}

interface Arrived extends ConnectionHints {
  readonly arrival: Arrival;
  readonly caller: Caller;
  readonly stream: Stream;
  readonly requiresReady?: boolean | undefined;
}

/**
 * Picks another source port. The client's own connection goes to the app's exact address and port,
 * so the kernel could not distinguish an agent connection from the same source port. Ephemeral
 * ports start at 32,768 (ip(7)), and each maps to a port below that.
 */
const portBeside = (port: number): number => 1_024 + (port % 31_744);

/** Undefined means any free port. The streams of a mesh connection share a port. */
function sourcePortOf(arrival: Arrival, { peerPort }: Stream): number | undefined {
  if (arrival.is !== "plain") return undefined;
  if (arrival.isOwn !== true) return peerPort;
  return isPrivilegedPort(peerPort) ? undefined : portBeside(peerPort);
}

export const inboundFamily = (
  { deps }: ProxyContext,
  inbound: Inbound,
  caller: Caller,
): ConnectionFamily =>
  inbound.view.connectionFamily(
    trafficKey(inbound, caller),
    () => new ConnectionFamily(deps.metrics, inboundTraffic(inbound, caller)),
  );

class InboundTcp implements RelayHooks {
  readonly #proxy: ProxyContext;
  /** Each snapshot replaces it, so that an open connection retains no old snapshot. */
  #inbound: Inbound;
  /** The port, the identity and the settings keep their values from the connection's start. */
  readonly #at: Inbound["at"];
  readonly #identity: string;
  readonly #settings: ListenerSettings | undefined;
  readonly #arrived: Arrived;
  readonly #family: ConnectionCounters;
  #startMs: number;
  #refusal: Refusal | undefined;
  #audited: string | undefined;
  /** The cluster whose limit counts this connection. Undefined if the app has no limits. */
  #claimed: UpstreamCluster | undefined;

  constructor(proxy: ProxyContext, inbound: Inbound, arrived: Arrived) {
    this.#proxy = proxy;
    this.#inbound = inbound;
    const { at, workload, reached, serverName = nameIn(arrived.sni) } = inbound;
    this.#at = at;
    this.#identity = workload.identity;
    this.#settings = findListenerSettings(workload, "INBOUND", reached, serverName);
    this.#arrived = arrived;
    this.#startMs = proxy.context.nowMs();
    const family = inboundFamily(proxy, inbound, arrived.caller);
    const { tags } = proxy.deps.accessLog;
    this.#family =
      tags?.connection(family, () => this.#call(family.traffic, JUST_OPENED)) ?? family;
  }

  get onFirstByte(): OnFirstByte | undefined {
    return this.#arrived.onFirstByte;
  }

  deny(refusal: Refusal): void {
    this.#refusal = refusal;
    this.#family.denied(refusal.fault);
    this.#arrived.stream.agent?.mark(MARK.clientError);
    this.#arrived.stream.reset();
    this.ended({ flags: "-", receivedBytes: 0, sentBytes: 0 });
  }

  begin(): void {
    const { stream } = this.#arrived;
    const refusal = this.#authorize(this.#inbound);
    if (refusal !== undefined) {
      this.deny(refusal);
      return;
    }
    const { arrival, caller } = this.#arrived;
    const { pool } = this.#inbound.at.port;
    if (pool !== undefined) {
      const cluster = appCluster(this.#proxy, this.#inbound, arrival, caller);
      if (!cluster.claimConnection()) {
        this.#family.opened();
        this.#family.failed({ reason: "overflow", subject: cluster.view.name });
        this.#family.closed("UO");
        this.#proxy.refuse(stream, "overflow", deniedAt(this.#inbound));
        return;
      }
      this.#claimed = cluster;
    }
    const relay = new Relay(stream, this.#proxy.context, this);
    const app = appTarget(this.#inbound, arrival, caller);
    const mayFailOver = arrival.is === "mesh" && stream.agent?.isOnlyEndpoint !== true;
    const appConnectTimeoutMs = mayFailOver
      ? this.#proxy.config.appConnectTimeoutMs
      : SYN_RETRIES_MS;
    const fromPort = sourcePortOf(arrival, stream);
    const { connectTimeoutMs = appConnectTimeoutMs, keepalive } = pool?.limits ?? {};
    const isPrivileged = isPrivilegedPort(stream.peerPort);
    relay.dial({ ...app, fromPort, isPrivileged, keepalive }, connectTimeoutMs);
  }

  restore(restored: RestoredRelay): "denied" | "overflow" | undefined {
    this.#startMs -= restored.moved.ageMs;
    this.#refusal = this.#authorize(this.#inbound, this.#inbound);
    if (this.#refusal !== undefined || this.#isUnready) {
      this.ended(relayStatsOf(restored.moved));
      return "denied";
    }
    if (this.#inbound.at.port.pool !== undefined) {
      const { arrival, caller } = this.#arrived;
      const cluster = appCluster(this.#proxy, this.#inbound, arrival, caller);
      if (!cluster.claimRestored()) return "overflow";
      this.#claimed = cluster;
    }
    new Relay(restored.down, this.#proxy.context, this).restore(restored);
    return undefined;
  }

  recordLost(moved: RestoredRelay["moved"]): void {
    this.#startMs -= moved.ageMs;
    this.ended(relayStatsOf(moved));
  }

  facts(): InboundTcpFacts {
    const { arrival, sni, requiresReady } = this.#arrived;
    const facts = { is: "inbound", arrival, identity: this.#identity, sni } as const;
    return requiresReady ? { ...facts, requiresReady } : facts;
  }

  get #isUnready(): boolean {
    return this.#arrived.requiresReady === true && readinessOf(this.#inbound) === false;
  }

  get limitSlot(): number | undefined {
    return this.#claimed?.view.slots?.connections;
  }

  get timeouts(): ConnectionTimeouts | undefined {
    const limits = this.#at.port.pool?.limits;
    return limits === undefined ? this.#settings : { ...this.#settings, ...limits };
  }

  #authorize(inbound: Inbound, before?: Inbound): Refusal | undefined {
    const { caller, sni } = this.#arrived;
    const audited = this.#audited;
    this.#audited = auditPoliciesKey(inbound.workload.authorization);
    return refusalOf(this.#proxy, inbound, caller, sni, this.#audited !== audited, before);
  }

  connected(): void {
    this.#family.opened();
    this.#arrived.whenConnected?.();
  }
  connectFailed(error: string): undefined {
    const { appAddress, appPort } = this.#at.port;
    this.#family.failed({ reason: "connect_failure", subject: `${appAddress}:${appPort}`, error });
  }
  get responses(): ResponseCounters {
    return this.#family.responses;
  }
  onBytes(received: number, sent: number): void {
    this.#family.addBytes(received, sent);
  }
  reauthorize(): boolean {
    const { view } = this.#proxy;
    const { arrival, requiresReady } = this.#arrived;
    // Without its declaration, no probe would report a demoted primary any more.
    const follow = requiresReady ? refreshInbound : continueInbound;
    const now = view && follow(view, this.#inbound, arrival);
    this.#refusal = now && this.#authorize(now, this.#inbound);
    this.#inbound = now ?? this.#inbound;
    return now !== undefined && this.#refusal === undefined && !this.#isUnready;
  }

  ended(stats: RelayStats): void {
    const { flags, hasMoved } = stats;
    this.#claimed?.releaseConnection();
    if (hasMoved === true) return; // counted and logged by the process where it ends
    if (flags === "UF") this.#family.opened(); // an edge subtracts the failed from the opened
    this.#family.closed(flags);
    const { accessLog } = this.#proxy.deps;
    if (accessLog.wantsEnd(flags, this.#refusal !== undefined))
      accessLog.ended(this.#call(this.#family.traffic, stats));
  }

  #call(traffic: Traffic, { flags, receivedBytes, sentBytes, localEnd }: RelayStats): LoggedCall {
    const { clock } = this.#proxy.deps;
    const refusal = this.#refusal;
    const { arrival, caller, stream, sni } = this.#arrived;
    const durationMs = this.#proxy.context.nowMs() - this.#startMs;
    const { appAddress, appPort } = this.#at.port;
    const record = connectionRecord(
      { flags, receivedBytes, sentBytes, localEnd },
      {
        ...inboundPeers({ at: this.#at }, arrival, caller, stream),
        ...(arrival.is === "mesh" ? {} : { serverName: nameIn(sni) }),
        startedAt: clock.wallMs() - durationMs,
        durationMs,
        upstreamHost: `${appAddress}:${appPort}`,
        upstreamCluster: `inbound|${appPort}||`,
        route: "default",
        details: refusal?.details,
        decision: refusal?.decision,
      },
    );
    const isFailed = flags !== "-" || refusal !== undefined;
    return recordedCall(traffic, isFailed, record, caller.tls);
  }
}
