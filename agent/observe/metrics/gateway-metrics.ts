// Counts the traffic that enters the mesh at a gateway port (docs/design/gateways.md). No label
// comes from a client.

import type { EdgeProtocol } from "#agent/api/session/edges.ts";
import { equivalentStatus } from "#agent/contracts/health/call-outcome.ts";
import type { Counter, SeriesLabels, SeriesTable } from "./series.ts";

export const GATEWAY_HANDSHAKES = "ironmesh_gateway_handshakes_total";

/**
 * The results of a handshake, by the party that is at fault. Anyone on the Internet can cause `client`
 * and `noise`, so only `gateway` may raise an alarm by itself.
 */
export const HANDSHAKE_RESULTS = {
  ok: "none",
  certificate_unavailable: "gateway",
  certificate_expired: "gateway",
  overloaded: "client",
  rejected_by_client: "client",
  client_certificate_missing: "client",
  client_certificate_rejected: "client",
  tls_error: "client",
  unknown_server_name: "client",
  not_tls: "noise",
  unexpected_tls: "noise",
  hello_timeout: "noise",
  no_proxy_header: "noise",
} as const;
export type HandshakeResult = keyof typeof HANDSHAKE_RESULTS;

/** An app can return any status. Further ones count as the first of their class. */
const STATUSES_MAX = 64;

export class GatewayMetrics {
  readonly #table: SeriesTable;
  readonly #labels: SeriesLabels;
  /** By status, and then by response flags. */
  readonly #requests = new Map<number, Map<string, Counter>>();
  #received: Counter | undefined;
  #sent: Counter | undefined;

  /** `gateway` is the Workload, as `NAMESPACE/NAME`. */
  constructor(table: SeriesTable, gateway: string, port: number, protocol: EdgeProtocol) {
    this.#table = table;
    this.#labels = { gateway, port: String(port), protocol };
  }

  countHandshake(result: HandshakeResult, isResumed = false): void {
    this.#counter(GATEWAY_HANDSHAKES, { result }).add();
    if (isResumed) this.#counter("ironmesh_gateway_resumed_total").add();
  }

  /** A gRPC error counts as its HTTP equivalent. */
  countRequest(httpStatus: number, flags: string, grpcStatus: string | undefined): void {
    let status = equivalentStatus(httpStatus, flags, grpcStatus);
    if (this.#requests.size >= STATUSES_MAX && !this.#requests.has(status)) status -= status % 100;
    const byFlags = this.#requests.get(status) ?? new Map<string, Counter>();
    let counter = byFlags.get(flags);
    if (counter === undefined) {
      counter = this.#counter("ironmesh_gateway_requests_total", {
        response_code: String(status),
        response_flags: flags,
      });
      this.#requests.set(status, byFlags.set(flags, counter));
    }
    counter.add();
  }

  /** A TCP connection or a UDP flow. `failed` follows `accepted` if it reaches no backend. */
  countConnection(event: "accepted" | "denied" | "failed"): void {
    this.#counter("ironmesh_gateway_connections_total", { event }).add();
  }

  addBytes(received: number, sent: number): void {
    this.#received ??= this.#counter("ironmesh_gateway_received_bytes_total");
    this.#sent ??= this.#counter("ironmesh_gateway_sent_bytes_total");
    this.#received.add(received);
    this.#sent.add(sent);
  }

  #counter(name: string, labels: SeriesLabels = {}): Counter {
    return this.#table.counter(name, { ...this.#labels, ...labels });
  }
}
