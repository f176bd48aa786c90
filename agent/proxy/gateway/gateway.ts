// Accepts connections on a gateway port: reads the PROXY header and the SNI, terminates or passes
// through TLS, and hands over to the HTTP or TCP path.
import type { Stream } from "#agent/base/net/net.ts";
import type { TlsOffer, TlsSettings } from "#agent/base/net/tls-settings.ts";
import type { HandshakeResult } from "#agent/observe/metrics/gateway-metrics.ts";
import { type GatewayTls, tlsServerFor } from "#agent/policy/gateway-ports.ts";
import type { Caller } from "#agent/policy/request-view.ts";
import { externalCaller } from "#agent/proxy/connection/callers.ts";
import { readServerName } from "#agent/proxy/connection/server-name.ts";
import {
  type ClientInfo,
  type GatewayAddress,
  type GatewayListener,
  gatewayListenerFor,
} from "#agent/proxy/context/gateway-listener.ts";
import { ingressMetrics } from "#agent/proxy/context/ingress-metrics.ts";
import type { MeshView } from "#agent/proxy/context/mesh-view.ts";
import type {
  ProxyContext,
  RefusalReason,
  Refused,
  TerminateTls,
  TlsClient,
} from "#agent/proxy/context/proxy-context.ts";
import { assignToCaller, workloadOf } from "#agent/proxy/context/stream-groups.ts";
import { HttpConnection } from "#agent/proxy/http/http-connection.ts";
import { Handshake } from "#agent/proxy/inbound/handshake.ts";
import { GatewayHandler } from "./http.ts";
import { acceptProxyHeader } from "./proxy-protocol.ts";
import { relayGatewayTcp } from "./tcp.ts";

/** `stream` was just accepted on the port, or comes from a mesh member. */
export function serveGateway(
  proxy: ProxyContext,
  view: MeshView,
  clientInfo: ClientInfo,
  stream: Stream,
  terminateTls: TerminateTls,
): void {
  const listener = gatewayListenerFor(view, clientInfo);
  if (listener === undefined) {
    proxy.refuse(stream, "not_declared", at(clientInfo.listenAddress));
    return;
  }
  if (listener.gateway.hasProxyHeader !== true || clientInfo.member !== undefined) {
    enter(proxy, listener, stream, terminateTls);
    return;
  }
  const { context } = proxy;
  acceptProxyHeader(stream, context, (hasHeader) => {
    const now = proxy.view && gatewayListenerFor(proxy.view, clientInfo); // the snapshot may have changed meanwhile
    if (!hasHeader) refuseHandshake(proxy, listener, stream, "no_proxy_header");
    else if (now === undefined) proxy.refuse(stream, "not_declared", at(clientInfo.listenAddress));
    // From here on count the connection against the real client, so that one client cannot exhaust
    // the load balancer's share.
    else if (context.claimCapacity(externalCaller(context.shares, stream)))
      enter(proxy, now, stream, terminateTls);
    else proxy.refuse(stream, "connection_limit", at(clientInfo.listenAddress));
  });
}

/** Serves a client whose PROXY header and ClientHello another thread has read. */
export function serveMovedClient(
  proxy: ProxyContext,
  view: MeshView,
  { listenAddress, hello }: { readonly listenAddress: GatewayAddress; readonly hello: Uint8Array },
  stream: Stream,
  terminateTls: TerminateTls,
): void {
  const listener = gatewayListenerFor(view, { listenAddress });
  if (listener?.serves.is !== "tls") {
    proxy.refuse(stream, "not_declared", at(listenAddress));
    return;
  }
  enter(proxy, listener, stream, terminateTls);
  stream.handler.onData(stream, hello, 0, hello.length);
}

function enter(
  proxy: ProxyContext,
  listener: GatewayListener,
  stream: Stream,
  terminateTls: TerminateTls,
): void {
  const caller: Caller = {
    identity: listener.clientInfo.member,
    address: stream.peerAddress,
    tls: stream.mesh?.tls,
  };
  assignToCaller(proxy, stream, workloadOf(listener.client), caller.identity);
  if (listener.serves.is === "tls") inspectTls(proxy, listener, caller, stream, terminateTls);
  else dispatch(proxy, listener, caller, stream);
}

const at = ({ address = "", port }: GatewayAddress): Refused => ({
  destination: { address, port },
});

function dispatch(
  proxy: ProxyContext,
  listener: GatewayListener,
  caller: Caller,
  stream: Stream,
): void {
  if (listener.serves.is !== "http") {
    relayGatewayTcp(proxy, listener, caller, stream);
    return;
  }
  const { listenAddress, tls } = listener.clientInfo;
  const name =
    tls === undefined ? "" : `tls ${tls.serverName} ${tls.certificate?.slice(0, HASH_CHARS)}`;
  const key = `gateway ${listenAddress.address} ${listenAddress.port} ${caller.identity} ${caller.address} ${name}`;
  const handler = listener.view.requestHandler(
    key,
    () => new GatewayHandler(proxy, listener, caller),
  );
  new HttpConnection(stream, handler, proxy.context);
}

/** Length of `Hash=` plus a hex SHA-256. */
const HASH_CHARS = 69;

function inspectTls(
  proxy: ProxyContext,
  accepted: GatewayListener,
  caller: Caller,
  stream: Stream,
  terminateTls: TerminateTls,
): void {
  const { clientInfo } = accepted;
  const { listenAddress } = clientInfo;
  const options = {
    destinationKey: `gateway ${listenAddress.address} ${listenAddress.port}`,
    isNeeded: true,
  };
  readServerName(stream, proxy.context, options, (sni) => {
    if (sni.is !== "hello") {
      refuseHandshake(proxy, accepted, stream, sni.is);
      return;
    }
    const { serverName, ticketKeyName, offersOnlyHttp2 } = sni;
    const tls = { serverName, ...(offersOnlyHttp2 && { offersOnlyHttp2 }) };
    const offer = { destinationKey: options.destinationKey, serverName, ticketKeyName };
    const listener = proxy.view && gatewayListenerFor(proxy.view, { ...clientInfo, tls }); // the snapshot may have changed meanwhile
    const settings = listener && tlsSettingsOf(listener);
    // A member's agent already uses mTLS. TLS inside it can only be meant for passthrough.
    if (listener === undefined || (settings !== undefined && clientInfo.member !== undefined))
      refuseHandshake(proxy, accepted, stream, "unknown_server_name", serverName);
    else if (settings === undefined) relayGatewayTcp(proxy, listener, caller, stream, true);
    else
      new Handshake(
        proxy,
        stream,
        settings,
        terminateTls,
        tlsClient(proxy, listener, caller, offer, stream),
      );
  });
}

const tlsSettingsOf = ({ gateway, clientInfo }: GatewayListener): TlsSettings | undefined =>
  tlsServerFor(gateway.serves as GatewayTls, clientInfo.tls?.serverName)?.terms;

function tlsClient(
  proxy: ProxyContext,
  listener: GatewayListener,
  caller: Caller,
  offer: TlsOffer,
  transport: Stream,
): Omit<TlsClient, "onMoved"> {
  const { clientInfo } = listener;
  const { listenAddress } = clientInfo;
  const { serverName } = offer;
  return {
    offer,
    onEstablished: (stream, certificate, isResumed) => {
      metricsOf(proxy, listener)?.countHandshake("ok", isResumed);
      const tls = { serverName, certificate, parameters: stream.tlsControl?.tlsParameters };
      const now = proxy.view && gatewayListenerFor(proxy.view, { ...clientInfo, tls });
      if (now === undefined) proxy.refuse(stream, "not_declared", at(listenAddress));
      else {
        assignToCaller(proxy, stream, workloadOf(now.client), caller.identity);
        dispatch(proxy, now, caller, stream);
      }
    },
    refused: (reason) => refuseHandshake(proxy, listener, transport, reason, serverName),
  };
}

const RESULTS: Partial<Record<RefusalReason, HandshakeResult>> = {
  certificate_unavailable: "certificate_unavailable",
  certificate_expired: "certificate_expired",
  overloaded: "overloaded",
  rejected_by_client: "rejected_by_client",
  unknown_server_name: "unknown_server_name",
  not_tls: "not_tls",
  hello_timeout: "hello_timeout",
  no_proxy_header: "no_proxy_header",
  no_certificate: "client_certificate_missing",
  untrusted_issuer: "client_certificate_rejected",
  expired: "client_certificate_rejected",
  wrong_name: "client_certificate_rejected",
  wrong_certificate: "client_certificate_rejected",
};

function refuseHandshake(
  proxy: ProxyContext,
  listener: GatewayListener,
  stream: Stream,
  reason: RefusalReason,
  serverName?: string,
): void {
  metricsOf(proxy, listener)?.countHandshake(RESULTS[reason] ?? "tls_error");
  proxy.refuse(stream, reason, { ...at(listener.clientInfo.listenAddress), serverName });
}

const metricsOf = (proxy: ProxyContext, listener: GatewayListener) =>
  ingressMetrics(proxy, listener, listener.serves.is === "http" ? "http" : "tcp");
