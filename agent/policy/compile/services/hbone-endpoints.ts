// Endpoints without an agent that take HBONE, as their label says.
import type { EndpointSource, PortSource } from "./services.ts";

/** How Istio marks a peer that takes HBONE. */
export const TUNNEL_LABEL = "networking.istio.io/tunnel";

/** An agent is dialled as agents are. */
export const acceptsHbone = ({ hasAgent, labels }: EndpointSource): boolean =>
  !hasAgent && new Map(Object.entries(labels)).get(TUNNEL_LABEL) === "http";

/** Why it cannot be dialled so. */
export function hboneProblem(
  { serviceAccount, lookup }: EndpointSource,
  { protocol, speaks }: PortSource,
): string | undefined {
  if (serviceAccount === "")
    return "without a serviceAccount nobody can tell whether it is who answers";
  if (lookup !== undefined) return "a host name is not supported yet";
  if (protocol === "udp") return "a UDP port is not supported yet";
  return speaks === "http2" ? "a port of HTTP2 or GRPC is not supported yet" : undefined;
}
