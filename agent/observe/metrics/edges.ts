// Derives the edges of the service graph from the existing counters. The main thread reads the
// tables of all threads and reports their growth since the last read, per edge. This adds no work
// to the data path. The number of edges is bounded by the number of series.
import {
  EDGES_PER_REPORT_MAX,
  type EdgeEnd,
  type EdgeSample,
  FAILURES_PER_EDGE_MAX,
  type FailedResponse,
  GRPC_AS_HTTP,
  HISTOGRAM_BOUNDS,
  UNKNOWN,
} from "../../api/session/edges.ts";
import type { TableView } from "./prometheus.ts";
import {
  cellsOf,
  isOverflow,
  isTagged,
  type SeriesAnnouncement,
  type SeriesLabels,
} from "./series.ts";

export interface EdgeReport {
  readonly edges: readonly EdgeSample[];
  /** Requests and connections that belong to no listed edge. */
  readonly omitted: number;
}

/** Response flags that are not failures: a normal close, and a close by the downstream. */
const NORMAL_END_FLAGS = ["-", "DC"];

/** Adds one series to its edge. `grown` holds the delta of each cell. */
type Adder = (edge: TrafficCounters, grown: Float64Array) => void;

interface TrackedSeries {
  readonly index: number;
  readonly seen: Float64Array;
  readonly edge: TrafficCounters;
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
  readonly #edges = new Map<string, TrafficCounters>();
  /** Collects the growth of series that have no edge (see overflow in series.ts). */
  readonly #unattributed = new TrafficCounters(undefined);

  /**
   * Returns the growth since the last call, busiest edges first. A new table contributes its total
   * counts. A table that is omitted once must not be passed again.
   */
  take(tables: readonly TableView[]): EdgeReport {
    const hasNewLists = tables.some((one) => this.#tables.get(one.memory)?.list !== one.series);
    for (const table of tables) this.#read(table);
    const current = new Set(tables.map(({ memory }) => memory));
    for (const memory of this.#tables.keys()) if (!current.has(memory)) this.#tables.delete(memory);
    const busy = [...this.#edges.values()].filter((edge) => edge.isBusy);
    busy.sort((a, b) => b.weight - a.weight);
    const reported = busy.slice(0, EDGES_PER_REPORT_MAX);
    const edges = reported.flatMap((edge) => edge.sample() ?? []);
    const left = busy.slice(EDGES_PER_REPORT_MAX);
    const omitted = left.reduce((sum, edge) => sum + edge.weight, this.#unattributed.weight);
    for (const edge of busy) edge.clear();
    this.#unattributed.clear();
    if (hasNewLists) this.#forgetUnusedEdges();
    return { edges, omitted };
  }

  #read({ memory, series }: TableView): void {
    const before = this.#tables.get(memory);
    const table: TrackedTable =
      before?.list === series
        ? before
        : { cells: new Float64Array(memory), list: series, series: new Map(), announced: 0 };
    this.#tables.set(memory, table);
    for (; table.announced < series.length; table.announced++) {
      const announced = series[table.announced] as SeriesAnnouncement;
      const tracked = before?.series.get(announced) ?? this.#track(announced);
      if (tracked !== undefined) table.series.set(announced, tracked);
    }
    for (const one of table.series.values()) grow(one, table.cells);
  }

  #track({ name, labels, index, buckets }: SeriesAnnouncement): TrackedSeries | undefined {
    const add = isTagged(labels) ? undefined : adderOf(name, labels);
    return (
      add && {
        index,
        seen: new Float64Array(cellsOf({ buckets })),
        edge: this.#edgeOf(labels),
        add,
      }
    );
  }

  #forgetUnusedEdges(): void {
    const used = new Set<TrafficCounters>();
    for (const { series } of this.#tables.values())
      for (const { edge } of series.values()) used.add(edge);
    for (const [key, edge] of this.#edges) if (!used.has(edge)) this.#edges.delete(key);
  }

  #edgeOf(labels: SeriesLabels): TrafficCounters {
    const facts = factsOf(labels);
    if (facts === undefined) return this.#unattributed;
    const key = JSON.stringify(facts);
    const known = this.#edges.get(key);
    if (known !== undefined) return known;
    const made = new TrafficCounters(facts);
    this.#edges.set(key, made);
    return made;
  }
}

/**
 * Threads write concurrently, so each cell is read exactly once. No count is then lost or reported
 * twice.
 */
function grow({ index, seen, edge, add }: TrackedSeries, cells: Float64Array): void {
  let grown: Float64Array | undefined;
  for (let i = 0; i < seen.length; i++) {
    const now = cells[index + i] as number;
    const before = seen[i] as number;
    if (now === before) continue;
    grown ??= new Float64Array(seen.length);
    grown[i] = now - before;
    seen[i] = now;
  }
  if (grown !== undefined) add(edge, grown);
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

const endOf = (labels: SeriesLabels, side: "source" | "destination"): EdgeEnd => ({
  workload: labels[`${side}_workload`] ?? UNKNOWN,
  namespace: labels[`${side}_workload_namespace`] ?? UNKNOWN,
  identity: labels[`${side}_principal`] ?? UNKNOWN,
});

/** Returns undefined for a metric that does not contribute to edges. */
function adderOf(name: string, labels: SeriesLabels): Adder | undefined {
  switch (name) {
    case "istio_requests_total": {
      const grpc = GRPC_AS_HTTP[labels["grpc_response_status"] ?? ""];
      const status = grpc ?? Number(labels["response_code"] ?? 0);
      const flags = labels["response_flags"] ?? "-";
      return (edge, grown) => edge.addResponses(status, flags, grown[0] ?? 0);
    }
    case "istio_request_duration_milliseconds":
      return (edge, grown) => edge.addLatencies(grown);
    case "istio_tcp_connections_opened_total":
    case "ironmesh_udp_flows_opened_total":
      return (edge, [count = 0]) => {
        edge.opened += count;
      };
    case "ironmesh_tcp_connections_denied_total":
      return (edge, [count = 0]) => edge.denied(count);
    case "istio_tcp_connections_closed_total":
    case "ironmesh_udp_flows_closed_total":
      return NORMAL_END_FLAGS.includes(labels["response_flags"] ?? "-")
        ? undefined
        : (edge, [count = 0]) => {
            edge.broken += count;
          };
    case "istio_tcp_sent_bytes_total":
    case "ironmesh_udp_sent_bytes_total":
      return (edge, [count = 0]) => {
        edge.sentBytes += count;
      };
    case "istio_tcp_received_bytes_total":
    case "ironmesh_udp_received_bytes_total":
      return (edge, [count = 0]) => {
        edge.receivedBytes += count;
      };
    default:
      return undefined;
  }
}

/** The growth of one edge since the last clear(). */
class TrafficCounters {
  readonly #facts: EdgeFacts | undefined;
  readonly #latencies = new Float64Array(HISTOGRAM_BOUNDS.length + 1);
  readonly #failedResponses = new Map<string, FailedResponse>();
  #requests = 0;
  #failed = 0;
  opened = 0;
  broken = 0;
  sentBytes = 0;
  receivedBytes = 0;

  constructor(facts: EdgeFacts | undefined) {
    this.#facts = facts;
  }

  /** Requests and connections. */
  get weight(): number {
    return this.#requests + this.opened + this.broken;
  }
  get isBusy(): boolean {
    return this.weight > 0 || this.sentBytes > 0 || this.receivedBytes > 0;
  }

  addResponses(status: number, flags: string, count: number): void {
    this.#requests += count;
    const hasNoResponse = status === 0 && !NORMAL_END_FLAGS.includes(flags);
    if (status >= 500 || hasNoResponse) this.#failed += count;
    if (status >= 400 || status === 0) this.#addFailedResponse(status, flags, count);
  }

  /** Reports denied connections as 403, because connections have no status code of their own. */
  denied(count: number): void {
    this.opened += count;
    this.#addFailedResponse(403, "-", count);
  }

  #addFailedResponse(status: number, flags: string, count: number): void {
    const key = `${status} ${flags}`;
    const before = this.#failedResponses.get(key)?.count ?? 0;
    this.#failedResponses.set(key, { status, flags, count: before + count });
  }

  addLatencies(grown: Float64Array): void {
    const latencies = this.#latencies;
    for (let i = 0; i < latencies.length; i++) {
      latencies[i] = (latencies[i] as number) + (grown[i] as number);
    }
  }

  sample(): EdgeSample | undefined {
    if (this.#facts === undefined) return undefined;
    const { opened, broken, sentBytes, receivedBytes } = this;
    const latencies: [number, number][] = [];
    for (const [bucket, count] of this.#latencies.entries()) {
      if (count > 0) latencies.push([bucket, count]);
    }
    const failedResponses = [...this.#failedResponses.values()]
      .sort((a, b) => b.count - a.count)
      .slice(0, FAILURES_PER_EDGE_MAX);
    const requests = this.#requests;
    const failed = this.#failed;
    const counts = { requests, failed, failedResponses, latencies, opened, broken };
    return { ...this.#facts, ...counts, sentBytes, receivedBytes };
  }

  clear(): void {
    this.#requests = 0;
    this.#failed = 0;
    this.#latencies.fill(0);
    this.#failedResponses.clear();
    this.opened = 0;
    this.broken = 0;
    this.sentBytes = 0;
    this.receivedBytes = 0;
  }
}
