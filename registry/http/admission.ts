// Admits new sessions a few per event loop iteration, so that pings and operator requests are
// served in between. Otherwise a thousand arrivals would stall the server for seconds, and
// connected agents would consider it dead.
import type { Timers } from "#agent/base/clock.ts";

export const ADMITTED_PER_ITERATION = 4;

export interface Arrival {
  /** The client gave up while it waited. */
  isGone(): boolean;
  admit(): void;
}

/** The queue is bounded by the listener's connection limit. */
export class Admission {
  readonly #timers: Timers;
  readonly #waiting = new Set<Arrival>();
  /** Sessions admitted in this event loop iteration. */
  #admitted = 0;

  constructor(timers: Timers) {
    this.#timers = timers;
  }

  /** Queues an arrival in FIFO order. Admits it at once if this iteration has capacity left. */
  add(arrival: Arrival): void {
    this.#waiting.add(arrival);
    this.#admit();
  }

  #admit(): void {
    for (const arrival of this.#waiting) {
      if (this.#admitted === ADMITTED_PER_ITERATION) return;
      this.#waiting.delete(arrival);
      if (arrival.isGone()) continue;
      if (this.#admitted++ === 0) this.#timers.after(1, () => this.#nextIteration());
      arrival.admit();
    }
  }

  #nextIteration(): void {
    this.#admitted = 0;
    this.#admit();
  }
}
