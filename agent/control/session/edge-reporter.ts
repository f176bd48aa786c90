// Reports traffic per edge of the service graph to the config server every few seconds. Traffic
// during a server outage is never reported. The history then has a gap rather than a false spike.

import type { EdgeReport, EdgeSample } from "#agent/api/messages/edge-report.ts";
import { EDGE_REPORT_INTERVAL_MS, EDGES_FORMAT } from "#agent/api/session/edges.ts";
import { type Clock, SLACK_MS } from "#agent/base/clock.ts";
import { PeriodicTask, type TaskDeps } from "#agent/base/periodic-task.ts";
import { BusyTimeSummary } from "#agent/observe/metrics/busy-time.ts";
import { EdgeSummary } from "#agent/observe/metrics/edges.ts";
import type { TableView } from "#agent/observe/metrics/prometheus.ts";

export interface EdgeReporterDeps extends TaskDeps {
  /** The tables of all data threads, including dead ones. */
  series(): readonly TableView[];
  /** Returns false if no server is connected. */
  report(report: EdgeReport): boolean;
  readonly clock: Clock;
}

export class EdgeReporter {
  readonly #deps: EdgeReporterDeps;
  readonly #summary = new EdgeSummary();
  readonly #busyTime = new BusyTimeSummary();
  readonly #task: PeriodicTask;
  #sampledAtMs = 0;
  #reported: readonly EdgeSample[] = [];

  constructor(deps: EdgeReporterDeps) {
    this.#deps = deps;
    const config = { everyMs: EDGE_REPORT_INTERVAL_MS, slackMs: SLACK_MS };
    this.#task = new PeriodicTask(config, deps, () => this.#report());
  }

  start(): void {
    this.#sampledAtMs = this.#deps.clock.nowMs();
    this.#task.start();
  }

  stop(): void {
    this.#task.stop();
  }

  /** The last report's traffic, and all since. An edge may occur twice. */
  recent(): EdgeSample[] {
    return [...this.#reported, ...this.#summary.peek(this.#deps.series())];
  }

  #report(): void {
    const nowMs = this.#deps.clock.nowMs();
    const overMs = Math.round(nowMs - this.#sampledAtMs);
    this.#sampledAtMs = nowMs;
    const { edges, breakdown, omitted } = this.#summary.take(this.#deps.series());
    this.#reported = edges;
    const busy = this.#busyTime.take(this.#deps.series());
    // DNS queries have no edge.
    const isBusy = (busy.workloads[0]?.ms ?? 0) >= overMs / 100;
    if (edges.length === 0 && omitted === 0 && !isBusy) return;
    this.#deps.report({
      type: "edges",
      format: EDGES_FORMAT,
      overMs,
      edges,
      breakdown,
      omitted,
      busy,
    });
  }
}
