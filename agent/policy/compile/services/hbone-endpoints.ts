// Recognises agentless endpoints that are labelled as accepting HBONE.
import type { EndpointSource, PortSource } from "./services.ts";

/** Istio's label for a peer that accepts HBONE. */
export const TUNNEL_LABEL = "networking.istio.io/tunnel";

/** An endpoint with an agent always uses the mesh protocol instead. */
export const acceptsHbone = ({ hasAgent, labels }: EndpointSource): boolean =>
  !hasAgent && new Map(Object.entries(labels)).get(TUNNEL_LABEL) === "http";

/** Returns why the endpoint cannot be dialled with HBONE, or undefined if it can. */
export function hboneProblem(
  { serviceAccount, lookup }: EndpointSource,
  { protocol, wireProtocol }: PortSource,
): string | undefined {
  if (serviceAccount === "") return "its identity cannot be verified without a serviceAccount";
  if (lookup !== undefined) return "a host name is not supported yet";
  if (protocol === "udp") return "a UDP port is not supported yet";
  return wireProtocol === "http2" ? "a port of HTTP2 or GRPC is not supported yet" : undefined;
}
