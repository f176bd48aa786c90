// Callers from outside the mesh that speak TLS with an app whose Sidecar has the agent end it (`ingress[].tls`).
import type { Stream } from "../../base/net/net.ts";
import type { TlsTerms } from "../../base/net/tls-settings.ts";
import { hearServerName } from "../connection/server-name.ts";
import { type Arrival, deniedAt, type Inbound } from "../context/arrival.ts";
import type { Plane } from "../context/proxy-context.ts";
import { Handshake } from "./handshake.ts";

type Plain = Extract<Arrival, { is: "plain" }>;

/** `serve`: takes over what comes within. */
export function endInboundTls(
  plane: Plane,
  inbound: Inbound,
  arrival: Arrival,
  terms: TlsTerms,
  stream: Stream,
  serve: (arrival: Plain, stream: Stream) => void,
): void {
  const { endTls, context } = plane;
  const about = deniedAt(inbound);
  // Agents call such a port in the clear. One that calls it over the mesh is this host's own, and its program's TLS is within.
  if (arrival.is !== "plain" || endTls === undefined) {
    plane.refuse(stream, "tls_by_mesh", about);
    return;
  }
  const { appAddress, appPort } = inbound.at.port;
  const listening = { place: `tls at ${appAddress} ${appPort}`, isNeeded: true };
  hearServerName(stream, context, listening, (heard) => {
    if (heard.is !== "hello") {
      plane.refuse(stream, heard.is, about);
      return;
    }
    const { serverName } = heard;
    new Handshake(plane, stream, terms, endTls, {
      serverName,
      proven: (within, certificate) =>
        serve({ ...arrival, tls: { serverName, certificate } }, within),
      refused: (reason) => plane.refuse(stream, reason, { ...about, serverName }),
    });
  });
}
