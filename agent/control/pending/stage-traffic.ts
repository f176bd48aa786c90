// Counts the traffic that a staged change can affect, for each stage, from the agent's metrics. The
// servers compare the counts (registry/staging/harm.ts).

import type { EdgeName, StageCounts, StageEdge } from "#agent/api/messages/stage-report.ts";
import { HISTOGRAM_BOUNDS, LATENCY_BOUNDS, UNKNOWN } from "#agent/api/session/edges.ts";
import {
  type ChangeScope,
  isError,
  isInScope,
  isLocalReply,
  isToCaller,
  OUTCOME,
  scopedEdge,
} from "#agent/api/staging/stage-report.ts";
import { OUTCOMES_MAX, STAGE_EDGES_MAX, type Stage } from "#agent/api/staging/staged-change.ts";
import { histogramQuantile } from "#agent/base/quantile.ts";
import { classifyCall, equivalentStatus, weightOf } from "#agent/contracts/health/call-outcome.ts";
import { closeOutcomeOf } from "#agent/observe/metrics/breakdown.ts";
import { GATEWAY_HANDSHAKES } from "#agent/observe/metrics/gateway-metrics.ts";
import { isOverflow, isTagged, type SeriesLabels } from "#agent/observe/metrics/series.ts";
import type { GrownSeries } from "#agent/observe/metrics/series-growth.ts";

/** A request is slow from this multiple of the baseline's 90th percentile, and from SLOW_MIN_MS. */
const SLOW_FACTOR = 2.5;
const SLOW_MIN_MS = 100;
/** A sample counts towards the persistence of slowness only if this share of it is slow. */
const SLOW_SHARE_MIN = 0.1;
const RESPONSES = "ironmesh_tcp_response_duration_milliseconds";
const BLOCKING_READS = "ironmesh_tcp_blocking_reads_total";
const DURATIONS = ["istio_request_duration_milliseconds", RESPONSES];
/** A reply shows that a stream is useful. At the destination, the arrival of one-way data does too. */
const REPLY_BYTES = ["istio_tcp_sent_bytes_total", "ironmesh_udp_sent_bytes_total"];
const UDP_REQUEST_BYTES = "ironmesh_udp_received_bytes_total";
const REQUEST_BYTES = ["istio_tcp_received_bytes_total", UDP_REQUEST_BYTES];
const UDP_REPLIES = "ironmesh_udp_sent_datagrams_total";
const STALLS = "ironmesh_tcp_response_stalls_total";
const REPLY_SERIES = [
  RESPONSES,
  BLOCKING_READS,
  STALLS,
  UDP_REPLIES,
  ...REPLY_BYTES,
  ...REQUEST_BYTES,
];

type Counts = Omit<StageCounts, "intervals">;
const NO_COUNTS: Counts = { calls: 0, active: 0, lastActive: 0, outcomes: {} };

/** One edge in one interval. */
interface Sample {
  readonly calls: number;
  readonly outcomes: ReadonlyMap<string, number>;
  readonly hasSuccess: boolean;
  readonly hasDatagrams?: boolean;
}

interface Edge {
  readonly name: EdgeName;
  readonly counts: Partial<Record<Stage, Counts>>;
  /** The baseline's histogram. */
  readonly latencies: number[];
}

export interface TrafficTotals {
  readonly edges: readonly Edge[];
  readonly intervals: readonly (readonly [Stage, number])[];
}

export class StageTraffic {
  readonly #scope: ChangeScope;
  /** Bounded by the number of series. */
  readonly #edges: Map<string, Edge>;
  readonly #intervals: Map<Stage, number>;

  constructor(scope: ChangeScope, earlier?: TrafficTotals) {
    this.#scope = scope;
    this.#edges = new Map(earlier?.edges.map((edge) => [JSON.stringify(edge.name), edge]));
    this.#intervals = new Map(earlier?.intervals);
  }

  get totals(): TrafficTotals {
    return { edges: [...this.#edges.values()], intervals: [...this.#intervals] };
  }

  /** The busiest edges. The changed ones come first, because only they give evidence. */
  get edges(): StageEdge[] {
    const weightOf = ({ counts }: Edge) => sum(Object.values(counts).map(({ calls }) => calls));
    const names = [...this.#edges.values()].map(({ name }) => name);
    const rank = ({ name }: Edge) => Number(isToCaller(name, this.#scope));
    return [...this.#edges.values()]
      .filter((edge) => weightOf(edge) > 0 && scopedEdge(edge.name, names, this.#scope))
      .sort((a, b) => rank(a) - rank(b) || weightOf(b) - weightOf(a))
      .slice(0, STAGE_EDGES_MAX)
      .map(({ name, counts }) => ({
        ...name,
        counts: Object.fromEntries(
          [...this.#intervals].map(([stage, intervals]) => [
            stage,
            { ...(counts[stage] ?? NO_COUNTS), intervals },
          ]),
        ),
      }));
  }

  /** Adds one sample. `lateMs` is the delay of the agent's own timer, which shows a busy machine. */
  add(stage: Stage, grown: readonly GrownSeries[], lateMs: number): void {
    const interval = (this.#intervals.get(stage) ?? 0) + 1;
    this.#intervals.set(stage, interval);
    for (const [edge, series] of Map.groupBy(grown, (series) => this.#edgeOf(series))) {
      if (edge === undefined) continue;
      const histograms = series.filter(({ name }) => DURATIONS.includes(name)).map(bucketsOf);
      if (stage === "baseline")
        for (const histogram of histograms) addInto(edge.latencies, histogram);
      const from = this.#slowFrom(edge, lateMs);
      const slow = sum(histograms.flatMap((histogram) => histogram.slice(from)));
      const sample =
        edge.name.unit === "replies" ? repliesOf(series, slow, edge.name) : callsOf(series, slow);
      edge.counts[stage] = withSample(edge.counts[stage] ?? NO_COUNTS, sample, interval);
    }
  }

  /** The first slow bucket. An edge without a baseline uses that of the host's slowest edge. */
  #slowFrom(edge: Edge, lateMs: number): number {
    if (!this.#intervals.has("baseline")) return Number.POSITIVE_INFINITY;
    const known = edge.latencies.length > 0 ? [edge] : [...this.#edges.values()];
    const usualMs = Math.max(lateMs, ...known.map(({ latencies }) => p90Of(latencies)));
    const slowMs = roundUp(Math.max(SLOW_MIN_MS, SLOW_FACTOR * usualMs));
    return LATENCY_BOUNDS.filter((bound) => bound < slowMs).length + 1;
  }

  #edgeOf(series: GrownSeries): Edge | undefined {
    const name = edgeNameOf(series);
    if (name === undefined || !(isInScope(name, this.#scope) || isLocalReply(name)))
      return undefined;
    const key = JSON.stringify(name);
    return this.#edges.getOrInsert(key, { name, counts: {}, latencies: [] });
  }
}

function edgeNameOf({ name, labels }: GrownSeries): EdgeName | undefined {
  const { reporter, source_principal: caller = UNKNOWN, gateway = UNKNOWN, port } = labels;
  if (isTagged(labels) || isOverflow(labels)) return undefined;
  if (name === GATEWAY_HANDSHAKES)
    return {
      reporter: "source",
      workload: gateway,
      caller,
      service: `${gateway}:${port}`,
      unit: "handshakes",
    };
  if (reporter !== "source" && reporter !== "destination") return undefined;
  const workload = `${labels[`${reporter}_workload_namespace`]}/${labels[`${reporter}_workload`]}`;
  const service = labels["destination_service"] ?? UNKNOWN;
  return {
    reporter,
    workload,
    caller,
    service,
    unit: REPLY_SERIES.includes(name) ? "replies" : "calls",
  };
}

const totalOf = (series: readonly GrownSeries[], ...names: readonly string[]): number =>
  sum(series.flatMap(({ name, cells }) => (names.includes(name) ? (cells[0] ?? 0) : 0)));

function repliesOf(series: readonly GrownSeries[], slow: number, { reporter }: EdgeName): Sample {
  const responses = sum(series.filter(({ name }) => name === RESPONSES).flatMap(bucketsOf));
  const stalls = totalOf(series, STALLS);
  const isDelivered =
    reporter === "destination" && stalls === 0 && totalOf(series, ...REQUEST_BYTES) > 0;
  const hasSuccess = isDelivered || totalOf(series, ...REPLY_BYTES) > 0;
  const late = Math.max(0, slow - totalOf(series, BLOCKING_READS)) + stalls;
  // A stream without responses counts as one call in each interval.
  const calls = Math.max(responses + totalOf(series, UDP_REPLIES), Number(hasSuccess)) + stalls;
  const hasDatagrams = totalOf(series, UDP_REQUEST_BYTES) > 0;
  return { calls, outcomes: new Map([[OUTCOME.slow, late]]), hasSuccess, hasDatagrams };
}

function callsOf(series: readonly GrownSeries[], slow: number): Sample {
  const found = new Map<string, number>([[OUTCOME.slow, slow]]);
  let begun = 0;
  for (const grown of series) {
    const [outcomes, [count = 0]] = [outcomesOf(grown), grown.cells];
    if (outcomes === undefined || count <= 0) continue;
    // The end of a connection is no further call.
    if (!/_(?:closed|reset)_total$/.test(grown.name)) begun += count;
    for (const outcome of outcomes) found.set(outcome, (found.get(outcome) ?? 0) + count);
  }
  const errors = sum([...found].map(([outcome, count]) => (isError(outcome) ? count : 0)));
  const waiting = totalOf(series, "ironmesh_request_stalls_total");
  return { calls: Math.max(begun, errors), outcomes: found, hasSuccess: begun > errors + waiting };
}

function withSample(
  before: Counts,
  { calls, outcomes: found, hasSuccess, hasDatagrams }: Sample,
  interval: number,
): Counts {
  const outcomes = { ...before.outcomes };
  for (const [outcome, count] of found) {
    const isFull = !(outcome in outcomes) && Object.keys(outcomes).length >= OUTCOMES_MAX;
    if (count <= 0 || isFull) continue;
    const [total, samples] = outcomes[outcome] ?? [0, 0];
    const isRare = outcome === OUTCOME.slow && count < SLOW_SHARE_MIN * calls;
    outcomes[outcome] = [total + count, samples + (isRare ? 0 : 1)];
  }
  const activity = hasSuccess
    ? { active: before.active + 1, lastActive: interval }
    : { ...before, ...(hasDatagrams && { unanswered: (before.unanswered ?? 0) + 1 }) };
  return { ...activity, calls: before.calls + calls, outcomes };
}

/** Undefined: the series counts no calls. */
function outcomesOf({ name, labels }: GrownSeries): readonly string[] | undefined {
  const { response_flags: flags = "-" } = labels;
  switch (name) {
    case "istio_requests_total":
      return errorOf(labels, flags);
    case "ironmesh_request_stalls_total":
      return [OUTCOME.slow];
    case "istio_tcp_connections_opened_total":
    case "ironmesh_udp_flows_opened_total":
      return [];
    case "ironmesh_tcp_connections_denied_total":
      return ["403"];
    case "istio_tcp_connections_closed_total":
    case "ironmesh_udp_flows_closed_total":
      return closeOutcomeOf(flags) && [OUTCOME.failed];
    case "ironmesh_tcp_connections_reset_total":
      return [OUTCOME.reset];
    case GATEWAY_HANDSHAKES:
      return labels["result"] === "ok" ? [] : [OUTCOME.failed];
    default:
      return undefined;
  }
}

/** Names a harmful call by its status, so that a prediction can announce it. */
function errorOf(
  { grpc_response_status: grpc = "", response_code }: SeriesLabels,
  flags: string,
): string[] {
  const status = equivalentStatus(Number(response_code), flags, grpc);
  const outcome = classifyCall(status, flags);
  if (weightOf(outcome, "stage") !== "harm") return [];
  if (status === 0) return [OUTCOME.reset];
  return [outcome === "failed" && status < 400 ? OUTCOME.failed : `${status}`];
}

const sum = (counts: readonly number[]): number => counts.reduce((a, b) => a + b, 0);

/** The last cell of a histogram is its sum. */
const bucketsOf = ({ cells }: GrownSeries): readonly number[] => cells.slice(0, -1);

function addInto(totals: number[], counts: readonly number[]): void {
  for (const [at, count] of counts.entries()) totals[at] = (totals[at] ?? 0) + count;
}

/** A baseline of a few seconds is too short for finer limits than Istio's buckets. */
const roundUp = (ms: number): number => HISTOGRAM_BOUNDS.find((bound) => bound >= ms) ?? ms;

const p90Of = (latencies: readonly number[]): number =>
  roundUp(histogramQuantile(LATENCY_BOUNDS, latencies, 0.9) ?? 0);
