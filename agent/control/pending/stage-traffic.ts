// Counts the traffic that a staged change can affect, for each stage, from the agent's metrics. The
// servers compare the counts (registry/staging/harm.ts).

import type { EdgeName, StageCounts, StageEdge } from "#agent/api/messages/stage-report.ts";
import { GRPC_AS_HTTP, LATENCY_BOUNDS, UNKNOWN } from "#agent/api/session/edges.ts";
import {
  type ChangeScope,
  isEnforcedByPeers,
  isEnforcedOn,
  OUTCOME,
} from "#agent/api/staging/stage-report.ts";
import { OUTCOMES_MAX, STAGE_EDGES_MAX, type Stage } from "#agent/api/staging/staged-change.ts";
import { histogramQuantile } from "#agent/base/statistics/quantile.ts";
import { isOverflow, isTagged, type SeriesLabels } from "#agent/observe/metrics/series.ts";
import type { GrownSeries } from "#agent/observe/metrics/series-growth.ts";

/** A request is slow from this multiple of the baseline's 90th percentile, and from SLOW_MIN_MS. */
const SLOW_FACTOR = 2.5;
const SLOW_MIN_MS = 100;
/** A sample counts towards the persistence of slowness only if this share of it is slow. */
const SLOW_SHARE_MIN = 0.1;
const DURATIONS = "istio_request_duration_milliseconds";

interface Edge {
  readonly name: EdgeName;
  readonly counts: Partial<Record<Stage, StageCounts>>;
  /** The baseline's histogram. */
  readonly latencies: number[];
}

export class StageTraffic {
  readonly #scope: ChangeScope;
  /** Bounded by the number of series. */
  readonly #edges = new Map<string, Edge>();

  constructor(scope: ChangeScope) {
    this.#scope = scope;
  }

  /** The busiest edges. */
  get edges(): StageEdge[] {
    const weightOf = ({ counts }: Edge) => sum(Object.values(counts).map(({ calls }) => calls));
    return [...this.#edges.values()]
      .filter((edge) => weightOf(edge) > 0)
      .sort((a, b) => weightOf(b) - weightOf(a))
      .slice(0, STAGE_EDGES_MAX)
      .map(({ name, counts }) => ({ ...name, counts: { ...counts } }));
  }

  /** Adds one sample. `lateMs` is the delay of the agent's own timer, which shows a busy machine. */
  add(stage: Stage, grown: readonly GrownSeries[], lateMs: number): void {
    for (const [edge, series] of Map.groupBy(grown, ({ labels }) => this.#edgeOf(labels))) {
      if (edge === undefined) continue;
      const histograms = series.filter(({ name }) => name === DURATIONS).map(bucketsOf);
      if (stage === "baseline")
        for (const histogram of histograms) addInto(edge.latencies, histogram);
      const from = this.#slowFrom(edge, lateMs);
      const slow = sum(histograms.flatMap((histogram) => histogram.slice(from)));
      edge.counts[stage] = withSample(edge.counts[stage], sampleOf(series, slow));
    }
  }

  /** The first slow bucket. An edge without a baseline uses that of the host's slowest edge. */
  #slowFrom(edge: Edge, lateMs: number): number {
    const known = edge.latencies.length > 0 ? [edge] : [...this.#edges.values()];
    const usualMs = Math.max(lateMs, ...known.map(({ latencies }) => p90Of(latencies)));
    const slowMs = Math.max(SLOW_MIN_MS, SLOW_FACTOR * usualMs);
    return LATENCY_BOUNDS.filter((bound) => bound < slowMs).length + 1;
  }

  #edgeOf(labels: SeriesLabels): Edge | undefined {
    const { reporter, source_principal: caller = UNKNOWN } = labels;
    if (reporter !== "source" && reporter !== "destination") return undefined;
    if (isTagged(labels) || isOverflow(labels)) return undefined;
    const workload = `${labels[`${reporter}_workload_namespace`]}/${labels[`${reporter}_workload`]}`;
    const service = labels["destination_service"] ?? UNKNOWN;
    const name: EdgeName = { reporter, workload, caller, service };
    if (!isEnforcedOn(name, this.#scope) && !isEnforcedByPeers(name, this.#scope)) return undefined;
    const key = JSON.stringify(name);
    const edge = this.#edges.get(key) ?? { name, counts: {}, latencies: [] };
    this.#edges.set(key, edge);
    return edge;
  }
}

function sampleOf(series: readonly GrownSeries[], slow: number) {
  const found = new Map<string, number>([[OUTCOME.slow, slow]]);
  let calls = 0;
  for (const one of series) {
    const [outcomes, [count = 0]] = [outcomesOf(one), one.cells];
    if (outcomes === undefined || count <= 0) continue;
    calls += count;
    for (const outcome of outcomes) found.set(outcome, (found.get(outcome) ?? 0) + count);
  }
  return { calls, found };
}

function withSample(
  before: StageCounts | undefined,
  { calls, found }: ReturnType<typeof sampleOf>,
): StageCounts {
  const outcomes = { ...before?.outcomes };
  for (const [outcome, count] of found) {
    // Destinations may take only half of the entries, so that they displace no error.
    const limit = outcome.startsWith(OUTCOME.to) ? OUTCOMES_MAX / 2 : OUTCOMES_MAX;
    if (count <= 0 || (!(outcome in outcomes) && Object.keys(outcomes).length >= limit)) continue;
    const [total, samples] = outcomes[outcome] ?? [0, 0];
    const isRare = outcome === OUTCOME.slow && count < SLOW_SHARE_MIN * calls;
    outcomes[outcome] = [total + count, samples + (isRare ? 0 : 1)];
  }
  return { calls: (before?.calls ?? 0) + calls, outcomes };
}

/** Undefined: the series counts no calls. */
function outcomesOf({ name, labels }: GrownSeries): readonly string[] | undefined {
  const { reporter, destination_workload: peer = UNKNOWN, response_flags: flags = "-" } = labels;
  const to = reporter === "source" && peer !== UNKNOWN ? [`${OUTCOME.to}${peer}`] : [];
  switch (name) {
    case "istio_requests_total":
      return [...errorOf(labels), ...to];
    case "ironmesh_request_stalls_total":
      return [OUTCOME.slow];
    case "istio_tcp_connections_opened_total":
    case "ironmesh_udp_flows_opened_total":
      return to;
    case "ironmesh_tcp_connections_denied_total":
      return ["403"];
    case "istio_tcp_connections_closed_total":
    case "ironmesh_udp_flows_closed_total":
      return flags === "-" || flags === "DC" ? undefined : [OUTCOME.reset];
    default:
      return undefined;
  }
}

function errorOf({ grpc_response_status: grpc = "", response_code }: SeriesLabels): string[] {
  // The remaining gRPC errors, such as UNIMPLEMENTED for a missing route, count as 400.
  const status = GRPC_AS_HTTP[grpc] ?? (Number(grpc) > 0 ? 400 : Number(response_code));
  if (status === 0) return [OUTCOME.reset];
  return status >= 300 && status !== 304 ? [`${status}`] : [];
}

const sum = (counts: readonly number[]): number => counts.reduce((a, b) => a + b, 0);

/** The last cell of a histogram is its sum. */
const bucketsOf = ({ cells }: GrownSeries): readonly number[] => cells.slice(0, -1);

function addInto(totals: number[], counts: readonly number[]): void {
  for (const [at, count] of counts.entries()) totals[at] = (totals[at] ?? 0) + count;
}

/** The upper bound of the bucket with the 90th percentile. */
function p90Of(latencies: readonly number[]): number {
  const ms = histogramQuantile(LATENCY_BOUNDS, latencies, 0.9) ?? 0;
  return LATENCY_BOUNDS.find((bound) => bound >= ms) ?? ms;
}
