// Adaptive concurrency limit, based on the gradient of an app's latency, like Envoy's adaptive
// concurrency filter. The limit rises while latency stays at its baseline (Envoy's minRTT). It
// falls when latency grows, because requests then queue inside the app.
//
// The baseline is measured again every minute at low concurrency, while other requests wait. All
// threads share the limit and the times.
import type { Clock } from "#agent/base/clock.ts";
import type { Slots } from "#agent/base/slots.ts";

/** Slot offset in the workload's block (fair-shares.ts uses 0 and 1). */
const LIMIT = 2;
/** The baseline latency in 1/PARTS ms. 0 while it is being measured. */
const BASELINE = 3;
/** When the baseline measurement ended or began, as 32-bit milliseconds. */
const SINCE = 4;

const PARTS = 1_000;
const FIRST_LIMIT = 20;
/** Also the limit while the baseline is measured. */
const LIMIT_MIN = 3;
const LIMIT_MAX = 10_000;
/** A window ends once it has this many responses and has lasted WINDOW_MS. */
const WINDOW_RESPONSES = 25;
const WINDOW_MS = 100;
const BASELINE_EVERY_MS = 60_000;
/** Jitter, so that agents do not all measure at the same moment. */
const BASELINE_JITTER_MS = 10_000;
/** Latency may exceed the baseline by this factor before the limit falls. */
const TOLERANCE = 1.5;
/** Limits each decrease to a half, so that a single pause of the app cannot collapse the limit. */
const GRADIENT_MIN = 0.5;

export class AdaptiveLimit {
  readonly #slots: Slots;
  readonly #slot: number;
  readonly #clock: Pick<Clock, "nowMs">;
  readonly #baselineEveryMs: number;
  readonly #times: number[] = [];
  #sinceMs: number;
  #peakActive = 0;

  /** `jitter` is between 0 and 1. */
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

  /** Records a response that began after `ms`, with `active` requests in flight. */
  record(ms: number, active: number): void {
    const nowMs = this.#clock.nowMs();
    const isMeasuringBaseline = this.#slots.read(this.#slot + BASELINE) === 0;
    if (isMeasuringBaseline && this.#msSince(nowMs - ms) < 0) return; // it started before the measurement, and may have queued in the app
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
    // A lightly loaded app gives its baseline without throttling.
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
    // Raise the limit only if it was nearly used, because otherwise the effect of more load is
    // unknown.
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
