// Decides how long a busy thread sleeps before it polls for events (docs/design/threads.md). Events
// that arrive meanwhile are handled in one iteration, which saves context switches and wake-ups of
// peers.
//
// The delay must not starve the peers. They would go to sleep and need a wake-up for each message,
// which lowers throughput. So the thread compares arrival rates with and without the delay when it
// starts, and then every few seconds.
import { Backoff } from "#agent/base/backoff.ts";

/** Arrivals per second at which the delay starts. It stays on down to half that rate. */
const FROM = 10_000;
/**
 * Also required per iteration: this many events (many connections), or FROM_ARRIVALS arrivals (few
 * connections, many messages). The delay stays on down to three quarters of the latter.
 */
const FROM_EVENTS = 2.2;
const FROM_ARRIVALS = 4;
/**
 * With many connections: the delay as a fraction of the iteration period. Longer delays gain
 * little. A shorter first delay may not collect enough events to continue.
 */
const ITERATION_FRACTION = 1 / 12;
const FIRST_MICROS = 50;
const MICROS_MIN = 20;
/** With few connections and many messages: about a quarter of an iteration's work. */
const MICROS_PER_MESSAGE = 2.5;
const MICROS_MAX = 200;
/** The delay ends if the arrival rate falls below this fraction of the rate without it. */
const THROUGHPUT_RATIO_MIN = 0.88;
const COMPARISON_MS = 50;
/** Interval between comparisons. */
const TRUSTED_MS = 2_000;
/** Pause after the delay reduced throughput. Doubles each further time. */
const PAUSE_MS = 1_000;
const PAUSE_MS_MAX = 4_000;

/** Counts for one measurement window. */
export interface WindowCounts {
  readonly ms: number;
  readonly iterations: number;
  readonly events: number;
  /** Messages carried by the events; one event may carry many. */
  readonly messages: number;
}

export class PollDelay {
  /** The current delay; 0 means none. */
  micros = 0;
  /** Arrivals per millisecond just before the delay started. */
  #baselineRate = 0;
  #comparison: { ms: number; arrivals: number } | undefined;
  #trustedUntil = 0;
  #pausedUntil = 0;
  readonly #backoff = new Backoff({ baseMs: PAUSE_MS, maxMs: PAUSE_MS_MAX });

  /** Call at the end of each window. */
  evaluate(nowMs: number, counts: WindowCounts): void {
    if (this.micros === 0) this.#begin(nowMs, counts);
    else this.micros = this.#isOver(nowMs, counts) ? 0 : microsFor(counts);
  }

  #begin(nowMs: number, counts: WindowCounts): void {
    const isMany = counts.events >= counts.iterations * FROM_EVENTS;
    if (nowMs < this.#pausedUntil || !isEnough(counts, FROM, isMany ? 0 : FROM_ARRIVALS)) return;
    this.micros = FIRST_MICROS;
    this.#baselineRate = (counts.events + counts.messages) / counts.ms;
    this.#comparison = { ms: 0, arrivals: 0 };
  }

  #isOver(nowMs: number, counts: WindowCounts): boolean {
    if (!isEnough(counts, FROM / 2, FROM_ARRIVALS * 0.75)) return true;
    if (this.#comparison !== undefined) return this.#isHarm(nowMs, counts, this.#comparison);
    return nowMs >= this.#trustedUntil; // run one window without the delay, for comparison
  }

  #isHarm(
    nowMs: number,
    counts: WindowCounts,
    comparison: { ms: number; arrivals: number },
  ): boolean {
    comparison.ms += counts.ms;
    comparison.arrivals += counts.events + counts.messages;
    if (comparison.ms < COMPARISON_MS) return false;
    this.#comparison = undefined;
    const isHarm = comparison.arrivals < this.#baselineRate * comparison.ms * THROUGHPUT_RATIO_MIN;
    if (isHarm) this.#pausedUntil = nowMs + this.#backoff.nextMs();
    else this.#trustedUntil = nowMs + TRUSTED_MS;
    if (!isHarm) this.#backoff.reset();
    return isHarm;
  }
}

function isEnough(
  { ms, iterations, events, messages }: WindowCounts,
  perSecond: number,
  perIteration: number,
): boolean {
  const arrivals = events + messages;
  return arrivals * 1_000 >= perSecond * ms && arrivals >= perIteration * iterations;
}

function microsFor({ ms, iterations, events, messages }: WindowCounts): number {
  const isMany = events >= iterations * FROM_EVENTS;
  const ofIteration = isMany
    ? Math.max(MICROS_MIN, ((ms * 1_000) / iterations) * ITERATION_FRACTION)
    : 0;
  const ofMessages = ((isMany ? messages : events + messages) / iterations) * MICROS_PER_MESSAGE;
  return Math.min(MICROS_MAX, Math.round(Math.max(ofIteration, ofMessages)));
}
