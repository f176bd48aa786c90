// Tells the config server what this host sees of rollouts: soon after something changed, and now and then, since the server may be another one.
import { ROLLOUTS_PER_REPORT_MAX, type RolloutReport } from "../../api/ironmesh/rollout-status.ts";
import type { Timer, Timers } from "../../base/clock.ts";
import type { Slots } from "../../base/slots.ts";
import { countsOf } from "../../policy/rollout-counters.ts";
import type { Snapshot } from "../../policy/snapshot.ts";

const POLL_INTERVAL_MS = 250;
/** In looks: a change of figures is told this often, and that a version was stopped at once. */
const REPORT_EVERY = 4;
/** In looks: then all is told again, changed or not. */
const REPEAT_EVERY = 40;

interface RolloutReporterDeps {
  readonly slots: Slots;
  snapshot(): Snapshot | undefined;
  /** False: there is no server to tell. */
  report(report: RolloutReport): boolean;
  readonly timers: Timers;
}

export class RolloutReporter {
  readonly #deps: RolloutReporterDeps;
  #timer: Timer | undefined;
  #reported = "";
  #stopped = "";
  #polls = 0;

  constructor(deps: RolloutReporterDeps) {
    this.#deps = deps;
  }

  /** Call at each new version too: one without rollouts is not looked at again. */
  start(): void {
    this.#timer?.cancel();
    if (this.#rollouts.length === 0) return;
    this.#timer = this.#deps.timers.after(POLL_INTERVAL_MS, () => {
      this.#poll();
      this.start();
    });
  }

  stop(): void {
    this.#timer?.cancel();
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
