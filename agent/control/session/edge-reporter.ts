// Reports traffic per edge of the service graph to the config server every few seconds. Traffic
// during a server outage is never reported. The history then has a gap rather than a false spike.

import type { EdgeReport } from "#agent/api/messages/edge-report.ts";
import { EDGE_REPORT_INTERVAL_MS, EDGES_FORMAT } from "#agent/api/session/edges.ts";
import type { Clock, Timer, Timers } from "#agent/base/clock.ts";
import { EdgeSummary } from "#agent/observe/metrics/edges.ts";
import type { TableView } from "#agent/observe/metrics/prometheus.ts";

export interface EdgeReporterDeps {
  /** The tables of all data threads, including dead ones. */
  series(): readonly TableView[];
  /** Returns false if no server is connected. */
  report(report: EdgeReport): boolean;
  readonly clock: Clock;
  readonly timers: Timers;
}

export class EdgeReporter {
  readonly #deps: EdgeReporterDeps;
  readonly #summary = new EdgeSummary();
  #timer: Timer | undefined;
  #sampledAtMs = 0;

  constructor(deps: EdgeReporterDeps) {
    this.#deps = deps;
  }

  start(): void {
    this.#sampledAtMs = this.#deps.clock.nowMs();
    this.#wait();
  }

  stop(): void {
    this.#timer?.cancel();
  }

  #wait(): void {
    this.#timer = this.#deps.timers.after(EDGE_REPORT_INTERVAL_MS, () => {
      this.#report();
      this.#wait();
    });
  }

  #report(): void {
    const nowMs = this.#deps.clock.nowMs();
    const overMs = Math.round(nowMs - this.#sampledAtMs);
    this.#sampledAtMs = nowMs;
    const { edges, breakdown, omitted } = this.#summary.take(this.#deps.series());
    if (edges.length === 0 && omitted === 0) return;
    this.#deps.report({ type: "edges", format: EDGES_FORMAT, overMs, edges, breakdown, omitted });
  }
}
