// Serves the connection of a partner's agent (docs/design/federation.md): HTTP/2 CONNECT to the
// exported port that its SNI names. The bytes of each tunnel count as those of an untrusted client.

import type { MeshPeer, Stream } from "#agent/base/net/net.ts";
import { PARTNER_TUNNEL } from "#agent/contracts/mesh/partner.ts";
import { TunnelServer } from "#agent/protocol/http2/pools/hbone-server.ts";
import type { AcceptedTunnel } from "#agent/protocol/http2/pools/hbone-stream.ts";
import {
  type Arrival,
  callerOf,
  destinationOf,
  type Inbound,
  inboundFor,
} from "#agent/proxy/context/arrival.ts";
import type { ProxyContext, RefusalReason } from "#agent/proxy/context/proxy-context.ts";
import { assignInbound } from "#agent/proxy/context/stream-groups.ts";
import { Http2Downstream } from "#agent/proxy/http/http2-downstream.ts";
import { serveInbound } from "./inbound.ts";
import { readinessOf } from "./readiness.ts";
import { relayInboundTcp } from "./tcp.ts";

const BAD_REQUEST = 400;
const UNAUTHORIZED = 401;
const UNAVAILABLE = 503;

/** Takes over an admitted connection whose peer is a partner's. */
export function servePartner(proxy: ProxyContext, stream: Stream, peer: MeshPeer): void {
  const session = new PartnerSession(proxy, stream, peer);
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

class PartnerSession {
  readonly #proxy: ProxyContext;
  readonly #stream: Stream;
  readonly #peer: MeshPeer;
  readonly #arrival: Arrival;
  readonly #tunnels = new Set<AcceptedTunnel>();

  constructor(proxy: ProxyContext, stream: Stream, peer: MeshPeer) {
    this.#proxy = proxy;
    this.#stream = stream;
    this.#peer = peer;
    this.#arrival = { is: "mesh", serverName: peer.serverName, alpn: peer.alpn, at: peer.at };
    const inbound = this.#findPort();
    if (inbound !== undefined) assignInbound(proxy, stream, inbound, this.#arrival);
  }

  /** Only while the port is exported, and has the identity that the partner has verified. */
  #findPort(): Inbound | undefined {
    const inbound = this.#proxy.view && inboundFor(this.#proxy.view, this.#arrival);
    return inbound?.workload.identity === this.#peer.as ? inbound : undefined;
  }

  get isObsolete(): boolean {
    return this.#findPort() === undefined;
  }

  serve(tunnel: AcceptedTunnel): void {
    const inbound = this.#findPort();
    if (tunnel.authority !== PARTNER_TUNNEL) this.#refuse(tunnel, BAD_REQUEST, "authority_invalid");
    else if (inbound === undefined) this.#refuse(tunnel, UNAVAILABLE, "not_declared");
    else if (isUnready(inbound)) this.#refuse(tunnel, UNAVAILABLE, "not_ready");
    else this.#connect(tunnel, inbound);
  }

  #refuse(tunnel: AcceptedTunnel, status: number, reason: RefusalReason): void {
    tunnel.refusal = status;
    const about = { destination: destinationOf(this.#arrival), identity: this.#peer.identity };
    this.#proxy.refuse(tunnel, reason, about);
  }

  #connect(tunnel: AcceptedTunnel, inbound: Inbound): void {
    const [proxy, arrival] = [this.#proxy, this.#arrival];
    this.#tunnels.add(tunnel);
    tunnel.onClosed = () => this.#tunnels.delete(tunnel);
    const { protocol, isTls } = inbound.at.port;
    if (protocol !== "tcp" || isTls === true) {
      tunnel.open(); // policies need a request or the SNI, which the client sends only afterwards
      serveInbound(proxy, inbound, arrival, tunnel);
      return;
    }
    tunnel.refusal = UNAUTHORIZED;
    const whenConnected = () => tunnel.open();
    const caller = callerOf(arrival, this.#stream);
    relayInboundTcp(proxy, inbound, arrival, caller, tunnel, { whenConnected });
    tunnel.refusal = UNAVAILABLE; // in case the app is not listening
  }

  /** Each tunnel is authorized again by itself. This ends even the requests that are in flight. */
  refresh(): void {
    if (this.#tunnels.size === 0) return;
    const inbound = this.#findPort();
    if (inbound === undefined || readinessOf(inbound).closes)
      for (const tunnel of this.#tunnels) tunnel.abort();
  }
}

/** The partner learns of readiness only seconds later. A refusal makes it try another endpoint. */
function isUnready(inbound: Inbound): boolean {
  const readiness = readinessOf(inbound);
  return readiness.isUnready || readiness.rejects;
}
