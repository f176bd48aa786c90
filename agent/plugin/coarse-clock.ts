// A plug-in's clock. Plug-ins seed ids from its microseconds, but a precise clock would help timing
// attacks on the thread's other workloads. So only the milliseconds are real
// (docs/design/plugins.md).
import type { Random } from "#agent/base/clock.ts";

/** Leaves room for at least 200 distinct readings in each millisecond. */
const OFFSET_US_MAX = 800;

export class CoarseClock {
  readonly #readMs: () => number;
  readonly #random: Random;
  #lastMs = Number.NaN;
  #offsetUs = 0;

  constructor(readMs: () => number, random: Random) {
    this.#readMs = readMs;
    this.#random = random;
  }

  /** Within one millisecond, the readings begin at a random microsecond and count up. */
  nowUs(): number {
    const nowMs = Math.floor(this.#readMs());
    this.#offsetUs =
      nowMs === this.#lastMs
        ? Math.min(this.#offsetUs + 1, 999)
        : Math.floor(this.#random.unit() * OFFSET_US_MAX);
    this.#lastMs = nowMs;
    return nowMs * 1_000 + this.#offsetUs;
  }

  nowNs(): bigint {
    return BigInt(this.nowUs()) * 1_000n;
  }
}
