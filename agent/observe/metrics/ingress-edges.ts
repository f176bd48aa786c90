// Maps the series of gateway-metrics.ts to the edge from external clients to a gateway.
import { type EdgeProtocol, INGRESS_CLIENTS, UNKNOWN } from "#agent/api/session/edges.ts";
import { GATEWAY_HANDSHAKES, HANDSHAKE_RESULTS, type HandshakeResult } from "./gateway-metrics.ts";
import type { SeriesLabels } from "./series.ts";
import type { TrafficCounters } from "./traffic-counters.ts";

export function ingressEdge({ gateway = "", protocol }: SeriesLabels) {
  const [namespace = UNKNOWN, workload = UNKNOWN] = gateway.split("/");
  return {
    reporter: "destination",
    source: INGRESS_CLIENTS,
    destination: { workload, namespace, identity: UNKNOWN },
    service: UNKNOWN,
    protocol: protocol as EdgeProtocol,
    security: UNKNOWN,
  } as const;
}

export function addToIngress(
  edge: TrafficCounters,
  name: string,
  labels: SeriesLabels,
  count: number,
): void {
  const { event, response_code: status, response_flags: flags = "-" } = labels;
  if (name === GATEWAY_HANDSHAKES) addHandshakes(edge, labels, count);
  else if (name === "ironmesh_gateway_received_bytes_total") edge.add("receivedBytes", count);
  else if (name === "ironmesh_gateway_sent_bytes_total") edge.add("sentBytes", count);
  else if (event === "denied") edge.denied(count);
  else if (event !== undefined) edge.add(event === "failed" ? "failedDials" : "opened", count);
  // A scanner's malformed request can get 501 or 505, which would count as a failure.
  else if (flags !== "DPE") edge.addResponses(Number(status), flags, count);
}

function addHandshakes(
  edge: TrafficCounters,
  { result, protocol }: SeriesLabels,
  count: number,
): void {
  const fault = HANDSHAKE_RESULTS[result as HandshakeResult];
  if (fault === "none" || fault === "noise") return;
  edge.add("failedHandshakes", count);
  if (fault === "client") return;
  if (protocol === "http") edge.addResponses(0, "TLS", count);
  else for (const name of ["opened", "failedDials"] as const) edge.add(name, count);
}
