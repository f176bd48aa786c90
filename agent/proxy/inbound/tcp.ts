// Opaque connections towards a local workload: authorized once when they begin, and again whenever the snapshot changes.
import { recordedCall } from "../../base/format/logged-call.ts";
import type { Stream } from "../../base/net/net.ts";
import type { Denial } from "../../observe/logs/denial-log.ts";
import { watchedIn } from "../../observe/logs/policy-log.ts";
import { ConnectionFamily } from "../../observe/metrics/request-metrics.ts";
import {
  asksServerName,
  authorizeConnection,
  isOpen,
  isWatched,
} from "../../policy/authz/authorize.ts";
import type { Caller } from "../../policy/request-view.ts";
import {
  type Carried,
  type ConnectionLife,
  carriedBy,
  Relay,
  type RelayHooks,
  type Restored,
} from "../connection/relay.ts";
import type { FirstWord } from "../connection/server-first.ts";
import { type Heard, hearServerName } from "../connection/server-name.ts";
import { appCluster } from "../context/app-cluster.ts";
import {
  type Arrival,
  appTarget,
  arrivesUnproven,
  byPeerAuthentication,
  deniedAt,
  type Inbound,
  type InboundFacts,
  inboundNow,
  inboundPeers,
  inboundTraffic,
  trafficKey,
} from "../context/arrival.ts";
import { connectionRecord } from "../context/connection-record.ts";
import type { Plane, RefusalReason } from "../context/proxy-context.ts";
import type { UpstreamCluster } from "../upstream/upstream-cluster.ts";

/** Undefined: allowed. `heard`: undefined where the port is none of TLS, and so nobody listens for a name. */
function deniedBy(
  { policyLog }: Plane,
  inbound: Inbound,
  caller: Caller,
  heard: Heard | undefined,
  isNew: boolean,
): Pick<Denial, "cause" | "by"> | undefined {
  const { at, workload } = inbound;
  if (arrivesUnproven(caller, at.port)) return byPeerAuthentication(inbound);
  // It began before its port was declared HTTP. That app believes its agent about who calls, so nothing unread may reach it.
  if (at.port.protocol === "http")
    return { cause: "connection", by: "declared_http" satisfies RefusalReason };
  const { authorization } = workload;
  const destination = inbound.reached;
  const serverName = inbound.serverName ?? nameIn(heard);
  if (isNew && isWatched(authorization))
    policyLog.note(workload, { caller, destination, request: undefined, serverName });
  if (isOpen(authorization)) return undefined;
  if (at.port.isTls === true && heard?.is !== "hello" && asksServerName(authorization))
    return { cause: "connection", by: (heard?.is ?? "not_tls") satisfies RefusalReason };
  const verdict = authorizeConnection(authorization, caller, destination, serverName);
  return verdict.allowed ? undefined : { cause: "authorization", by: verdict.policy };
}

const nameIn = (heard: Heard | undefined): string | undefined =>
  heard?.is === "hello" ? heard.serverName : undefined;

export interface Refusal {
  readonly details: string;
  readonly decision: string;
}

/** Undefined: this caller may connect. A refusal is in the decision book by now. `isNew`: what policies say that decide nothing was not told of it. */
export function refusalOf(
  plane: Plane,
  inbound: Inbound,
  caller: Caller,
  heard: Heard | undefined,
  isNew: boolean,
): Refusal | undefined {
  const denied = deniedBy(plane, inbound, caller, heard, isNew);
  if (denied === undefined) return undefined;
  const about = { ...deniedAt(inbound), caller, serverName: nameIn(heard), request: undefined };
  return {
    details:
      denied.cause === "connection" ? denied.by : `rbac_access_denied_matched_policy[${denied.by}]`,
    decision: plane.deps.decisions.note({ ...denied, ...about }),
  };
}

/** To an app that terminates TLS itself: policy may ask whom the client wants. */
export function carryInboundTls(
  plane: Plane,
  inbound: Inbound,
  arrival: Arrival,
  caller: Caller,
  stream: Stream,
): void {
  const { appAddress, appPort } = inbound.at.port;
  const place = `at ${appAddress} ${appPort}`;
  const isNeeded = asksServerName(inbound.workload.authorization);
  hearServerName(stream, plane.context, { place, isNeeded }, (heard, spoke) => {
    const now = plane.view && inboundNow(plane.view, inbound, arrival); // a swap may have come meanwhile
    if (now !== undefined) carryInboundTcp(plane, now, arrival, caller, stream, { spoke, heard });
    else plane.refuse(stream, "not_declared", deniedAt(inbound));
  });
}

/** What was learnt of a connection before it is carried. */
interface Learnt {
  readonly spoke?: FirstWord | undefined;
  readonly heard?: Heard | undefined;
  /** Its caller waits for it before it says anything. */
  readonly whenConnected?: (() => void) | undefined;
}

export function carryInboundTcp(
  plane: Plane,
  inbound: Inbound,
  arrival: Arrival,
  caller: Caller,
  stream: Stream,
  learnt: Learnt = {},
): void {
  new InboundTcp(plane, inbound, { arrival, caller, stream, ...learnt }).begin();
}

export interface InboundTcpFacts extends InboundFacts {
  readonly is: "inbound";
  readonly heard: Heard | undefined;
}

/** Authorizes the connection again. Returns why it cannot go on, or undefined. */
export function restoreInboundTcp(
  plane: Plane,
  inbound: Inbound,
  { arrival, heard }: InboundTcpFacts,
  caller: Caller,
  restored: Restored,
): "denied" | "overflow" | undefined {
  const arrived = { arrival, caller, stream: restored.down, heard };
  return new InboundTcp(plane, inbound, arrived).restore(restored);
}

export function recordLostInboundTcp(
  plane: Plane,
  inbound: Inbound,
  { arrival, heard }: InboundTcpFacts,
  caller: Caller,
  { moved, down: stream }: Omit<Restored, "up">,
): void {
  new InboundTcp(plane, inbound, { arrival, caller, stream, heard }).recordLost(moved);
}

interface Arrived extends Learnt {
  readonly arrival: Arrival;
  readonly caller: Caller;
  readonly stream: Stream;
}

/** The caller's own connection goes to the app's very address and port, so the kernel could not tell apart one that the agent makes from the same port. Programs
 *  get their ports from the kernel, which begins at 32,768 (ip(7)): each of these has one below. */
const portBeside = (port: number): number => 1_024 + (port % 31_744);

class InboundTcp implements RelayHooks {
  readonly #plane: Plane;
  readonly #inbound: Inbound;
  readonly #arrived: Arrived;
  readonly #family: ConnectionFamily;
  #startMs: number;
  #refusal: Refusal | undefined;
  #watched = "";
  /** Counts the connection. Undefined: its app has no limits. */
  #claimed: UpstreamCluster | undefined;

  constructor(plane: Plane, inbound: Inbound, arrived: Arrived) {
    this.#plane = plane;
    this.#inbound = inbound;
    this.#arrived = arrived;
    this.#startMs = plane.context.nowMs();
    this.#family = inbound.view.connectionFamily(
      trafficKey(inbound, arrived.caller),
      () => new ConnectionFamily(plane.deps.metrics, inboundTraffic(inbound, arrived.caller)),
    );
  }

  get spoke(): FirstWord | undefined {
    return this.#arrived.spoke;
  }

  begin(): void {
    const { stream } = this.#arrived;
    this.#refusal = this.#judge(this.#inbound);
    if (this.#refusal !== undefined) {
      this.#family.denied();
      stream.reset();
      this.ended({ flags: "-", receivedBytes: 0, sentBytes: 0 });
      return;
    }
    const { arrival, caller } = this.#arrived;
    const { pool } = this.#inbound.at.port;
    if (pool !== undefined) {
      const cluster = appCluster(this.#plane, this.#inbound, arrival, caller);
      if (!cluster.claimConnection()) {
        this.#plane.refuse(stream, "overflow", deniedAt(this.#inbound));
        return;
      }
      this.#claimed = cluster;
    }
    const relay = new Relay(stream, this.#plane.context, this);
    const app = appTarget(this.#inbound, arrival, caller);
    const { appConnectTimeoutMs } = this.#plane.config;
    const isOwn = arrival.is === "plain" && arrival.isOwn === true;
    const fromPort = isOwn ? portBeside(stream.peerPort) : stream.peerPort;
    const { connectTimeoutMs = appConnectTimeoutMs, keepalive } = pool?.limits ?? {};
    relay.dial({ ...app, fromPort, keepalive }, connectTimeoutMs);
  }

  restore(restored: Restored): "denied" | "overflow" | undefined {
    this.#startMs -= restored.moved.ageMs;
    this.#refusal = this.#judge(this.#inbound);
    if (this.#refusal !== undefined) {
      this.ended(carriedBy(restored.moved));
      return "denied";
    }
    if (this.#inbound.at.port.pool !== undefined) {
      const { arrival, caller } = this.#arrived;
      const cluster = appCluster(this.#plane, this.#inbound, arrival, caller);
      if (!cluster.claimRestored()) return "overflow";
      this.#claimed = cluster;
    }
    new Relay(restored.down, this.#plane.context, this).restore(restored);
    return undefined;
  }

  recordLost(moved: Restored["moved"]): void {
    this.#startMs -= moved.ageMs;
    this.ended(carriedBy(moved));
  }

  facts(): InboundTcpFacts {
    const { arrival, heard } = this.#arrived;
    const { identity } = this.#inbound.workload;
    return { is: "inbound", arrival, identity, heard };
  }

  get limitSlot(): number | undefined {
    return this.#claimed?.view.slots?.connections;
  }

  get life(): ConnectionLife {
    return this.#inbound.at.port.pool?.limits ?? {};
  }

  #judge(inbound: Inbound): Refusal | undefined {
    const before = this.#watched;
    this.#watched = watchedIn(inbound.workload.authorization);
    const isNew = this.#watched !== before;
    return refusalOf(this.#plane, inbound, this.#arrived.caller, this.#arrived.heard, isNew);
  }

  connected(): void {
    this.#family.opened();
    this.#arrived.whenConnected?.();
  }
  moved(received: number, sent: number): void {
    this.#family.moved(received, sent);
  }
  mayStay(): boolean {
    const { view } = this.#plane;
    const now = view && inboundNow(view, this.#inbound, this.#arrived.arrival);
    this.#refusal = now && this.#judge(now);
    return now !== undefined && this.#refusal === undefined;
  }

  ended({ flags, receivedBytes, sentBytes, localEnd, hasMoved }: Carried): void {
    this.#claimed?.releaseConnection();
    if (hasMoved === true) return; // counted and logged where it ends
    this.#family.closed(flags);
    const { accessLog, clock } = this.#plane.deps;
    const refusal = this.#refusal;
    if (!accessLog.wantsEnd(flags, refusal !== undefined)) return;
    const { arrival, caller, stream, heard } = this.#arrived;
    const durationMs = this.#plane.context.nowMs() - this.#startMs;
    const { appAddress, appPort } = this.#inbound.at.port;
    const record = connectionRecord(
      { flags, receivedBytes, sentBytes, localEnd },
      {
        ...inboundPeers(this.#inbound, arrival, caller, stream),
        ...(arrival.is === "mesh" ? {} : { serverName: nameIn(heard) }),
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
    accessLog.ended(recordedCall(this.#family.traffic, isFailed, record));
  }
}
