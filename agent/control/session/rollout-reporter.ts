// Reports this host's rollout counters to the config server: soon after a change, and periodically
// because the server may have been replaced.
import { ROLLOUTS_PER_REPORT_MAX } from "#agent/api/ironmesh/rollout-status.ts";
import type { RolloutReport } from "#agent/api/messages/rollout-report.ts";
import { PeriodicTask, type TaskDeps } from "#agent/base/periodic-task.ts";
import type { Slots } from "#agent/base/slots.ts";
import { countsOf } from "#agent/policy/rollout-counters.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";

const POLL_INTERVAL_MS = 250;
/**
 * In polls. Changed counters are reported at this interval; a stopped version is reported at once.
 */
const REPORT_EVERY = 4;
/** In polls. Everything is reported again at this interval, even if unchanged. */
const REPEAT_EVERY = 40;

interface RolloutReporterDeps extends TaskDeps {
  readonly slots: Slots;
  snapshot(): Snapshot | undefined;
  /** Returns false if no server is connected. */
  report(report: RolloutReport): boolean;
}

export class RolloutReporter {
  readonly #deps: RolloutReporterDeps;
  readonly #task: PeriodicTask;
  #reported = "";
  #stopped = "";
  #polls = 0;

  constructor(deps: RolloutReporterDeps) {
    this.#deps = deps;
    this.#task = new PeriodicTask(
      { everyMs: () => (this.#rollouts.length === 0 ? undefined : POLL_INTERVAL_MS) },
      deps,
      () => this.#poll(),
    );
  }

  /** Also call it for each new version, because polling stops while there are no rollouts. */
  start(): void {
    this.#task.start();
  }

  stop(): void {
    this.#task.stop();
  }

  get #rollouts(): NonNullable<Snapshot["rollouts"]> {
    return this.#deps.snapshot()?.rollouts ?? [];
  }

  #poll(): void {
    const { slots, report } = this.#deps;
    const rollouts = this.#rollouts
      .slice(0, ROLLOUTS_PER_REPORT_MAX)
      .map((rollout) => ({
        name: rollout.name,
        sinceMs: rollout.sinceMs,
        ...countsOf(rollout, slots),
      }))
      .filter(({ before, now }) => [...before, ...now].some((count) => count !== 0));
    if (rollouts.length === 0) return;
    this.#polls = (this.#polls + 1) % REPEAT_EVERY;
    const stopped = JSON.stringify(rollouts.map(({ isStopped }) => isStopped));
    if (stopped === this.#stopped && this.#polls % REPORT_EVERY !== 0) return;
    const text = JSON.stringify(rollouts);
    if (text === this.#reported && this.#polls !== 0) return;
    const isReported = report({ type: "rollouts", rollouts });
    this.#reported = isReported ? text : "";
    this.#stopped = isReported ? stopped : "";
  }
}
