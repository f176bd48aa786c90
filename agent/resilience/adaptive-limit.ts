// Measures how many requests an app can work on at once, by the gradient of its latency, as Envoy's adaptive concurrency filter does.
// The limit rises while answers take as long as at rest. It falls when they take longer, since requests then queue within the app.
//
// The latency at rest is measured again every minute, with few requests at once, while the others wait. All threads share limit and times.
import type { Clock } from "../base/clock.ts";
import type { Slots } from "../base/slots.ts";

/** Of the workload's block (fair-shares.ts has 0 and 1). */
const LIMIT = 2;
/** Milliseconds of an answer at rest, in parts; 0: being measured. */
const BASELINE = 3;
/** When that was measured, or began to be: milliseconds, 32 bits. */
const SINCE = 4;

const PARTS = 1_000;
const FIRST_LIMIT = 20;
/** Also while the app is measured at rest. */
const LIMIT_MIN = 3;
const LIMIT_MAX = 10_000;
/** A window ends after as many answers and as much time. */
const WINDOW_RESPONSES = 25;
const WINDOW_MS = 100;
const BASELINE_EVERY_MS = 60_000;
/** Agents do not measure at the same moment of each minute. */
const BASELINE_JITTER_MS = 10_000;
/** An answer may take that much longer than at rest before the limit falls. */
const TOLERANCE = 1.5;
/** More than halving it at once would follow a single pause of the app. */
const GRADIENT_MIN = 0.5;

export class AdaptiveLimit {
  readonly #slots: Slots;
  readonly #slot: number;
  readonly #clock: Pick<Clock, "nowMs">;
  readonly #baselineEveryMs: number;
  readonly #times: number[] = [];
  #sinceMs: number;
  #peakActive = 0;

  /** `vary`: 0 to 1. */
  constructor(slots: Slots, slot: number, clock: Pick<Clock, "nowMs">, jitter: number) {
    this.#slots = slots;
    this.#slot = slot;
    this.#clock = clock;
    this.#sinceMs = clock.nowMs();
    this.#baselineEveryMs = BASELINE_EVERY_MS + jitter * BASELINE_JITTER_MS;
  }

  get current(): number {
    const isMeasured = this.#slots.read(this.#slot + BASELINE) !== 0;
    return isMeasured ? this.#slots.read(this.#slot + LIMIT) || FIRST_LIMIT : LIMIT_MIN;
  }

  /** An answer began after `ms`; so many requests were under way. */
  record(ms: number, active: number): void {
    const nowMs = this.#clock.nowMs();
    const isMeasuringBaseline = this.#slots.read(this.#slot + BASELINE) === 0;
    if (isMeasuringBaseline && this.#msSince(nowMs - ms) < 0) return; // it waited behind others in the app
    this.#times.push(ms);
    this.#peakActive = Math.max(this.#peakActive, active);
    if (this.#times.length < WINDOW_RESPONSES) return;
    if (isMeasuringBaseline) this.#setBaseline(nowMs);
    else if (nowMs - this.#sinceMs >= WINDOW_MS) this.#endWindow(nowMs);
    else return;
    this.#startWindow(nowMs);
  }

  #startWindow(nowMs: number): void {
    this.#times.length = 0;
    this.#sinceMs = nowMs;
    this.#peakActive = 0;
  }

  #msSince(ms: number): number {
    return (Math.floor(ms) - this.#slots.read(this.#slot + SINCE)) | 0;
  }

  #setBaseline(nowMs: number): void {
    const baselineMs = Math.round(medianOf(this.#times) * PARTS);
    this.#slots.write(this.#slot + SINCE, Math.floor(nowMs) | 0);
    this.#slots.write(this.#slot + BASELINE, Math.max(1, baselineMs));
  }

  #endWindow(nowMs: number): void {
    // An app that has little to do needs no quiet to be measured.
    if (this.#peakActive <= LIMIT_MIN) {
      this.#setBaseline(nowMs);
      return;
    }
    const [slots, slot] = [this.#slots, this.#slot];
    if (this.#msSince(nowMs) > this.#baselineEveryMs) {
      slots.write(slot + SINCE, Math.floor(nowMs) | 0);
      slots.write(slot + BASELINE, 0);
      return;
    }
    const baselineMs = slots.read(slot + BASELINE) / PARTS;
    const limit = this.current;
    const gradient = (TOLERANCE * baselineMs) / medianOf(this.#times);
    // Nobody knows what more would do where so many never came.
    const mayRise = this.#peakActive * 2 >= limit;
    const next =
      limit * Math.max(GRADIENT_MIN, Math.min(1, gradient)) + (mayRise ? Math.sqrt(limit) : 0);
    slots.write(slot + LIMIT, Math.round(Math.max(LIMIT_MIN, Math.min(LIMIT_MAX, next))));
  }
}

function medianOf(values: readonly number[]): number {
  const sorted = [...values].sort((a, b) => a - b);
  return sorted[sorted.length >> 1] ?? 0;
}
