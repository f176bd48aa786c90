// HBONE, as Istio's ztunnel speaks it: mTLS with ALPN `h2`, and in it a CONNECT for each TCP connection, whose authority is an address and port of
// this host. Each is a connection of the peer whose identity TLS proved. On a port declared HTTP its bytes are read as HTTP, so that policies,
// limits, metrics and log are those of any request; on others it is opaque. The agent ignores what the fields of the CONNECT say of the caller
// (baggage, forwarded). docs/decisions/0030-hbone.md.
import { isIpv6Text, parseIpv4 } from "../../base/net/ip-text.ts";
import type { MeshPeer, OriginalDestination, Stream } from "../../base/net/net.ts";
import { TunnelServer } from "../../protocol/http2/pools/hbone-server.ts";
import type { AcceptedTunnel } from "../../protocol/http2/pools/hbone-stream.ts";
import { type Arrival, inboundFor } from "../context/arrival.ts";
import type { ProxyContext, RefusalReason } from "../context/proxy-context.ts";
import { Http2Downstream } from "../http/http2-downstream.ts";
import { serveInboundHttp } from "./inbound.ts";
import { relayInboundTcp, relayInboundTls } from "./tcp.ts";

const BAD_REQUEST = 400;
/** As ztunnel answers whom a policy refuses. */
const UNAUTHORIZED = 401;
const NOT_FOUND = 404;
const UNAVAILABLE = 503;
const NO_DESTINATION = { address: "", port: 0 };
/** Each request is decided by itself. */
const NO_HANDLER = { refresh() {} };

/** The connection is admitted, its peer proven, and `peer.as` is who it was shown to be speaking with. */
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
  const caller = { identity: peer.identity, address: tunnel.peerAddress };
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
  else if (inbound.workload.identity !== peer.as) refuse(BAD_REQUEST, "another_identity", to);
  else if (inbound.at.port.isTls === true) {
    tunnel.open(); // policy may ask for the server name, which is said once the tunnel stands
    relayInboundTls(proxy, inbound, arrival, caller, tunnel);
  } else if (inbound.at.port.protocol === "http") {
    tunnel.open(); // each request is answered by itself
    serveInboundHttp(proxy, inbound, arrival, caller, tunnel);
  } else {
    tunnel.refusal = UNAUTHORIZED;
    relayInboundTcp(proxy, inbound, arrival, caller, tunnel, {
      whenConnected: () => tunnel.open(),
    });
    tunnel.refusal = UNAVAILABLE; // should the app not be there
  }
}

/** An IP address and a port, as a URI writes them. */
function parseTarget(authority: string): OriginalDestination | undefined {
  const [, six, four, digits = ""] =
    /^(?:\[([^\]]+)\]|([^:]+)):([1-9]\d{0,4})$/.exec(authority) ?? [];
  const address = six ?? four ?? "";
  const isAddress = six === undefined ? parseIpv4(address) !== undefined : isIpv6Text(address);
  const port = Number(digits);
  return isAddress && port <= 65_535 ? { address: address.toLowerCase(), port } : undefined;
}
