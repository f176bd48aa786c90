// Exports an agent's metrics by Prometheus scrape and OTLP push. Each path loads its code on first
// use, so unused ones cost nothing.

import type { AgentOptions } from "#agent/api/options/agent-options.ts";
import type { AgentStatus, AgentWarning } from "#agent/api/session/admin.ts";
import { type Random, sleep } from "#agent/base/clock.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import type { RuntimeDeps } from "#agent/base/runtime-deps.ts";
import { Serial } from "#agent/base/serial.ts";
import type { Control } from "#agent/control/control.ts";
import type { OutputCerts } from "#agent/control/identity/output-certs.ts";
import type { HostRevocations } from "#agent/control/state/host-revocations.ts";
import type { Subsystem } from "#agent/control/state/subsystem.ts";
import type { ThreadKeys } from "#agent/control/supervisor/thread-messages.ts";
import type { StateFiles } from "#agent/io/state-files.ts";
import type { AgentFacts } from "#agent/observe/metrics/agent-metrics.ts";
import type { IdleSeries } from "#agent/observe/metrics/idle-series.ts";
import { MetricRules } from "#agent/observe/metrics/metric-rules.ts";
import {
  type Family,
  prometheusPieces,
  type TableView,
} from "#agent/observe/metrics/prometheus.ts";
import {
  isBreakdown,
  isOverflow,
  isTagged,
  SERIES_TABLE_DEFAULTS,
  type SeriesAnnouncement,
} from "#agent/observe/metrics/series.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import type { MetricItem, MetricsPusher, MetricsPusherDeps } from "./metrics-pusher.ts";
import type { MetricsTls } from "./metrics-tls.ts";

type MetricsConfig = Pick<AgentOptions, "metricsScrapers" | "outputCerts" | "connectionsMax">;

export interface MetricsExportDeps extends Pick<MetricsPusherDeps, "send">, RuntimeDeps {
  /** Encodes as OTLP. The times are wall-clock times. */
  encode(
    families: readonly Family[],
    times: { startMs: number; nowMs: number },
  ): Promise<Iterator<MetricItem>>;
  readonly random: Random;
  readonly files: StateFiles;
  control(): Control | undefined;
  readonly revocations?: HostRevocations;
  series(): readonly TableView[];
  status(): AgentStatus;
  isReady(): boolean;
}

const OVERFLOW: AgentWarning = {
  code: "metric_series_overflow",
  message: 'the table of metric series is full: new series lose labels and get overflow="true"',
  hint: "idle series are freed within two hours, and `meshctl upgrade` frees all at once; see /usr/share/doc/ironmesh/docs/reference/metrics.md#cardinality",
};

/**
 * Sweeps start when a table is a quarter full. Until then, rarely used series retain their counts and
 * the agent needs no timer.
 */
const SWEEP_FROM_CELLS = SERIES_TABLE_DEFAULTS.cells / 4;
export const SWEEP_EVERY_MS = 3_600_000;

export class MetricsExport implements Subsystem {
  readonly #config: MetricsConfig;
  readonly #deps: MetricsExportDeps;
  readonly #rules = new MetricRules();
  #pusher: MetricsPusher | undefined;
  #keys: ThreadKeys | undefined;
  #trustedNamespaces: Snapshot["trustedNamespaces"];
  #tls: MetricsTls | undefined;
  #outputCerts: OutputCerts | undefined;
  /** Runs one sum for scrapes at a time. */
  readonly #sums = new Serial();
  /** The queued sum, which has not started yet. */
  #nextSum: Promise<Family[]> | undefined;
  #sumsRunning = 0;
  #idle: IdleSeries | undefined;
  readonly #sweep: PeriodicTask;
  #hasOverflowed = false;
  #isStopped = false;

  constructor(config: MetricsConfig, deps: MetricsExportDeps) {
    this.#config = config;
    this.#deps = deps;
    this.#sweep = new PeriodicTask({ everyMs: SWEEP_EVERY_MS }, deps, () => this.#freeIdleSeries());
  }

  /** Yields Prometheus text. The values are read when the first chunk is requested. */
  async *scrape(wantsSeconds: boolean): AsyncGenerator<string> {
    const { inSeconds } = await import("#agent/observe/metrics/agent-metrics.ts");
    const families = await this.#sharedSum();
    yield* prometheusPieces(wantsSeconds ? families.map(inSeconds) : families);
  }

  /**
   * Runs one sum at a time. Scrapes that arrive meanwhile share the next one, so no scrape gets
   * values older than its request.
   */
  #sharedSum(): Promise<Family[]> {
    this.#nextSum ??= this.#sums.run(() => {
      this.#nextSum = undefined;
      return this.#families(undefined);
    });
    return this.#nextSum;
  }

  /** `collector` is a collector's name, or undefined for a Prometheus scrape. */
  async #families(collector: string | undefined): Promise<Family[]> {
    const { stateFamilies, threadFamilies } = await import(
      "#agent/observe/metrics/agent-metrics.ts"
    );
    const facts = this.#facts();
    this.#sumsRunning++;
    const summed = await threadFamilies(facts.tables, this.#rules.relabelFor(collector)).finally(
      () => this.#sumsRunning--,
    );
    return [...summed, ...(this.#rules.getsAgentMetrics(collector) ? stateFamilies(facts) : [])];
  }

  apply(snapshot: Snapshot): Promise<void> {
    this.#trustedNamespaces = snapshot.trustedNamespaces;
    this.#rules.update(snapshot);
    return this.#updateTargets();
  }

  async #updateTargets(): Promise<void> {
    if (this.#pusher === undefined && this.#rules.targets.length > 0) {
      const { MetricsPusher } = await import("./metrics-pusher.ts");
      const { PROCESS_START_MS: startMs } = await import(
        "#agent/observe/metrics/process-metrics.ts"
      );
      const deps = this.#deps;
      const items = async (collector: string) =>
        deps.encode(await this.#families(collector), { startMs, nowMs: deps.clock.wallMs() });
      this.#pusher ??= new MetricsPusher({ ...deps, items });
    }
    this.#pusher?.update(this.#isStopped ? [] : this.#rules.targets);
  }

  #facts(): AgentFacts {
    const deps = this.#deps;
    return {
      tables: deps.series(),
      status: deps.status(),
      isReady: deps.isReady(),
      connectionsMax: this.#config.connectionsMax,
      certificates: deps.control()?.identities.identities ?? [],
    };
  }

  /** Returns undefined if the metrics port uses plaintext. */
  async tls(): Promise<MetricsTls | undefined> {
    if (this.#config.metricsScrapers.length === 0) return undefined;
    const { MetricsTls } = await import("./metrics-tls.ts");
    this.#tls ??= new MetricsTls(this.#config, {
      ...this.#deps,
      trustedNamespaces: () => this.#trustedNamespaces,
    });
    await this.#tls.load();
    await this.#applyKeys();
    return this.#tls;
  }

  useKeys(keys: ThreadKeys): void {
    this.#keys = keys;
    void this.#applyKeys();
  }

  async #applyKeys(): Promise<void> {
    const wanted = this.#config.outputCerts;
    if (wanted !== undefined) {
      const { OutputCerts } = await import("#agent/control/identity/output-certs.ts");
      this.#outputCerts ??= new OutputCerts(wanted, this.#deps);
    }
    if (this.#keys === undefined || this.#isStopped) return;
    this.#tls?.useKeys(this.#keys);
    this.#outputCerts?.useKeys(this.#keys);
  }

  async #freeIdleSeries(): Promise<void> {
    const { IdleSeries } = await import("#agent/observe/metrics/idle-series.ts");
    const deps = this.#deps;
    this.#idle ??= new IdleSeries({
      // An old process reports deltas by cell index, so its series must not be freed.
      tables: () => (this.#isStopped ? [] : deps.series()),
      grouping: () => this.#rules.grouping(),
      isSumming: () => this.#sumsRunning > 0,
      pause: () => sleep(deps.timers, 1),
    });
    const count = await this.#idle.sweep();
    if (count === 0) return;
    deps.log.info("freed idle metric series", { count });
    this.#hasOverflowed &&= deps
      .series()
      .some(({ series }) => series.some((entry) => isOverflow(entry.labels)));
  }

  /** Starts the sweeps of idle series when needed, and logs the first overflow. */
  onSeries({ name, labels, index }: SeriesAnnouncement): void {
    const isBreakdownFull = isBreakdown(name) && labels["name"] === undefined;
    if (index >= SWEEP_FROM_CELLS || isBreakdownFull || isTagged(labels)) this.#sweep.start(0);
    if (this.#hasOverflowed || !isOverflow(labels)) return;
    this.#hasOverflowed = true;
    const service = labels["destination_service"];
    this.#deps.log.warn(OVERFLOW.message, { metric: name, service, hint: OVERFLOW.hint });
  }

  get warnings(): readonly (AgentWarning | undefined)[] {
    return [
      this.#hasOverflowed ? OVERFLOW : undefined,
      this.#tls?.warning,
      this.#outputCerts?.warning,
    ];
  }

  /** Call when the agent exits, or a successor takes over its files. */
  stop(): void {
    this.#isStopped = true;
    this.#pusher?.update([]);
    this.#tls?.stop();
    this.#outputCerts?.stop();
  }
  readonly pause = this.stop;

  resume(): void {
    this.#isStopped = false;
    void this.#updateTargets();
    void this.#applyKeys();
  }
}
