// How long a busy thread naps before it asks for events (decision 37). What waits meanwhile is served in one turn: fewer switches, and fewer
// wake-ups of those it sends to.
//
// A nap must not leave the others without work: they would fall asleep, and each had to be woken by what is sent to it. Then fewer arrive
// than without naps. So each time naps begin, and every few seconds, the thread compares.

/** Arrivals a second from which the thread naps; it goes on down to half of that. */
const FROM = 10_000;
/** And a turn: events of many connections, or messages that few bring. It goes on down to three quarters of the latter. */
const FROM_EVENTS = 2.2;
const FROM_ARRIVALS = 4;
/** Many connections: of the time from one turn to the next. Longer naps find hardly more; a shorter first one may not find enough to go on. */
const ITERATION_FRACTION = 1 / 12;
const FIRST_MICROS = 50;
const MICROS_MIN = 20;
/** Few connections that bring many messages: about a quarter of what a turn's work takes. */
const MICROS_PER_MESSAGE = 2.5;
const MICROS_MAX = 200;
/** So many arrive with naps, of those that arrived without, or the naps end. */
const THROUGHPUT_RATIO_MIN = 0.88;
const COMPARISON_MS = 50;
/** From one comparison to the next. */
const TRUSTED_MS = 2_000;
/** After naps did harm; twice as long after each further time. */
const PAUSE_MS = 1_000;
const PAUSE_MS_MAX = 4_000;

/** What a window of time brought: counts. */
export interface WindowCounts {
  readonly ms: number;
  readonly iterations: number;
  readonly events: number;
  /** Within events: many in one perhaps. */
  readonly messages: number;
}

export class PollDelay {
  /** 0: none. */
  micros = 0;
  /** Arrivals a millisecond without naps, just before they began. */
  #baselineRate = 0;
  #comparison: { ms: number; arrivals: number } | undefined;
  #trustedUntil = 0;
  #pausedUntil = 0;
  #pauseMs = PAUSE_MS;

  /** At the end of each window. */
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
    return nowMs >= this.#trustedUntil; // a window without, to compare with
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
    if (isHarm) this.#pausedUntil = nowMs + this.#pauseMs;
    else this.#trustedUntil = nowMs + TRUSTED_MS;
    this.#pauseMs = isHarm ? Math.min(this.#pauseMs * 2, PAUSE_MS_MAX) : PAUSE_MS;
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
