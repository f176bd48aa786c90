// Metrics for UDP flows. Istio has none, so these use the labels of its TCP metrics with
// request_protocol="udp".

import type { CallFault } from "#agent/contracts/health/call-fault.ts";
import { FaultCounters } from "./fault-counters.ts";
import { type Traffic, trafficLabels } from "./request-metrics.ts";
import type { Counter, SeriesLabels, SeriesTable } from "./series.ts";

export class FlowFamily {
  readonly traffic: Traffic;
  readonly #table: SeriesTable;
  readonly #labels: SeriesLabels;
  readonly #opened: Counter;
  readonly #received: Counter;
  readonly #sent: Counter;
  readonly #receivedBytes: Counter;
  readonly #sentBytes: Counter;
  readonly #closed = new Map<string, Counter>();
  #faults: FaultCounters | undefined;

  constructor(table: SeriesTable, traffic: Traffic) {
    this.traffic = traffic;
    this.#table = table;
    this.#labels = { ...trafficLabels(traffic), request_protocol: "udp" };
    const labels = { ...this.#labels, response_flags: "-" };
    this.#opened = table.counter("ironmesh_udp_flows_opened_total", labels);
    this.#received = table.counter("ironmesh_udp_received_datagrams_total", labels);
    this.#sent = table.counter("ironmesh_udp_sent_datagrams_total", labels);
    this.#receivedBytes = table.counter("ironmesh_udp_received_bytes_total", labels);
    this.#sentBytes = table.counter("ironmesh_udp_sent_bytes_total", labels);
  }

  opened(): void {
    this.#opened.add();
  }

  denied(fault: CallFault): void {
    this.#faults ??= new FaultCounters(this.#table, this.#labels);
    this.#faults.add("denied", fault);
  }

  /**
   * Counts a datagram from downstream. As in Istio, only forwarded data counts, not data dropped
   * earlier.
   */
  received(bytes: number): void {
    this.#received.add();
    this.#receivedBytes.add(bytes);
  }

  /** Counts a datagram sent to downstream. */
  sent(bytes: number): void {
    this.#sent.add();
    this.#sentBytes.add(bytes);
  }

  /** `flags` must come from a small fixed set, because each value creates a series. */
  closed(flags: string): void {
    let counter = this.#closed.get(flags);
    if (counter === undefined) {
      const labels = { ...this.#labels, response_flags: flags };
      counter = this.#table.counter("ironmesh_udp_flows_closed_total", labels);
      this.#closed.set(flags, counter);
    }
    counter.add();
  }
}
