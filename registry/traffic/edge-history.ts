// Stores the agents' traffic reports for an hour, in bounded memory. A host may report only on its
// own workloads; other samples are rejected and counted by reason. The history is empty after a
// restart. Agents report increments, so nothing is counted twice.

import type { EdgeReport, EdgeSample, TrafficCounts } from "#agent/api/messages/edge-report.ts";
import { EDGE_REPORT_INTERVAL_MS } from "#agent/api/session/edges.ts";
import type { Clock } from "#agent/base/clock.ts";
import type { Log } from "#agent/base/log.ts";
import type { MeshIndex } from "#registry/model/mesh-index.ts";
import { BreakdownHistory } from "./breakdown-history.ts";
import { type EdgeRefusal, normalized, refusalOf } from "./edge-admission.ts";
import { EdgeRecord, MINUTE_MS, MINUTES } from "./edge-record.ts";
import { withoutExpected } from "./expected-statuses.ts";

/**
 * Limit for the whole mesh, at about 13 KB per edge, and 49 KB if it uses every latency bucket. The
 * least recently reported edge is evicted first.
 */
export const EDGES_MAX = 5_000;
/**
 * An edge reported this recently is evicted only for a failing one. Otherwise a large mesh would
 * replace every edge at every report.
 */
const LIVE_MS = 3 * EDGE_REPORT_INTERVAL_MS;
/** Prevents one host from displacing the others. */
export const EDGES_PER_HOST_MAX = 1_000;
/** More frequent reports are dropped and counted. Agents report every EDGE_REPORT_INTERVAL_MS. */
export const REPORT_INTERVAL_MIN_MS = EDGE_REPORT_INTERVAL_MS / 5;

export type Refused = EdgeRefusal | "too_often" | "too_many_edges";

interface ReporterState {
  edges: number;
  /** Monotonic. */
  reportedAtMs: number;
  hasBeenWarnedOf: boolean;
}

export class EdgeHistory {
  readonly breakdown = new BreakdownHistory();
  readonly #deps: { readonly clock: Clock; readonly log: Log };
  /** Least recently reported first. */
  readonly #records = new Map<string, EdgeRecord>();
  readonly #reporters = new Map<string, ReporterState>();
  readonly #refused = new Map<Refused, { count: number; lastMs: number }>();
  /**
   * Lower bound of all edges' last report times. It saves most lookups of the first entry, which
   * must skip all moved ones.
   */
  #oldestMs = Number.NEGATIVE_INFINITY;
  #omitted = 0;
  #evicted = 0;
  /** Monotonic. */
  #startMs: number;

  constructor(deps: { readonly clock: Clock; readonly log: Log }) {
    this.#deps = deps;
    this.#startMs = deps.clock.nowMs();
  }

  /** When the history begins, in Unix milliseconds. A first report can reach back before the server's start. */
  get sinceMs(): number {
    const { clock } = this.#deps;
    return Math.max(0, clock.wallMs() - (clock.nowMs() - this.#startMs));
  }

  get records(): Iterable<EdgeRecord> {
    return this.#records.values();
  }
  get omitted(): number {
    return Math.ceil(this.#omitted);
  }
  get evicted(): number {
    return this.#evicted;
  }
  /** Counts by reason. A count ends after a minute without that reason, since any deletion causes a few. */
  get refused(): { readonly [reason: string]: number } {
    const sinceMs = this.#deps.clock.nowMs() - MINUTE_MS;
    const recent = [...this.#refused].filter(([, { lastMs }]) => lastMs > sinceMs);
    return Object.fromEntries(recent.map(([reason, { count }]) => [reason, count]));
  }

  /** Records a report. `host` is the name from the sender's certificate. */
  onReport(host: string, report: EdgeReport, facts: MeshIndex): void {
    const nowMs = this.#deps.clock.wallMs();
    const reportedAtMs = this.#deps.clock.nowMs();
    const state = this.#reporterOf(host);
    if (reportedAtMs - state.reportedAtMs < REPORT_INTERVAL_MIN_MS) {
      this.#refuse(host, state, "too_often", report.edges.length);
      return;
    }
    state.reportedAtMs = reportedAtMs;
    this.#startMs = Math.min(this.#startMs, reportedAtMs - report.overMs);
    this.#omitted += report.omitted;
    this.#forgetOld(nowMs);
    const services = new Set<string>();
    const counted = <Sample extends TrafficCounts & { service: string }>(sample: Sample): Sample =>
      withoutExpected(sample, facts.expectedStatusesOf(sample.service));
    for (const sample of report.edges.map(counted)) {
      const refusal =
        refusalOf(sample, host, facts) ??
        this.#add(host, state, normalized(sample, facts), report.overMs, nowMs);
      if (refusal !== undefined) this.#refuse(host, state, refusal, 1);
      else services.add(sample.service);
    }
    for (const sample of report.breakdown ?? [])
      if (services.has(sample.service) && facts.services.has(sample.service))
        this.breakdown.add(host, counted(sample), facts, nowMs - report.overMs, nowMs);
  }

  #add(
    host: string,
    state: ReporterState,
    sample: EdgeSample,
    overMs: number,
    nowMs: number,
  ): Refused | undefined {
    const key = keyOf(host, sample);
    let record = this.#records.get(key);
    if (record === undefined) {
      if (state.edges >= EDGES_PER_HOST_MAX) return "too_many_edges";
      if (this.#records.size >= EDGES_MAX && !this.#evictFor(sample, nowMs)) {
        this.#omitted += sample.requests + sample.opened;
        return undefined;
      }
      record = new EdgeRecord(host, sample);
      state.edges++;
    } else this.#records.delete(key); // reinserted below as the last entry
    this.#records.set(key, record);
    record.reportedAtMs = nowMs;
    this.#oldestMs = Math.min(this.#oldestMs, nowMs); // The wall clock can go back.
    record.add(sample, nowMs - overMs, nowMs);
    return undefined;
  }

  #forgetOld(nowMs: number): void {
    while (this.#forgetFirst(nowMs - MINUTES * MINUTE_MS));
  }

  /** False: all edges are live. A sample with failures also replaces a live edge, so that its outage is found. */
  #evictFor({ failed = 0, failedDials = 0, stalls = 0 }: EdgeSample, nowMs: number): boolean {
    if (!this.#forgetFirst(failed + failedDials + stalls > 0 ? nowMs : nowMs - LIVE_MS))
      return false;
    this.#evicted++;
    return true;
  }

  /** False: every edge was reported after `untilMs`. */
  #forgetFirst(untilMs: number): boolean {
    const [first] = this.#oldestMs > untilMs ? [] : this.#records;
    if (first === undefined) return false;
    const [key, record] = first;
    this.#oldestMs = record.reportedAtMs;
    if (record.reportedAtMs > untilMs) return false;
    this.#records.delete(key);
    this.#reporterOf(record.host).edges--;
    return true;
  }

  /** Hosts are members, so the map is bounded by the store. */
  #reporterOf(host: string): ReporterState {
    const known = this.#reporters.get(host);
    if (known !== undefined) return known;
    const made = { edges: 0, reportedAtMs: Number.NEGATIVE_INFINITY, hasBeenWarnedOf: false };
    this.#reporters.set(host, made);
    return made;
  }

  #refuse(host: string, state: ReporterState, reason: Refused, count: number): void {
    this.#refused.set(reason, {
      count: (this.refused[reason] ?? 0) + count,
      lastMs: this.#deps.clock.nowMs(),
    });
    if (state.hasBeenWarnedOf) return;
    state.hasBeenWarnedOf = true;
    this.#deps.log.warn(
      "ignored traffic that a host is not entitled to report; normal for a few seconds after a deletion, otherwise check that host",
      { host, reason },
    );
  }
}

const keyOf = (
  host: string,
  { reporter, source, destination, service, protocol, security }: EdgeSample,
): string =>
  JSON.stringify([
    host,
    reporter,
    source,
    destination.workload,
    destination.namespace,
    destination.identity,
    service,
    protocol,
    security,
  ]);
