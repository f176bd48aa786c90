// Lets new sessions in a few at a time. Between two batches the event loop answers pings and operators.
// Without it, a thousand arrivals would stall the server for seconds, and its seated agents would take it for dead.
import type { Timers } from "../../agent/base/clock.ts";

export const ADMITTED_PER_ITERATION = 4;

export interface Arrival {
  /** The client gave up while it waited. */
  isGone(): boolean;
  admit(): void;
}

/** The listener's limit of connections bounds the queue. */
export class Admission {
  readonly #timers: Timers;
  readonly #waiting = new Set<Arrival>();
  /** In this turn of the event loop. */
  #admitted = 0;

  constructor(timers: Timers) {
    this.#timers = timers;
  }

  /** First come, first served. Admits at once if this turn has room. */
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
