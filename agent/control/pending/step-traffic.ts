// Evaluates a step of `meshctl adopt` against real traffic, using the agent's counters. This covers
// clients without an agent, which no probe can simulate. The agent saw none of it before the step.

import type { EdgeSample } from "#agent/api/messages/edge-report.ts";
import type { PendingStep } from "#agent/api/session/adoption.ts";
import { UNKNOWN } from "#agent/api/session/edges.ts";
import { classifyCall, weighCalls, weightOf } from "#agent/contracts/health/call-outcome.ts";
import { ASSUMED_BASELINE, compareSamples } from "#agent/contracts/health/compare-samples.ts";
import { isVerified } from "#agent/contracts/health/health.ts";
import { EdgeSummary } from "#agent/observe/metrics/edges.ts";
import type { TableView } from "#agent/observe/metrics/prometheus.ts";
import type { SeriesAnnouncement } from "#agent/observe/metrics/series.ts";

export class StepTraffic {
  readonly #step: PendingStep;
  readonly #series: () => readonly TableView[];
  readonly #summary = new EdgeSummary();
  readonly #edges = new Map<string, { calls: number; failures: number }>();
  readonly #deniedBefore: number;
  #deniedConnections = 0;
  #successes = 0;

  /** Counts from now on. */
  constructor(step: PendingStep, series: () => readonly TableView[]) {
    this.#step = step;
    this.#series = series;
    this.#summary.take(series());
    this.#deniedBefore = this.#deniedOthers();
  }

  /** Calls so far. */
  get calls(): number {
    return [...this.#edges.values()].reduce((sum, { calls }) => sum + calls, 0);
  }

  /** One new connection is enough, because a pool opens few. */
  get isVerified(): boolean {
    const failed = [...this.#edges.values()].reduce((sum, { failures }) => sum + failures, 0);
    return isVerified(this.#successes, failed, 1);
  }

  /** Returns one line for each sign that traffic is worse than before the step. */
  regressions(): readonly string[] {
    for (const edge of this.#summary.take(this.#series()).edges)
      if (this.#isOfStep(edge)) this.#count(edge);
    const denied = this.#deniedConnections + this.#deniedOthers() - this.#deniedBefore;
    const refusal = `the policy denied ${denied} calls that were served before: the agent's log names the callers`;
    const failing = [...this.#edges].filter(
      ([, { calls, failures }]) =>
        compareSamples(ASSUMED_BASELINE, { calls: Math.max(calls, failures), bad: failures }) ===
        "worse",
    );
    return [
      ...(denied > 0 ? [refusal] : []),
      ...failing.map(
        ([name, { calls, failures }]) =>
          `${failures} of ${calls} calls ${name} failed (use --ignore-traffic if that is usual)`,
      ),
    ];
  }

  #isOfStep({ reporter, source, destination, service }: EdgeSample): boolean {
    const { workload, services, isNewCaller } = this.#step;
    const end = reporter === "destination" ? destination : source;
    if (end.workload !== workload.name || end.namespace !== workload.namespace) return false;
    return reporter === "destination"
      ? services.includes(service.split(".")[0] ?? "")
      : isNewCaller;
  }

  #count(edge: EdgeSample): void {
    const caller =
      edge.source.workload === UNKNOWN ? "callers without a name" : edge.source.workload;
    const name = `from ${caller} to ${edge.service}`;
    const counts = this.#edges.getOrInsert(name, { calls: 0, failures: 0 });
    counts.calls += edge.requests + edge.opened;
    if (edge.protocol === "http") {
      const { success, harm } = weighCalls(edge, "adopt");
      this.#successes += success;
      counts.failures += harm - harmOfProbes(edge);
    } else {
      const { opened, broken, denied = 0 } = edge;
      this.#successes += opened - broken - denied;
      this.#deniedConnections += denied;
      counts.failures += broken;
    }
  }

  /**
   * Counts requests and datagrams that a policy denied. Datagrams are counted for the whole host.
   */
  #deniedOthers(): number {
    const { ports, hasUdp } = this.#step;
    const counts = ({ name, labels }: SeriesAnnouncement): boolean =>
      name === "ironmesh_requests_denied_total"
        ? ports.some(({ port }) => `${port}` === labels["port"])
        : hasUdp && name === "ironmesh_udp_dropped_total" && labels["reason"] === "denied";
    let sum = 0;
    for (const { memory, series } of this.#series()) {
      const cells = new Float64Array(memory);
      for (const entry of series) if (counts(entry)) sum += cells[entry.index] ?? 0;
    }
    return sum;
  }
}

/** Probes arrive by mTLS, and compare the app's responses themselves. A 403 or 500 may be normal for them. */
function harmOfProbes({ reporter, security, failedResponses }: EdgeSample): number {
  if (reporter !== "destination" || security !== "mutual_tls") return 0;
  return failedResponses
    .filter(
      ({ status, flags }) =>
        flags === "-" && weightOf(classifyCall(status, flags), "adopt") === "harm",
    )
    .reduce((sum, { count }) => sum + count, 0);
}
