// Detects clock skew of this member. Certificates are valid only for a period, so connections to a
// host with a large skew fail intermittently. Every ping reply carries the sender's wall clock.
// This clock counts as wrong only if more than half of the pool, including this member, disagrees
// with it. So neither one wrong clock, even a server's, nor a lying minority takes a host out of
// service.
import { CLOCK_OFF_MS, CLOCK_RIGHT_MS, type Clock } from "#agent/base/clock.ts";

const READINGS_MAX = 32;
/** Lifetime of a reading. In a calm pool, a member probes one other member every ten seconds. */
const READING_TTL_MS = 300_000;

/**
 * A member's wall clock, with our monotonic time at that moment. It stays valid if our wall clock
 * is set.
 */
export interface WallReading {
  readonly wallMs: number;
  readonly atMs: number;
}

export class PoolClock {
  readonly #clock: Clock;
  /** Ordered from oldest to newest. */
  readonly #readings = new Map<string, WallReading>();
  #isOff = false;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** Records the clock from a member's reply to a round-robin probe. */
  record(name: string, reading: WallReading): void {
    const { atMs: nowMs } = reading;
    this.#readings.delete(name);
    this.#readings.set(name, reading);
    for (const [oldest, { atMs }] of this.#readings) {
      if (this.#readings.size <= READINGS_MAX && nowMs - atMs < READING_TTL_MS) break;
      this.#readings.delete(oldest);
    }
    const limitMs = this.#isOff ? CLOCK_RIGHT_MS : CLOCK_OFF_MS;
    this.#isOff = Math.abs(this.aheadMs) >= limitMs;
  }

  get isOff(): boolean {
    return this.#isOff;
  }

  /** The pool's wall clock minus our monotonic one. */
  get poolMs(): number {
    return this.#clock.wallMs() - this.#clock.nowMs() - this.aheadMs;
  }

  /**
   * How far this clock is ahead of the pool's; negative if behind. It is the median over all
   * members, with 0 for this one. Of two middle values, the one closer to 0 is used.
   */
  get aheadMs(): number {
    const own = this.#clock.wallMs() - this.#clock.nowMs();
    const all = [0, ...[...this.#readings.values()].map((one) => own - (one.wallMs - one.atMs))];
    all.sort((a, b) => a - b);
    const upper = all[all.length >> 1] ?? 0;
    const lower = all[(all.length - 1) >> 1] ?? 0;
    return Math.abs(lower) < Math.abs(upper) ? lower : upper;
  }
}
