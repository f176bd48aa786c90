// Counts the traffic that enters the mesh at a gateway port (ADR 160). No label comes from a client.
import type { SeriesLabels, SeriesTable } from "./series.ts";

export const GATEWAY_HANDSHAKES = "ironmesh_gateway_handshakes_total";

/**
 * The results of a handshake, by the party that is at fault. Anyone on the Internet can cause `client`
 * and `noise`, so only `gateway` may raise an alarm by itself.
 */
export const HANDSHAKE_RESULTS = {
  ok: "none",
  certificate_unavailable: "gateway",
  certificate_expired: "gateway",
  overloaded: "gateway",
  rejected_by_client: "client",
  client_certificate_missing: "client",
  client_certificate_rejected: "client",
  tls_error: "client",
  unknown_server_name: "noise",
  not_tls: "noise",
  unexpected_tls: "noise",
  hello_timeout: "noise",
  no_proxy_header: "noise",
} as const;
export type HandshakeResult = keyof typeof HANDSHAKE_RESULTS;

export class GatewayMetrics {
  readonly #table: SeriesTable;
  readonly #labels: SeriesLabels;

  /** `gateway` is the Workload, as `NAMESPACE/NAME`. */
  constructor(table: SeriesTable, gateway: string, port: number) {
    this.#table = table;
    this.#labels = { gateway, port: String(port) };
  }

  countHandshake(result: HandshakeResult): void {
    this.#table.counter(GATEWAY_HANDSHAKES, { ...this.#labels, result }).add();
  }
}
