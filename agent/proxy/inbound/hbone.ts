// HBONE server, compatible with Istio's ztunnel: mTLS with ALPN `h2`, and one CONNECT per TCP
// connection, whose authority is an address and port of this host. Each tunnel counts as a
// connection of the peer that TLS authenticated. On a port declared as HTTP the bytes are parsed as
// HTTP, so policies, limits, metrics and logs apply per request. On other ports they are opaque.
// The CONNECT headers that describe the client (baggage, forwarded) are ignored (ADR 30).
import { isIpv6Text, parseIpv4 } from "#agent/base/net/ip-text.ts";
import type { MeshPeer, OriginalDestination, Stream } from "#agent/base/net/net.ts";
import { TunnelServer } from "#agent/protocol/http2/pools/hbone-server.ts";
import type { AcceptedTunnel } from "#agent/protocol/http2/pools/hbone-stream.ts";
import { type Arrival, inboundFor } from "#agent/proxy/context/arrival.ts";
import type { ProxyContext, RefusalReason } from "#agent/proxy/context/proxy-context.ts";
import { Http2Downstream } from "#agent/proxy/http/http2-downstream.ts";
import { serveInboundHttp } from "./inbound.ts";
import { relayInboundTcp, relayInboundTls } from "./tcp.ts";

const BAD_REQUEST = 400;
/** The status that ztunnel uses for a policy denial. */
const UNAUTHORIZED = 401;
const NOT_FOUND = 404;
const UNAVAILABLE = 503;
const NO_DESTINATION = { address: "", port: 0 };
/** Each tunnel is authorized separately, so there is nothing to refresh. */
const NO_HANDLER = { refresh() {} };

/**
 * Serves an admitted and authenticated connection. `peer.as` is the identity that was presented to
 * the peer.
 */
export function serveHbone(proxy: ProxyContext, stream: Stream, peer: MeshPeer): void {
  new Http2Downstream(
    stream,
    NO_HANDLER,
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
  const arrival: Arrival = { is: "tunnel", ...to, as: peer.as };
  if (inbound === undefined) refuse(NOT_FOUND, "not_declared", to);
  else if (inbound.workload.identity !== peer.as) refuse(BAD_REQUEST, "identity_mismatch", to);
  else if (inbound.at.port.isTls === true) {
    tunnel.open(); // policy may need the SNI, which the client sends only once the tunnel is open
    relayInboundTls(proxy, inbound, arrival, caller, tunnel);
  } else if (inbound.at.port.protocol === "http") {
    tunnel.open(); // each request gets its own response
    serveInboundHttp(proxy, inbound, arrival, caller, tunnel);
  } else {
    tunnel.refusal = UNAUTHORIZED;
    relayInboundTcp(proxy, inbound, arrival, caller, tunnel, {
      whenConnected: () => tunnel.open(),
    });
    tunnel.refusal = UNAVAILABLE; // in case the app is not listening
  }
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
