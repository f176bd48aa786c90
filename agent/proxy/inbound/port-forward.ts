// Serves a user's `meshctl port-forward` (docs/design/port-forward.md). All tunnels of a connection go
// to the port that its SNI names. They end when the user's access or certificate does, also with
// requests in flight.

import type { Timer } from "#agent/base/clock.ts";
import type { MeshPeer, Stream } from "#agent/base/net/net.ts";
import { faultOfDenial } from "#agent/contracts/health/call-fault.ts";
import { USER_DENIED, USER_TUNNEL } from "#agent/contracts/mesh/user-tunnel.ts";
import { type TunnelEvent, tunnelRecord } from "#agent/observe/logs/call-record.ts";
import { authorizeUser, isNarrower } from "#agent/policy/authz/user-access.ts";
import type { Caller } from "#agent/policy/request-view.ts";
import { TunnelServer } from "#agent/protocol/http2/pools/hbone-server.ts";
import type { AcceptedTunnel } from "#agent/protocol/http2/pools/hbone-stream.ts";
import {
  type Arrival,
  callerOf,
  deniedAt,
  type Inbound,
  inboundFor,
} from "#agent/proxy/context/arrival.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import { assignInbound } from "#agent/proxy/context/stream-groups.ts";
import { Http2Downstream } from "#agent/proxy/http/http2-downstream.ts";
import { serveInbound } from "./inbound.ts";
import { readinessOf } from "./readiness.ts";
import { denyInboundTcp, relayInboundTcp } from "./tcp.ts";

/** Expiry is polled, so that a corrected clock takes effect. */
const POLL_MS = 1_000;
const BAD_REQUEST = 400;
const UNAVAILABLE = 503;

/** Takes over an admitted connection whose peer is a user. */
export function servePortForward(proxy: ProxyContext, stream: Stream, peer: MeshPeer): void {
  const session = new UserSession(proxy, stream, peer);
  new Http2Downstream(
    stream,
    session,
    proxy.context,
    () => {},
    (events) =>
      new TunnelServer(proxy.deps.http2, events, stream, (tunnel) => {
        session.serve(tunnel);
        proxy.context.dropClaim();
      }),
  );
}

interface OpenTunnel {
  /** See UserAccess. */
  readonly conditions: readonly string[];
  /** Set if this session ends the tunnel. */
  reason?: string;
}

class UserSession {
  readonly #proxy: ProxyContext;
  readonly #stream: Stream;
  readonly #arrival: Arrival;
  readonly #caller: Caller;
  readonly #tunnels = new Map<AcceptedTunnel, OpenTunnel>();
  #timer: Timer | undefined;

  constructor(proxy: ProxyContext, stream: Stream, { serverName, alpn, at }: MeshPeer) {
    this.#proxy = proxy;
    this.#stream = stream;
    this.#arrival = { is: "mesh", serverName, alpn, at };
    this.#caller = callerOf(this.#arrival, stream);
    const inbound = this.#findPort();
    if (inbound !== undefined) assignInbound(proxy, stream, inbound, this.#arrival);
  }

  /** Only an app's declared port, and only while it has the identity that the user has verified. */
  #findPort(): Inbound | undefined {
    const inbound = this.#proxy.view && inboundFor(this.#proxy.view, this.#arrival);
    if (inbound === undefined) return undefined;
    const { workload, at } = inbound;
    const isOfApp = workload.selector.is !== "agent" && !at.port.isDynamic && !at.port.endsTls;
    return isOfApp && workload.identity === this.#stream.mesh?.as ? inbound : undefined;
  }

  /** The client then asks for the endpoints again, and prefers a ready one. */
  get isObsolete(): boolean {
    const inbound = this.#findPort();
    return inbound === undefined || readinessOf(inbound).isUnready || !!inbound.workload.isDrained;
  }

  #authorize({ workload, at, reached }: Inbound) {
    const call = { caller: this.#caller, destination: reached };
    return authorizeUser(workload.authorization, at.port, call);
  }

  serve(tunnel: AcceptedTunnel): void {
    const isCheck = tunnel.authority === USER_TUNNEL.check;
    if (!isCheck && tunnel.authority !== USER_TUNNEL.connect) {
      reject(
        tunnel,
        BAD_REQUEST,
        "the agent does not know this request: compare `meshctl version`",
      );
      return;
    }
    const inbound = this.#findPort();
    if (inbound === undefined) {
      reject(tunnel, UNAVAILABLE, "its agent does not serve that port to users");
      return;
    }
    const access = this.#authorize(inbound);
    if (!access.allowed) this.#deny(tunnel, inbound, access);
    // A grant on a database's replicas must not reach its primary. Otherwise a user may connect to
    // an app that is not ready, to repair it.
    else if (readinessOf(inbound).rejects) reject(tunnel, UNAVAILABLE, "it is not ready");
    else if (isCheck) {
      tunnel.open();
      tunnel.close();
    } else this.#connect(tunnel, inbound, { conditions: access.conditions });
  }

  #deny(
    tunnel: AcceptedTunnel,
    inbound: Inbound,
    verdict: { policy: string; reason: string },
  ): void {
    const denial = { cause: "authorization", by: verdict.policy, request: undefined } as const;
    const about = { ...deniedAt(inbound), caller: this.#caller };
    const decision = this.#proxy.deps.decisions.record({ ...denial, ...about });
    if (this.#proxy.userDenials.take(this.#caller.identity ?? "") === 0)
      this.#auditor(inbound)({ action: "deny", reason: verdict.reason, decision });
    tunnel.refusal = USER_DENIED;
    tunnel.refusalReason = `${verdict.reason} (decision ${decision})`;
    const details = `rbac_access_denied_matched_policy[${verdict.policy}]`;
    denyInboundTcp(this.#proxy, inbound, this.#arrival, this.#caller, tunnel, {
      by: verdict.policy,
      fault: faultOfDenial(denial),
      details,
      decision,
    });
  }

  #connect(tunnel: AcceptedTunnel, inbound: Inbound, open: OpenTunnel): void {
    const [proxy, arrival] = [this.#proxy, this.#arrival];
    const audit = this.#auditor(inbound);
    const startMs = proxy.context.nowMs();
    audit({ action: "connect" });
    this.#tunnels.set(tunnel, open);
    this.#poll();
    tunnel.onClosed = () => {
      this.#tunnels.delete(tunnel);
      const { receivedBytes, sentBytes } = tunnel;
      const durationMs = Math.round(proxy.context.nowMs() - startMs);
      audit({ action: "disconnect", reason: open.reason, durationMs, receivedBytes, sentBytes });
    };
    const { protocol, isTls } = inbound.at.port;
    if (protocol === "http" || isTls === true) {
      tunnel.open(); // policies need a request or the SNI, which the client sends only afterwards
      serveInbound(proxy, inbound, arrival, tunnel);
      return;
    }
    tunnel.refusalReason = "the app accepts no connection";
    const whenConnected = () => tunnel.open();
    relayInboundTcp(proxy, inbound, arrival, this.#caller, tunnel, { whenConnected });
  }

  /** The result retains no snapshot. */
  #auditor(inbound: Inbound): (event: TunnelEvent) => void {
    const { accessLog, clock } = this.#proxy.deps;
    const { namespace, name } = inbound.workload;
    const { service, destination } = deniedAt(inbound);
    const to = { workload: `${namespace}/${name}`, service, port: destination.port };
    const from = { ...this.#caller, serial: this.#stream.peerSerial };
    return (event) => {
      const { owner, line } = tunnelRecord(from, to, event, clock.wallMs());
      accessLog.addAudit(owner, line);
    };
  }

  #poll(): void {
    if (this.#tunnels.size === 0) return;
    this.#timer ??= this.#proxy.deps.wheel.after(POLL_MS, () => {
      this.#timer = undefined;
      this.refresh();
      this.#poll();
    });
  }

  /** Ends the tunnels that the current snapshot and time no longer allow. */
  refresh(): void {
    if (this.#tunnels.size === 0) return;
    const inbound = this.#findPort();
    const access = inbound && this.#authorize(inbound);
    const isExpired = this.#stream.peerExpiry?.isExpired !== false;
    for (const [tunnel, open] of this.#tunnels) {
      if (isExpired) open.reason = "the certificate has expired";
      else if (inbound === undefined || access === undefined)
        open.reason = "the port is no longer declared";
      else if (!access.allowed) open.reason = access.reason;
      else if (isNarrower(access.conditions, open.conditions))
        open.reason = "a rule that allowed it has ended";
      else if (readinessOf(inbound).closes) open.reason = "the endpoint is not ready";
      else continue;
      tunnel.abort();
    }
  }
}

function reject(tunnel: AcceptedTunnel, status: number, reason: string): void {
  tunnel.refusal = status;
  tunnel.refusalReason = reason;
  tunnel.reset();
}
