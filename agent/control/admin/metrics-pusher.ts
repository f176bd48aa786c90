// Schedules OTLP metric exports. The main thread encodes them, and the first data thread sends them
// (OtlpExporter).
import { type Random, sleep, type Timers } from "#agent/base/clock.ts";
import type { Log } from "#agent/base/log.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import type { MetricsTarget } from "#agent/observe/metrics/metric-rules.ts";
import type { Collector } from "#agent/policy/telemetry.ts";

/** One encoded Metric, and the number of its data points. */
export type MetricItem = readonly [item: Uint8Array, points: number];

export interface MetricsPusherDeps {
  /** The current values for that collector. */
  items(collector: string): Promise<Iterator<MetricItem>>;
  send(collector: Collector, item: MetricItem): void;
  readonly timers: Timers;
  readonly random: Random;
  readonly log: Log;
}

/** A full table is several times larger than the exporter's queue, so it is paced at 2.5 MB/s. */
const BURST_BYTES = 262_144;
const PAUSE_MS = 100;

interface Run {
  target: MetricsTarget;
  readonly task: PeriodicTask;
}

export class MetricsPusher {
  readonly #deps: MetricsPusherDeps;
  /**
   * Keyed by collector name and interval, so that a new snapshot does not reset unchanged
   * schedules.
   */
  #runs = new Map<string, Run>();

  constructor(deps: MetricsPusherDeps) {
    this.#deps = deps;
  }

  /** Replaces the export targets. Without targets, no timer runs. */
  update(targets: readonly MetricsTarget[]): void {
    const before = this.#runs;
    this.#runs = new Map();
    for (const target of targets) {
      const run: Run = before.get(keyOf(target)) ?? this.#start(target);
      run.target = target;
      this.#runs.set(keyOf(target), run);
      before.delete(keyOf(target));
    }
    for (const { task } of before.values()) task.stop();
  }

  #start(target: MetricsTarget): Run {
    const everyMs = target.intervalMs;
    const task = new PeriodicTask({ everyMs }, this.#deps, () => this.#export(run));
    // Random first delay: all hosts receive a version at once, and must not export at once.
    const run: Run = { target, task: task.start(everyMs * this.#deps.random.unit()) };
    return run;
  }

  async #export(run: Run): Promise<void> {
    const items = await this.#deps.items(run.target.collector.name);
    for (let bytes = 0; !run.task.isStopped; ) {
      const next = items.next();
      if (next.done) return;
      this.#deps.send(run.target.collector, next.value);
      bytes += next.value[0].length;
      if (bytes < BURST_BYTES) continue;
      bytes = 0;
      await sleep(this.#deps.timers, PAUSE_MS);
    }
  }
}

const keyOf = ({ collector, intervalMs }: MetricsTarget): string =>
  `${intervalMs} ${collector.name}`;
