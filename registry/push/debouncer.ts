// Coalesces requests for a piece of work. A single request runs at once. Each run sets a pause, and
// all requests during it share the next run. The pause counts from the last run, not the last
// request, so constant churn cannot postpone the work.
import type { Clock, Timer, Timers } from "#agent/base/clock.ts";

export class Debouncer {
  readonly #run: () => number;
  readonly #deps: { readonly clock: Clock; readonly timers: Timers };
  #freeAtMs = Number.NEGATIVE_INFINITY;
  #timer: Timer | undefined;

  /** `run` does the work and returns the pause in milliseconds. */
  constructor(run: () => number, deps: { readonly clock: Clock; readonly timers: Timers }) {
    this.#run = run;
    this.#deps = deps;
  }

  /** True if a run is scheduled. */
  get isPending(): boolean {
    return this.#timer !== undefined;
  }

  request(): void {
    if (this.#timer !== undefined) return;
    const waitMs = this.#freeAtMs - this.#deps.clock.nowMs();
    if (waitMs <= 0) this.#runNow();
    else this.#timer = this.#deps.timers.after(waitMs, () => this.#runNow());
  }

  stop(): void {
    this.#timer?.cancel();
  }

  #runNow(): void {
    this.#timer = undefined;
    const startMs = this.#deps.clock.nowMs();
    // A request made during the work waits for a timer.
    this.#freeAtMs = startMs + 1;
    this.#freeAtMs = startMs + this.#run();
  }
}
