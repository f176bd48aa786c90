// Istio's standard metrics (istio.io/latest/docs/reference/config/metrics) with their exact names
// and labels, so that dashboards and Kiali work unchanged. A family holds the labels known before a
// request ends (source and destination). Each outcome has a set of series, and a repeated outcome
// is found without building a string.

import { HISTOGRAM_BOUNDS as BUCKETS, LATENCY_BOUNDS } from "#agent/api/session/edges.ts";
import type { CallFault } from "#agent/contracts/health/call-fault.ts";
import {
  type CountedOutcome,
  type Outcome,
  weightOf,
} from "#agent/contracts/health/call-outcome.ts";
import type { LoggedCall } from "#agent/contracts/logs/logged-call.ts";
import { type Breakdown, closeOutcomeOf } from "./breakdown.ts";
import { FailingPaths } from "./failing-paths.ts";
import { FaultCounters } from "./fault-counters.ts";
import { LATE_SERIES, type SeriesLabels } from "./series.ts";

interface Counter {
  add(amount?: number): void;
}
interface Histogram {
  observe(value: number): void;
}
/** The part of a SeriesTable that a family uses. */
export interface FamilyTable {
  counter(name: string, labels: SeriesLabels): Counter;
  histogram(name: string, labels: SeriesLabels, buckets: readonly number[]): Histogram;
}

export type ConnectionCounters = Pick<
  ConnectionFamily,
  "traffic" | "responses" | "opened" | "denied" | "failed" | "retried" | "addBytes" | "closed"
>;

/** Counts calls again, under the tags whose values are expressions. See expression-tags.ts. */
export interface CallTags {
  request(traffic: Traffic, call: LoggedCall, requestBytes: number, responseBytes: number): void;
  /** `call` is a gRPC call in progress. */
  messages(traffic: Traffic, call: LoggedCall, requests: number, responses: number): void;
  /** Evaluates the tags once. The result also counts in `standard`. */
  connection(standard: ConnectionFamily, describe: () => LoggedCall): ConnectionCounters;
}

/** The source or destination of a request. Missing values are "unknown", as in Istio. */
export type Party = LoggedCall["traffic"]["source"];
export const UNKNOWN_PARTY: Party = {
  workload: "unknown",
  namespace: "unknown",
  principal: "unknown",
  app: "unknown",
  version: "unknown",
};

export interface Traffic {
  readonly reporter: "source" | "destination";
  readonly source: Party;
  readonly destination: Party;
  /** The service's canonical host, name and namespace. */
  readonly service: { readonly host: string; readonly name: string; readonly namespace: string };
  readonly security: "mutual_tls" | "none" | "unknown";
}

/** Istio's name for a Kubernetes cluster. It is the same in every mesh. */
export const CLUSTER_ID = "ironmesh";

export function trafficLabels(traffic: Traffic): SeriesLabels {
  const { source, destination, service } = traffic;
  return {
    reporter: traffic.reporter,
    source_workload: source.workload,
    source_workload_namespace: source.namespace,
    source_principal: source.principal,
    source_app: source.app,
    source_version: source.version,
    source_cluster: CLUSTER_ID,
    source_canonical_service: source.app,
    source_canonical_revision: source.version === "unknown" ? "latest" : source.version,
    destination_workload: destination.workload,
    destination_workload_namespace: destination.namespace,
    destination_principal: destination.principal,
    destination_app: destination.app,
    destination_version: destination.version,
    destination_cluster: CLUSTER_ID,
    destination_canonical_service: destination.app,
    destination_canonical_revision:
      destination.version === "unknown" ? "latest" : destination.version,
    destination_service: service.host,
    destination_service_name: service.name,
    destination_service_namespace: service.namespace,
    connection_security_policy: traffic.security,
  };
}

class RequestSeries {
  readonly status: number;
  readonly flags: string;
  readonly grpc: string | undefined;
  readonly #total: Counter;
  readonly #duration: Histogram;
  readonly #requestBytes: Histogram;
  readonly #responseBytes: Histogram;

  constructor(
    table: FamilyTable,
    base: SeriesLabels,
    status: number,
    flags: string,
    grpc: string | undefined,
  ) {
    const labels = {
      ...base,
      request_protocol: grpc === undefined ? "http" : "grpc",
      response_code: String(status),
      grpc_response_status: grpc ?? "",
      response_flags: flags,
    };
    this.status = status;
    this.flags = flags;
    this.grpc = grpc;
    this.#total = table.counter("istio_requests_total", labels);
    this.#duration = table.histogram("istio_request_duration_milliseconds", labels, LATENCY_BOUNDS);
    this.#requestBytes = table.histogram("istio_request_bytes", labels, BUCKETS);
    this.#responseBytes = table.histogram("istio_response_bytes", labels, BUCKETS);
  }

  record(durationMs: number, requestBytes: number, responseBytes: number): void {
    this.#total.add();
    this.#duration.observe(durationMs);
    this.#requestBytes.observe(requestBytes);
    this.#responseBytes.observe(responseBytes);
  }
}

const isOf = (
  series: RequestSeries,
  status: number,
  flags: string,
  grpc: string | undefined,
): boolean => series.status === status && series.flags === flags && series.grpc === grpc;

/** Maximum distinct outcomes tracked for one client and service. */
const OUTCOMES_MAX = 64;
const WAITS = "ironmesh_response_wait_seconds_total";

export class RequestFamily {
  readonly traffic: Traffic;
  /** Set for outbound requests to a service. */
  readonly breakdown: Breakdown | undefined;
  readonly #table: FamilyTable;
  readonly #labels: SeriesLabels;
  readonly #known: RequestSeries[] = [];
  #last: RequestSeries | undefined;
  readonly #paths = new FailingPaths();
  #stalls: Counter | undefined;
  #waits: Counter | undefined;
  #pathFailures: Counter | undefined;
  #faults: FaultCounters | undefined;
  /** gRPC message counters, created on first use. */
  #requestMessages: Counter | undefined;
  #responseMessages: Counter | undefined;

  constructor(table: FamilyTable, traffic: Traffic, breakdown?: Breakdown) {
    this.breakdown = breakdown;
    this.traffic = traffic;
    this.#table = table;
    this.#labels = trafficLabels(traffic);
  }

  /** `grpc` is the gRPC status: "" if the call had none, undefined if it is not gRPC. */
  record(
    status: number,
    flags: string,
    durationMs: number,
    requestBytes: number,
    responseBytes: number,
    grpc?: string,
  ): void {
    let series = this.#last;
    if (series === undefined || !isOf(series, status, flags, grpc)) {
      series = this.#find(status, flags, grpc);
      this.#last = series;
    }
    series.record(durationMs, requestBytes, responseBytes);
  }

  /**
   * Counts messages of a gRPC call in progress. As in Istio, these series have no outcome labels.
   */
  messages(requests: number, responses: number): void {
    if (requests > 0) {
      this.#requestMessages ??= this.#messageCounter("istio_request_messages_total");
      this.#requestMessages.add(requests);
    }
    if (responses > 0) {
      this.#responseMessages ??= this.#messageCounter("istio_response_messages_total");
      this.#responseMessages.add(responses);
    }
  }

  /** Counts a request that still waits for its response. */
  stalled(): void {
    this.#stalls ??= this.#table.counter("ironmesh_request_stalls_total", this.#labels);
    this.#stalls.add();
  }

  /** Counts the time that a request has waited for its response, since the previous count. */
  waited(seconds: number): void {
    this.#waits ??= this.#table.counter(WAITS, this.#labels);
    this.#waits.add(seconds);
  }

  /** `pathHash` is that of hashPathPattern(). */
  countPath(pathHash: number, outcome: Outcome): void {
    if (outcome !== "failed") {
      if (weightOf(outcome, "status") === "success") this.#paths.addSuccess(pathHash);
    } else if (this.#paths.addFailure(pathHash)) {
      this.#pathFailures ??= this.#table.counter("ironmesh_path_failures_total", this.#labels);
      this.#pathFailures.add();
    }
  }

  /** Counts a request that still waits, although its client has closed. */
  abandoned(): void {
    this.#table.counter("ironmesh_requests_abandoned_total", this.#labels).add();
  }

  /** Counts the end of an abandoned request. Its client has probably not read the response. */
  endedLate(status: number, flags: string, outcome: Outcome): void {
    const labels = { ...this.#labels, response_code: String(status), response_flags: flags };
    this.#table.counter(LATE_SERIES, labels).add();
    if (weightOf(outcome, "status") === "success")
      this.#table.counter("ironmesh_late_responses_total", this.#labels).add();
  }

  countFault(outcome: CountedOutcome, fault: CallFault): void {
    this.#faults ??= new FaultCounters(this.#table, this.#labels);
    this.#faults.add(outcome, fault);
  }

  #messageCounter(name: string): Counter {
    return this.#table.counter(name, { ...this.#labels, request_protocol: "grpc" });
  }

  /**
   * An app can return any status. Beyond OUTCOMES_MAX, a status counts as the first of its class,
   * so that one app cannot fill the shared table.
   */
  #find(status: number, flags: string, grpc: string | undefined): RequestSeries {
    const known = this.#known.find((series) => isOf(series, status, flags, grpc));
    if (known !== undefined) return known;
    const isFull = this.#known.length >= OUTCOMES_MAX;
    const [first, outcome] = [status - (status % 100), grpc && (grpc === "0" ? "0" : "2")];
    if (isFull && (status !== first || grpc !== outcome)) return this.#find(first, flags, outcome);
    const made = new RequestSeries(this.#table, this.#labels, status, flags, grpc);
    this.#known.push(made);
    return made;
  }
}

/** Counts how the server of open TCP connections behaves. Each series is registered at its first use. */
export class ResponseCounters {
  /** The last response on any of these connections in this thread. */
  respondedMs = Number.NEGATIVE_INFINITY;
  readonly #table: FamilyTable;
  readonly #labels: SeriesLabels;
  readonly #breakdown: Breakdown | undefined;
  #durations: Histogram | undefined;
  #initial: Counter | undefined;
  #blockingReads: Counter | undefined;
  #stalls: Counter | undefined;
  #waits: Counter | undefined;
  #resets: Counter | undefined;

  constructor(table: FamilyTable, labels: SeriesLabels, breakdown: Breakdown | undefined) {
    this.#table = table;
    this.#labels = labels;
    this.#breakdown = breakdown;
  }

  responded(durationMs: number, nowMs: number): void {
    this.respondedMs = nowMs;
    this.#durations ??= this.#table.histogram(
      "ironmesh_tcp_response_duration_milliseconds",
      this.#labels,
      LATENCY_BOUNDS,
    );
    this.#durations.observe(durationMs);
    this.#breakdown?.countResponse(durationMs);
  }

  wasInitial(): void {
    this.#initial ??= this.#table.counter("ironmesh_tcp_initial_responses_total", this.#labels);
    this.#initial.add();
  }

  blocked(): void {
    this.#blockingReads ??= this.#table.counter("ironmesh_tcp_blocking_reads_total", this.#labels);
    this.#blockingReads.add();
  }

  stalled(): void {
    this.#stalls ??= this.#table.counter("ironmesh_tcp_response_stalls_total", this.#labels);
    this.#stalls.add();
  }

  /** See RequestFamily. */
  waited(seconds: number): void {
    this.#waits ??= this.#table.counter(WAITS, this.#labels);
    this.#waits.add(seconds);
  }

  wasReset(): void {
    this.#resets ??= this.#table.counter("ironmesh_tcp_connections_reset_total", this.#labels);
    this.#resets.add();
    this.#breakdown?.countConnection("resets");
  }
}

export class ConnectionFamily {
  readonly traffic: Traffic;
  readonly responses: ResponseCounters;
  readonly #table: FamilyTable;
  readonly #labels: SeriesLabels;
  readonly #breakdown: Breakdown | undefined;
  readonly #opened: Counter;
  readonly #sent: Counter;
  readonly #received: Counter;
  readonly #closed = new Map<string, Counter>();
  #faults: FaultCounters | undefined;

  constructor(table: FamilyTable, traffic: Traffic, breakdown?: Breakdown) {
    this.#breakdown = breakdown;
    this.traffic = traffic;
    this.#table = table;
    this.#labels = { ...trafficLabels(traffic), request_protocol: "tcp" };
    const labels = { ...this.#labels, response_flags: "-" };
    this.responses = new ResponseCounters(table, labels, breakdown);
    this.#opened = table.counter("istio_tcp_connections_opened_total", labels);
    this.#sent = table.counter("istio_tcp_sent_bytes_total", labels);
    this.#received = table.counter("istio_tcp_received_bytes_total", labels);
  }

  opened(): void {
    this.#opened.add();
    this.#breakdown?.countConnection("opened");
  }

  /** Counts a connection that policy denied before it was opened. */
  denied(fault: CallFault): void {
    this.#table.counter("ironmesh_tcp_connections_denied_total", this.#labels).add();
    this.#countFault("denied", fault);
  }

  /** Counts why a connection reached no app. closed() counts the connection. */
  failed(fault: CallFault): void {
    this.#countFault("failed", fault);
  }

  #countFault(outcome: CountedOutcome, fault: CallFault): void {
    this.#faults ??= new FaultCounters(this.#table, this.#labels);
    this.#faults.add(outcome, fault);
  }

  /** Counts an opened connection whose app was unreachable, and which is dialled again. closed() follows. */
  retried(): void {
    this.#table.counter("ironmesh_tcp_connections_retried_total", this.#labels).add();
  }

  /** As in Istio, `received` is bytes from downstream and `sent` is bytes to downstream. */
  addBytes(received: number, sent: number): void {
    if (received > 0) this.#received.add(received);
    if (sent > 0) this.#sent.add(sent);
  }

  /** `flags` must come from a small fixed set, because each value creates a series. */
  closed(flags: string): void {
    let counter = this.#closed.get(flags);
    if (counter === undefined) {
      const labels = { ...this.#labels, response_flags: flags };
      counter = this.#table.counter("istio_tcp_connections_closed_total", labels);
      this.#closed.set(flags, counter);
    }
    counter.add();
    const outcome = closeOutcomeOf(flags);
    if (outcome !== undefined) this.#breakdown?.countConnection(outcome);
  }
}
