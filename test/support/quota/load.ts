// Load for a mesh-wide limit, and the comparison of its result with one ideal token bucket. The
// simulation and the run with real agents share both.
import type { Random } from "#agent/base/clock.ts";

export const SHAPES = ["even", "skewed", "moving"] as const;
export type Shape = (typeof SHAPES)[number];

const MOVE_MS = 5_000;
/** An ideal bucket also admits its burst at the start, so the worst second is measured after it. */
const BURST_MS = 2_000;

/** `skewed` follows Zipf's law. `moving` uses a tenth of the hosts, and others every 5 s. */
export function pickHost(shape: Shape, hosts: number, atMs: number, random: Random): number {
  if (shape === "even") return Math.floor(random.unit() * hosts);
  if (shape === "skewed") return Math.floor((hosts + 1) ** random.unit()) - 1;
  return Math.floor((Math.floor(atMs / MOVE_MS) + random.unit()) * Math.ceil(hosts / 10)) % hosts;
}

/** Returns a function that yields the Poisson arrivals up to a time. */
export function arrivals(perSecond: number, random: Random): (untilMs: number) => number {
  let nextMs = 0;
  return (untilMs) => {
    let count = 0;
    for (; nextMs <= untilMs; count++) nextMs -= (1_000 * Math.log(1 - random.unit())) / perSecond;
    return count;
  };
}

/** For a limit whose burst is the tokens of one second. Times count from the start of the run. */
export class Tally {
  offered = 0;
  admitted = 0;
  waited = 0;
  unavailable = 0;
  /** The most requests that were ever admitted beyond rate x time + burst. */
  excess = 0;
  readonly #perSecond: number;
  readonly #byMs: number[] = [];
  #ideal = 0;
  #idealTokens: number;
  #idealAtMs = 0;

  constructor(perSecond: number) {
    this.#perSecond = this.#idealTokens = perSecond;
  }

  offer(atMs: number): void {
    const refill = ((atMs - this.#idealAtMs) * this.#perSecond) / 1_000;
    this.#idealTokens = Math.min(this.#perSecond, this.#idealTokens + refill);
    this.#idealAtMs = atMs;
    this.offered++;
    if (this.#idealTokens < 1) return;
    this.#idealTokens--;
    this.#ideal++;
  }

  admit(atMs: number): void {
    this.#byMs[Math.floor(atMs)] = (this.#byMs[Math.floor(atMs)] ?? 0) + 1;
    this.excess = Math.max(this.excess, ++this.admitted - this.#perSecond * (1 + atMs / 1_000));
  }

  get ofIdeal(): number {
    return this.admitted / this.#ideal;
  }

  /** The fullest sliding second, as a multiple of the limit. */
  get worstSecond(): number {
    const counts = this.#byMs.slice(BURST_MS);
    let [sum, worst] = [0, 0];
    for (let ms = 0; ms < counts.length; ms++) {
      sum += (counts[ms] ?? 0) - (counts[ms - 1_000] ?? 0);
      worst = Math.max(worst, sum);
    }
    return worst / this.#perSecond;
  }
}
