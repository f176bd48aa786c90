// Opaque TCP connections at a gateway. They are authorized when they open, and again whenever
// policies change.
import type { Stream } from "#agent/base/net/net.ts";
import { routeTls, tcpRouteIn } from "#agent/policy/lookup/match-route.ts";
import type { Caller } from "#agent/policy/request-view.ts";
import {
  type GatewayListener,
  gatewayFacts,
  inboundOf,
  refreshGatewayListener,
} from "#agent/proxy/context/gateway-listener.ts";
import { ingressMetrics } from "#agent/proxy/context/ingress-metrics.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import { refusalOf } from "#agent/proxy/inbound/tcp.ts";
import { relayRoutedTcp } from "#agent/proxy/outbound/tcp.ts";

/** Authorizes a connection. `listener` is undefined if the port no longer exists. */
export function isAllowedAt(
  proxy: ProxyContext,
  listener: GatewayListener | undefined,
  caller: Caller,
  isNew: boolean,
): boolean {
  const inbound = listener && inboundOf(listener);
  const tls = listener?.clientInfo.tls;
  const sni = tls && ({ is: "hello", serverName: tls.serverName } as const);
  return inbound !== undefined && refusalOf(proxy, inbound, caller, sni, isNew) === undefined;
}

/** `isPassthrough`: the TLS stream is forwarded unchanged and routed by its SNI. */
export function relayGatewayTcp(
  proxy: ProxyContext,
  listener: GatewayListener,
  caller: Caller,
  stream: Stream,
  isPassthrough = false,
): void {
  const serverName = listener.clientInfo.tls?.serverName;
  const ingress = ingressMetrics(proxy, listener, "tcp");
  if (!isAllowedAt(proxy, listener, caller, true)) {
    ingress?.countConnection("denied");
    stream.reset();
    return;
  }
  const { client, gateway, serves } = listener;
  const { appAddress: address, appPort: port } = gateway.at;
  const routes = serves.is === "tcp" ? serves.routes : [];
  // Each check replaces the listener, so that an open connection retains no old snapshot.
  let current: GatewayListener | undefined = listener;
  const reauthorize = (): boolean => {
    current = proxy.view && current && refreshGatewayListener(proxy.view, current);
    return isAllowedAt(proxy, current, caller, false);
  };
  const route = isPassthrough
    ? routeTls(routes, serverName, address)
    : tcpRouteIn(routes, address, serverName);
  const isUnknownName = isPassthrough && route === undefined;
  if (isUnknownName) ingress?.countHandshake("unknown_server_name");
  else ingress?.countConnection("accepted");
  const learnt = { reauthorize, serverName, gateway: gatewayFacts(listener) };
  const isRelayed = relayRoutedTcp(proxy, client, route, stream, { address, port }, learnt);
  if (!isRelayed && !isUnknownName) ingress?.countConnection("failed");
}
