// HBONE server, compatible with Istio's ztunnel: mTLS with ALPN `h2`, and one CONNECT per TCP
// connection, whose authority is an address and port of this host. Each tunnel counts as a
// connection of the peer that TLS authenticated. On a port declared as HTTP the bytes are parsed as
// HTTP, so policies, limits, metrics and logs apply per request. An exported port without a protocol
// detects it. On other ports the bytes are opaque.
// The CONNECT headers that describe the client (baggage, forwarded) are ignored
// (docs/design/mesh-protocol.md).

import { isIpv6Text, parseIpv4 } from "#agent/base/net/ip-text.ts";
import type { MeshPeer, OriginalDestination, Stream } from "#agent/base/net/net.ts";
import { hasExportedPort, type InboundPort } from "#agent/policy/local-workload.ts";
import { TunnelServer } from "#agent/protocol/http2/pools/hbone-server.ts";
import type { AcceptedTunnel } from "#agent/protocol/http2/pools/hbone-stream.ts";
import { type Arrival, type Inbound, inboundFor } from "#agent/proxy/context/arrival.ts";
import type { MeshView } from "#agent/proxy/context/mesh-view.ts";
import type { ProxyContext, RefusalReason } from "#agent/proxy/context/proxy-context.ts";
import { Http2Downstream } from "#agent/proxy/http/http2-downstream.ts";
import { serveInbound } from "./inbound.ts";
import { servePartner } from "./partner.ts";
import { servePortForward } from "./port-forward.ts";
import { relayInboundTcp } from "./tcp.ts";

const BAD_REQUEST = 400;
/** The status that ztunnel uses for a policy denial. */
const UNAUTHORIZED = 401;
const NOT_FOUND = 404;
const UNAVAILABLE = 503;
const NO_DESTINATION = { address: "", port: 0 };

/**
 * Serves an admitted and authenticated connection. `peer.as` is the identity that was presented to
 * the peer.
 */
export function serveHbone(proxy: ProxyContext, stream: Stream, peer: MeshPeer): void {
  if (peer.user !== undefined) servePortForward(proxy, stream, peer);
  else if (peer.partner !== undefined) servePartner(proxy, stream, peer);
  else serveMember(proxy, stream, peer);
}

function serveMember(proxy: ProxyContext, stream: Stream, peer: MeshPeer): void {
  const handler = {
    refresh() {}, // each tunnel is authorized separately
    /** Envoy pools by address, so it must reconnect to see another identity. */
    get isObsolete(): boolean {
      const { view } = proxy;
      if (view === undefined || peer.serverName !== "") return false;
      if (peer.as === view.defaultIdentity || reachesAllExports(view, peer)) return false;
      return view.snapshot.workloads.some(hasExportedPort);
    },
  };
  new Http2Downstream(
    stream,
    handler,
    proxy.context,
    () => {},
    (events) =>
      new TunnelServer(proxy.deps.http2, events, stream, (tunnel) => {
        serveTunnel(proxy, tunnel, peer);
        proxy.context.dropClaim();
      }),
  );
}

function serveTunnel(proxy: ProxyContext, tunnel: AcceptedTunnel, peer: MeshPeer): void {
  const caller = { identity: peer.identity, address: tunnel.peerAddress, tls: peer.tls };
  const refuse = (status: number, reason: RefusalReason, destination: OriginalDestination) => {
    tunnel.refusal = status;
    proxy.refuse(tunnel, reason, { destination, identity: peer.identity });
  };
  const to = parseTarget(tunnel.authority);
  if (to === undefined) {
    refuse(BAD_REQUEST, "authority_invalid", NO_DESTINATION);
    return;
  }
  const inbound = proxy.view && inboundFor(proxy.view, { is: "tunnel", ...to, as: undefined });
  const arrival: Arrival = { is: "tunnel", ...to, as: inbound?.workload.identity };
  // A gateway has no app. Its listener would take the peer for its load balancer.
  if (inbound === undefined || inbound.workload.selector.is === "agent")
    refuse(NOT_FOUND, "not_declared", to);
  else if (!mayReach(inbound, peer)) refuse(BAD_REQUEST, "identity_mismatch", to);
  else if (inbound.at.port.endsTls !== undefined) refuse(UNAUTHORIZED, "tls_by_mesh", to);
  else if (proxy.hostAccess.waits(inbound, tunnel, () => serveTunnel(proxy, tunnel, peer))) return;
  else if (isInspected(inbound.at.port)) {
    tunnel.open(); // policy needs the SNI or a request, which the client sends only afterwards
    serveInbound(proxy, inbound, arrival, tunnel);
  } else {
    tunnel.refusal = UNAUTHORIZED;
    relayInboundTcp(proxy, inbound, arrival, caller, tunnel, {
      whenConnected: () => tunnel.open(),
    });
    tunnel.refusal = UNAVAILABLE; // in case the app is not listening
  }
}

const isInspected = ({ isTls, protocol, isExported }: InboundPort): boolean =>
  isTls === true || protocol === "http" || (protocol === "auto" && isExported === true);

const mayReach = ({ view, workload, at }: Inbound, peer: MeshPeer): boolean =>
  workload.identity === peer.as || (at.port.isExported === true && reachesAllExports(view, peer));

/** True if the peer has verified the host's identity, or would on a new connection. */
function reachesAllExports({ snapshot, defaultIdentity }: MeshView, peer: MeshPeer): boolean {
  const { identity } = snapshot.host;
  return peer.serverName === "" && (peer.as === identity || defaultIdentity === identity);
}

/** Parses an IP address and port in URI syntax. */
function parseTarget(authority: string): OriginalDestination | undefined {
  const [, six, four, digits = ""] =
    /^(?:\[([^\]]+)\]|([^:]+)):([1-9]\d{0,4})$/.exec(authority) ?? [];
  const address = six ?? four ?? "";
  const isAddress = six === undefined ? parseIpv4(address) !== undefined : isIpv6Text(address);
  const port = Number(digits);
  return isAddress && port <= 65_535 ? { address: address.toLowerCase(), port } : undefined;
}
