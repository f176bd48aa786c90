// Connections that a gateway does not read: authorized when they begin, and again whenever policies change.
import type { Stream } from "../../base/net/net.ts";
import { routeTls, tcpRouteIn } from "../../policy/lookup/match-route.ts";
import type { Caller } from "../../policy/request-view.ts";
import { gatewayFacts, inboundOf, type Served, servedNow } from "../context/gateway-listener.ts";
import type { Plane } from "../context/proxy-context.ts";
import { refusalOf } from "../inbound/tcp.ts";
import { carryRoutedTcp } from "../outbound/tcp.ts";

/** Undefined: the port is gone. */
export function isAllowedAt(
  plane: Plane,
  served: Served | undefined,
  caller: Caller,
  isNew: boolean,
): boolean {
  const inbound = served && inboundOf(served);
  const tls = served?.came.tls;
  const heard = tls && ({ is: "hello", serverName: tls.serverName } as const);
  return inbound !== undefined && refusalOf(plane, inbound, caller, heard, isNew) === undefined;
}

/** `isPassedOn`: its TLS goes on as it came, by the name that its client asks for. */
export function carryTcp(
  plane: Plane,
  served: Served,
  caller: Caller,
  stream: Stream,
  isPassedOn = false,
): void {
  const serverName = served.came.tls?.serverName;
  if (!isAllowedAt(plane, served, caller, true)) {
    stream.reset();
    return;
  }
  const { client, gateway, serves } = served;
  const { appAddress: address, appPort: port } = gateway.at;
  const routes = serves.is === "tcp" ? serves.routes : [];
  const mayStay = (): boolean =>
    isAllowedAt(plane, plane.view && servedNow(plane.view, served), caller, false);
  const route = isPassedOn
    ? routeTls(routes, serverName, address)
    : tcpRouteIn(routes, address, serverName);
  const learnt = { mayStay, serverName, gateway: gatewayFacts(served) };
  carryRoutedTcp(plane, client, route, stream, { address, port }, learnt);
}
