// Merges the traffic of all config servers' agents (docs/design/config-server.md). Servers exchange
// each host's own sums, because the two ends of a request may report to different servers. An agent
// sends each increment to only one server, so the sums of a host that moved add up.
import type { BreakdownView } from "#agent/api/session/breakdown.ts";
import { EDGE_REPORT_INTERVAL_MS, type GraphNotes } from "#agent/api/session/edges.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import type { RuntimeDeps } from "#agent/base/runtime-deps.ts";
import type { MeshIndex } from "#registry/model/mesh-index.ts";
import { fitting, missingDataMessage, type OtherServers } from "#registry/peers/other-servers.ts";
import { readBreakdown } from "./breakdown-view.ts";
import { sumsByEdge, sumsByService } from "./edge-graph.ts";
import type { EdgeHistory } from "./edge-history.ts";
import {
  FINE_WINDOW_MS_MAX,
  MINUTE_MS,
  type SummedEdge,
  type Window,
  windowBefore,
} from "./edge-record.ts";
import { BASELINES_MAX, LatencyBaselines } from "./latency-baselines.ts";
import type { TrafficSeries } from "./traffic-series.ts";
import {
  dense,
  historyShare,
  minuteShare,
  sparse,
  summedEdgesOf,
  trafficShare,
} from "./traffic-share.ts";

/**
 * When to collect a minute after its end: once its reports have arrived, and again for late ones
 * before the series finalize it.
 */
const GATHER_AFTER_MS = [8_000, 55_000];
/** No reader waits for a minute's sums. */
const GATHER_DEADLINE_MS = 2_000;
/** Servers' clocks differ, so they query the same minute some seconds apart. */
const MINUTE_FRESH_MS = 20_000;

export interface WholeTraffic extends GraphNotes {
  readonly records: readonly SummedEdge[];
  readonly baselines: LatencyBaselines;
  /** Hosts with a session on any server that responded. */
  readonly connected: ReadonlySet<string>;
  readonly missing: readonly string[];
  /** True if another server truncated its list of edges. */
  readonly isCut: boolean;
}

/** `sinceMs` is when the mesh's history begins, in Unix milliseconds. */
export type WindowTraffic = WholeTraffic & { readonly window: Window; readonly sinceMs: number };

type Minute = ReturnType<typeof minuteShare.parse>;

export interface MeshTrafficDeps extends RuntimeDeps {
  readonly edges: EdgeHistory;
  readonly series: Pick<TrafficSeries, "recordMinute">;
  readonly others: OtherServers;
  readonly hub: { readonly connectedHosts: readonly string[] };
  facts(): MeshIndex;
}

export class MeshTraffic {
  readonly #deps: MeshTrafficDeps;
  readonly #baselines = new LatencyBaselines();
  #last: { minute: number; atMs: number; sums: Promise<Minute> } | undefined;
  readonly #task: PeriodicTask;

  constructor(deps: MeshTrafficDeps) {
    this.#deps = deps;
    this.#task = new PeriodicTask({ everyMs: () => this.#untilFeedMs() }, deps, () => this.#feed());
  }

  /**
   * The seconds to read for a requested window. A long window ends with the last whole minute, so it
   * would miss most or all of a short history.
   */
  secondsToRead(windowSeconds: number): number {
    const { edges, others, clock } = this.#deps;
    const isShort = others.isAlone && clock.wallMs() - edges.sinceMs <= FINE_WINDOW_MS_MAX;
    return isShort ? Math.min(windowSeconds, FINE_WINDOW_MS_MAX / 1_000) : windowSeconds;
  }

  /** The returned records are valid only for this window. Never rejects. */
  async read(window: Window, deadlineMs?: number): Promise<WholeTraffic> {
    const { edges, others, hub } = this.#deps;
    const { shares, missing } = await others.query({
      topic: "traffic",
      body: window,
      schema: trafficShare,
      sinceMs: window.firstSlot * window.slotMs,
      ...(deadlineMs === undefined ? {} : { deadlineMs }),
    });
    const theirs = shares.map(({ share }) => share);
    const all = [edges, ...theirs];
    const refused = new Map<string, number>();
    for (const [reason, count] of all.flatMap((one) => Object.entries(one.refused)))
      refused.set(reason, (refused.get(reason) ?? 0) + count);
    const cut = shares.filter(({ share }) => share.isCut);
    return {
      records: [...edges.records, ...theirs.flatMap(summedEdgesOf)],
      baselines: this.#baselines,
      connected: new Set([...hub.connectedHosts, ...theirs.flatMap((one) => one.connected)]),
      omitted: all.reduce((sum, one) => sum + one.omitted, 0),
      evicted: all.reduce((sum, one) => sum + one.evicted, 0),
      refused: Object.fromEntries(refused),
      isCut: cut.length > 0,
      missing: [
        ...missing,
        ...cut.map(({ url }) => missingDataMessage(url, "its list of edges was truncated")),
      ],
    };
  }

  /** Like read(), with what a rate needs. */
  async readForRates(window: Window): Promise<WindowTraffic> {
    const [whole, sinceMs] = await Promise.all([this.read(window), this.#sinceMs(window)]);
    return { ...whole, window, sinceMs };
  }

  /** The mesh's history is as old as its oldest server's. One that does not say, as in 0.1.0, may be old. */
  async #sinceMs({ firstSlot, slotMs }: Window): Promise<number> {
    const { edges, others } = this.#deps;
    if (edges.sinceMs <= firstSlot * slotMs) return edges.sinceMs;
    const { shares, missing } = await others.query({
      topic: "history",
      body: {},
      schema: historyShare,
    });
    return missing.length > 0
      ? 0
      : Math.min(edges.sinceMs, ...shares.map(({ share }) => share.sinceMs));
  }

  /** `service` is a canonical host. Undefined selects the versions of all services. Never rejects. */
  breakdown(window: Window, service: string | undefined): Promise<BreakdownView> {
    const { edges, others, facts } = this.#deps;
    return readBreakdown(
      edges.breakdown,
      others,
      facts(),
      { window, service },
      this.#sinceMs(window),
    );
  }

  /** A single server learns its baselines here, because it runs no timer. */
  afterReport(): void {
    const { edges, others, clock, facts } = this.#deps;
    const minute = Math.floor((clock.wallMs() - EDGE_REPORT_INTERVAL_MS) / MINUTE_MS) - 1;
    if (minute !== this.#baselines.minute && others.isAlone)
      this.#baselines.learn(minute, sumsByEdge(edges, facts(), windowOf(minute)));
  }

  /** Uses the graph's default window, so it usually hits the query cache. */
  lastMinute(): Promise<WindowTraffic> {
    const window = windowBefore(this.#deps.clock.wallMs(), MINUTE_MS, EDGE_REPORT_INTERVAL_MS);
    return this.readForRates(window);
  }

  /**
   * Sums a minute over all servers. It queries them only for their own shares, so queries cannot
   * loop.
   */
  minute(minute: number): Promise<Minute> {
    const atMs = this.#deps.clock.nowMs();
    if (this.#last?.minute !== minute || atMs - this.#last.atMs >= MINUTE_FRESH_MS)
      this.#last = { minute, atMs, sums: this.#sum(minute) };
    return this.#last.sums;
  }

  /** Feeds the series while there are other servers. Call it when the list of servers changes. */
  startFeeding(): void {
    if (!this.#task.isStopped) this.#task.start();
  }

  #untilFeedMs(): number | undefined {
    const { others, clock } = this.#deps;
    const intoMs = clock.wallMs() % MINUTE_MS;
    const waits = GATHER_AFTER_MS.map((ms) => (ms - intoMs + MINUTE_MS) % MINUTE_MS || MINUTE_MS);
    return others.isAlone ? undefined : Math.min(...waits);
  }

  stop(): void {
    this.#task.stop();
  }

  /**
   * One server sums for all, so that messages grow linearly with the number of servers. If it does
   * not respond, each server sums for itself.
   */
  async #feed(): Promise<void> {
    const { others, series, clock } = this.#deps;
    const minute = Math.floor(clock.wallMs() / MINUTE_MS) - 1;
    const query = { topic: "minute", body: { minute }, schema: minuteShare };
    const fromFirst = await others.queryFirst({ ...query, deadlineMs: 2 * GATHER_DEADLINE_MS });
    const { sums, edges, isWhole } = fromFirst ?? (await this.minute(minute));
    this.#baselines.learn(
      minute,
      edges.map(([id, sum]) => [id, dense(sum)]),
    );
    series.recordMinute(minute, new Map(sums.map(([host, sum]) => [host, dense(sum)])), isWhole);
  }

  async #sum(minute: number): Promise<Minute> {
    const window = windowOf(minute);
    const traffic = await this.read(window, GATHER_DEADLINE_MS);
    const all = [...sumsByService(traffic, window)]
      .map(([host, sum]): Minute["sums"][number] => [host, sparse(sum)])
      .filter(([, sum]) => sum.length > 0);
    const byEdge = sumsByEdge(traffic, this.#deps.facts(), window)
      .slice(0, BASELINES_MAX)
      .map(([id, sum]): Minute["edges"][number] => [id, sparse(sum)]);
    const sums = fitting([...all, ...byEdge]); // both lists share one response
    const edges = sums.splice(all.length);
    return { sums, edges, isWhole: traffic.missing.length === 0 && sums.length === all.length };
  }
}

const windowOf = (minute: number): Window => ({
  slotMs: MINUTE_MS,
  firstSlot: minute,
  endSlot: minute + 1,
});
