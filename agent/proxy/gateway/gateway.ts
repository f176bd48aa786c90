// Clients from outside, on a port that the agent serves as a gateway: whether they speak TLS, who ends it, and what carries them on.
import type { Stream } from "../../base/net/net.ts";
import type { TlsTerms } from "../../base/net/tls-settings.ts";
import { type GatewayTls, tlsServerFor } from "../../policy/gateway-ports.ts";
import type { Caller } from "../../policy/request-view.ts";
import { callerOutside } from "../connection/callers.ts";
import { hearServerName } from "../connection/server-name.ts";
import {
  type Came,
  type GatewayPlace,
  type Served,
  servedAt,
} from "../context/gateway-listener.ts";
import type { MeshView } from "../context/mesh-view.ts";
import type { EndTls, Plane, Refused } from "../context/proxy-context.ts";
import { HttpConnection } from "../http/http-connection.ts";
import { Handshake } from "../inbound/handshake.ts";
import { GatewayRole } from "./http.ts";
import { hearSender } from "./proxy-protocol.ts";
import { carryTcp } from "./tcp.ts";

/** `stream` was just accepted there, or is a member's. */
export function serveGateway(
  plane: Plane,
  view: MeshView,
  came: Came,
  stream: Stream,
  endTls: EndTls,
): void {
  const served = servedAt(view, came);
  if (served === undefined) {
    plane.refuse(stream, "not_declared", at(came.place));
    return;
  }
  if (served.gateway.hasProxyHeader !== true || came.member !== undefined) {
    enter(plane, served, stream, endTls);
    return;
  }
  const { context } = plane;
  hearSender(stream, context, (isHeard) => {
    const now = plane.view && servedAt(plane.view, came); // a swap may have come meanwhile
    if (!isHeard) plane.refuse(stream, "no_proxy_header", at(came.place));
    else if (now === undefined) plane.refuse(stream, "not_declared", at(came.place));
    // It is its client's from here on: one client must not use up what the load balancer may have.
    else if (context.claimRoom(callerOutside(context.shares, stream)))
      enter(plane, now, stream, endTls);
    else plane.refuse(stream, "too_many", at(came.place));
  });
}

function enter(plane: Plane, served: Served, stream: Stream, endTls: EndTls): void {
  const caller: Caller = { identity: served.came.member, address: stream.peerAddress };
  if (served.serves.is === "tls") hearTls(plane, served, caller, stream, endTls);
  else carry(plane, served, caller, stream);
}

const at = ({ address = "", port }: GatewayPlace): Refused => ({ destination: { address, port } });

function carry(plane: Plane, served: Served, caller: Caller, stream: Stream): void {
  if (served.serves.is !== "http") {
    carryTcp(plane, served, caller, stream);
    return;
  }
  const { place, tls } = served.came;
  const name =
    tls === undefined ? "" : `tls ${tls.serverName} ${tls.certificate?.slice(0, HASH_CHARS)}`;
  const key = `gateway ${place.address} ${place.port} ${caller.identity} ${caller.address} ${name}`;
  const role = served.view.role(key, () => new GatewayRole(plane, served, caller));
  new HttpConnection(stream, role, plane.context);
}

/** `Hash=` and SHA-256. */
const HASH_CHARS = 69;

function hearTls(
  plane: Plane,
  { came }: Served,
  caller: Caller,
  stream: Stream,
  endTls: EndTls,
): void {
  const { place } = came;
  const listening = { place: `gateway ${place.address} ${place.port}`, isNeeded: true };
  hearServerName(stream, plane.context, listening, (heard) => {
    if (heard.is !== "hello") {
      plane.refuse(stream, heard.is, at(place));
      return;
    }
    const { serverName } = heard;
    const served = plane.view && servedAt(plane.view, { ...came, tls: { serverName } }); // a swap may have come meanwhile
    const terms = served && termsOf(served);
    if (served === undefined)
      plane.refuse(stream, "unknown_server_name", { ...at(place), serverName });
    else if (terms === undefined) carryTcp(plane, served, caller, stream, true);
    // Its agent speaks mTLS already: a second one within is for whom it is passed on to.
    else if (came.member !== undefined) plane.refuse(stream, "unknown_server_name", at(place));
    else shakeHands(plane, served, caller, terms, stream, endTls);
  });
}

const termsOf = ({ gateway, came }: Served): TlsTerms | undefined =>
  tlsServerFor(gateway.serves as GatewayTls, came.tls?.serverName)?.terms;

function shakeHands(
  plane: Plane,
  { came }: Served,
  caller: Caller,
  terms: TlsTerms,
  carrier: Stream,
  endTls: EndTls,
): void {
  const { place } = came;
  const serverName = came.tls?.serverName;
  new Handshake(plane, carrier, terms, endTls, {
    serverName,
    proven: (stream, certificate) => {
      const now = plane.view && servedAt(plane.view, { ...came, tls: { serverName, certificate } });
      if (now === undefined) plane.refuse(stream, "not_declared", at(place));
      else carry(plane, now, caller, stream);
    },
    refused: (reason) => plane.refuse(carrier, reason, { ...at(place), serverName }),
  });
}
