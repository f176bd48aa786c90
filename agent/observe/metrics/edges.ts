// Derives the edges of the service graph from the existing counters. The main thread reads the
// tables of all threads and reports their growth since the last read, per edge. This adds no work
// to the data path. The number of edges is bounded by the number of series.

import type { BreakdownSample, EdgeEnd, EdgeSample } from "#agent/api/messages/edge-report.ts";
import { OTHER } from "#agent/api/session/breakdown.ts";
import { BREAKDOWN_NAME_CHARS_MAX, DIMENSIONS, UNKNOWN } from "#agent/api/session/edges.ts";
import { COUNTED_OUTCOMES, equivalentStatus } from "#agent/contracts/health/call-outcome.ts";
import { CONNECTION_OUTCOMES, closeOutcomeOf } from "./breakdown.ts";
import { addToIngress, ingressEdge } from "./ingress-edges.ts";
import type { TableView } from "./prometheus.ts";
import {
  cellsOf,
  FAULT_SERIES,
  isBreakdown,
  isOverflow,
  isTagged,
  LATE_SERIES,
  type SeriesAnnouncement,
  type SeriesLabels,
} from "./series.ts";
import { type ConnectionCount, CounterSet, TrafficCounters } from "./traffic-counters.ts";

export interface EdgeReport {
  readonly edges: readonly EdgeSample[];
  readonly breakdown: readonly BreakdownSample[];
  /** Requests and connections that belong to no listed edge. */
  readonly omitted: number;
}

/** A counter's increase, or a histogram's new samples. A host has hundreds of histograms with few. */
interface Growth {
  total: number;
  readonly buckets: [bucket: number, count: number][];
}

/** Adds one series to its edge. */
type Adder = (edge: TrafficCounters, grown: Growth) => void;

interface TrackedSeries {
  readonly index: number;
  readonly seen: Float64Array;
  /** Its edge, its row of the breakdown, or both. */
  readonly targets: readonly TrafficCounters[];
  readonly add: Adder;
}

interface TrackedTable {
  readonly cells: Float64Array;
  readonly list: TableView["series"];
  readonly series: Map<SeriesAnnouncement, TrackedSeries>;
  announced: number;
}

export class EdgeSummary {
  readonly #tables = new Map<SharedArrayBuffer, TrackedTable>();
  readonly #edges = new CounterSet<EdgeFacts>();
  readonly #breakdown = new CounterSet<RowFacts>();
  /** Collects the growth of series that have no edge (see overflow in series.ts). */
  readonly #unattributed = new TrafficCounters();
  #hasNewLists = false;

  /**
   * Returns the growth since the last call, busiest edges first. A new table contributes its total
   * counts. A table that is omitted once must not be passed again.
   */
  take(tables: readonly TableView[]): EdgeReport {
    for (const table of tables) this.#read(table);
    const current = new Set(tables.map(({ memory }) => memory));
    for (const memory of this.#tables.keys()) if (!current.has(memory)) this.#tables.delete(memory);
    const { samples: edges, omitted: omittedEdges } = this.#edges.take();
    const breakdown = this.#breakdown.take().samples;
    const omitted = omittedEdges + this.#unattributed.weight;
    this.#unattributed.clear();
    if (this.#hasNewLists) this.#forgetUnusedEdges();
    this.#hasNewLists = false;
    return { edges, breakdown, omitted };
  }

  /** The edges that take() would return now. */
  peek(tables: readonly TableView[]): readonly EdgeSample[] {
    for (const table of tables) this.#read(table);
    return this.#edges.peek().samples;
  }

  #read({ memory, series }: TableView): void {
    const before = this.#tables.get(memory);
    const table: TrackedTable =
      before?.list === series
        ? before
        : { cells: new Float64Array(memory), list: series, series: new Map(), announced: 0 };
    this.#hasNewLists ||= table !== before;
    this.#tables.set(memory, table);
    for (; table.announced < series.length; table.announced++) {
      const announced = series[table.announced] as SeriesAnnouncement;
      const tracked = before?.series.get(announced) ?? this.#track(announced);
      if (tracked !== undefined) table.series.set(announced, tracked);
    }
    for (const one of table.series.values()) grow(one, table.cells);
  }

  #track({ name, labels, index, buckets }: SeriesAnnouncement): TrackedSeries | undefined {
    if (name.startsWith("ironmesh_gateway_") && !isOverflow(labels))
      return {
        index,
        seen: new Float64Array(1),
        targets: [this.#edges.of(ingressEdge(labels))],
        add: (edge, { total: count }) => addToIngress(edge, name, labels, count),
      };
    const add = isTagged(labels) ? undefined : adderOf(name, labels);
    if (add === undefined) return undefined;
    const row = name === FAULT_SERIES ? undefined : rowOf(labels);
    const targets = row === undefined ? [] : [this.#breakdown.of(row)];
    if (!isBreakdown(name) || name === FAULT_SERIES || name === LATE_SERIES) {
      const edge = factsOf(labels);
      targets.push(edge === undefined ? this.#unattributed : this.#edges.of(edge));
    }
    return { index, seen: new Float64Array(cellsOf({ buckets })), targets, add };
  }

  #forgetUnusedEdges(): void {
    const series = this.#tables.values().flatMap((table) => table.series.values());
    const used = new Set(series.flatMap(({ targets }) => targets));
    this.#edges.retain(used);
    this.#breakdown.retain(used);
  }
}

/**
 * Threads write concurrently, so each cell is read exactly once. No count is then lost or reported
 * twice.
 */
function grow({ index, seen, targets, add }: TrackedSeries, cells: Float64Array): void {
  let grown: Growth | undefined;
  for (let i = 0; i < seen.length; i++) {
    const now = cells[index + i] as number;
    const before = seen[i] as number;
    if (now === before) continue;
    grown ??= { total: 0, buckets: [] };
    seen[i] = now;
    if (i > 0 && i === seen.length - 1) continue; // a histogram's sum
    grown.total += now - before;
    grown.buckets.push([i, now - before]);
  }
  if (grown !== undefined) for (const target of targets) add(target, grown);
}

type EdgeFacts = Pick<
  EdgeSample,
  "reporter" | "source" | "destination" | "service" | "protocol" | "security"
>;

/** Returns undefined for an overflow series, which has no edge. */
function factsOf(labels: SeriesLabels): EdgeFacts | undefined {
  const { reporter, request_protocol, connection_security_policy: security } = labels;
  if (isOverflow(labels) || (reporter !== "source" && reporter !== "destination")) return undefined;
  return {
    reporter,
    source: endOf(labels, "source"),
    destination: endOf(labels, "destination"),
    service: labels["destination_service"] ?? UNKNOWN,
    protocol: request_protocol === "tcp" || request_protocol === "udp" ? request_protocol : "http",
    security: security === "mutual_tls" || security === "none" ? security : UNKNOWN,
  };
}

type RowFacts = Pick<BreakdownSample, "service" | "by" | "name">;

/** A standard series counts for its version. The destination counts only clients without an agent. */
function rowOf(labels: SeriesLabels): RowFacts | undefined {
  const { reporter, source_principal: client, destination_service: service = UNKNOWN } = labels;
  if (service === UNKNOWN || (reporter !== "source" && client !== UNKNOWN)) return undefined;
  const by = DIMENSIONS.find((one) => one === labels["by"]) ?? "version";
  const name = labels[by === "version" ? "destination_version" : "name"] || OTHER;
  return { service, by, name: name.slice(0, BREAKDOWN_NAME_CHARS_MAX) };
}

const countAs =
  (name: ConnectionCount): Adder =>
  (edge, { total: count }) =>
    edge.add(name, count);

const addTcpResponses: Adder = (edge, grown) => {
  edge.add("responses", grown.total);
  edge.addLatencies(grown.buckets);
};

function breakdownAdder({ outcome }: SeriesLabels): Adder {
  if (outcome === "response") return addTcpResponses;
  const ofConnection = CONNECTION_OUTCOMES.find((known) => known === outcome);
  if (ofConnection !== undefined) return countAs(ofConnection);
  const ofRequest = COUNTED_OUTCOMES.find((known) => known === outcome) ?? "succeeded";
  return (row, grown) => {
    row.addRequests(ofRequest, grown.total);
    row.addLatencies(grown.buckets);
  };
}

function faultAdder(labels: SeriesLabels): Adder {
  const { reason = "", name, error, request_protocol: protocol } = labels;
  const outcome = COUNTED_OUTCOMES.find((known) => known === labels["outcome"]) ?? "failed";
  const fault = { outcome, reason, subject: name || undefined, error: error || undefined };
  return (edge, { total: count }) => {
    edge.addFault({ ...fault, count });
    if (protocol === "udp") edge.denied(count); // no metric counts denied flows
  };
}

const endOf = (labels: SeriesLabels, side: "source" | "destination"): EdgeEnd => ({
  workload: labels[`${side}_workload`] ?? UNKNOWN,
  namespace: labels[`${side}_workload_namespace`] ?? UNKNOWN,
  identity: labels[`${side}_principal`] ?? UNKNOWN,
});

/** Returns undefined for a metric that does not contribute to edges. */
function adderOf(name: string, labels: SeriesLabels): Adder | undefined {
  switch (name) {
    case FAULT_SERIES:
      return faultAdder(labels);
    case LATE_SERIES: {
      // These requests have counted as abandoned.
      const { response_code: status, response_flags: flags = "-" } = labels;
      return (edge, { total: count }) => edge.addResponses(Number(status), flags, -count);
    }
    case "istio_requests_total": {
      const { response_code: code = 0, response_flags: flags = "-" } = labels;
      const status = equivalentStatus(Number(code), flags, labels["grpc_response_status"]);
      return (edge, grown) => edge.addResponses(status, flags, grown.total);
    }
    case "ironmesh_requests_abandoned_total":
      return (edge, { total: count }) => edge.addResponses(0, "DC", count);
    case "ironmesh_response_wait_seconds_total":
      return countAs("waitSeconds");
    case "ironmesh_path_failures_total":
      return countAs("pathFailures");
    case "istio_request_duration_milliseconds":
      return (edge, grown) => edge.addLatencies(grown.buckets);
    case "istio_tcp_connections_opened_total":
    case "ironmesh_udp_flows_opened_total":
      return countAs("opened");
    case "ironmesh_tcp_connections_denied_total":
      return (edge, { total: count }) => edge.denied(count);
    case "istio_tcp_connections_closed_total":
    case "ironmesh_udp_flows_closed_total": {
      const outcome = closeOutcomeOf(labels["response_flags"] ?? "-");
      return outcome && countAs(outcome);
    }
    case "ironmesh_tcp_connections_retried_total":
      return countAs("retriedDials");
    case "ironmesh_tcp_connections_reset_total":
      return countAs("resets");
    case "ironmesh_tcp_response_duration_milliseconds":
      return addTcpResponses;
    case "ironmesh_tcp_initial_responses_total":
      return countAs("initialResponses");
    case "ironmesh_tcp_blocking_reads_total":
      return countAs("blockingReads");
    case "ironmesh_tcp_response_stalls_total":
      return countAs("stalls");
    case "istio_tcp_sent_bytes_total":
    case "ironmesh_udp_sent_bytes_total":
      return countAs("sentBytes");
    case "istio_tcp_received_bytes_total":
    case "ironmesh_udp_received_bytes_total":
      return countAs("receivedBytes");
    default:
      return isBreakdown(name) ? breakdownAdder(labels) : undefined;
  }
}
