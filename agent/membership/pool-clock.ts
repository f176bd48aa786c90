// Whether this member's wall clock is right. Certificates are only good within their time, so calls to a host whose clock is far off fail
// now and then. Each answer to a ping carries the answerer's wall clock; this one is off when more than half of the pool, itself
// counted in, says so. So neither one wrong clock, a server's included, nor a minority of liars takes anybody out.
import { CLOCK_OFF_MS, CLOCK_RIGHT_MS, type Clock } from "../base/clock.ts";
import { type Claim, INCARNATION_MAX } from "./claim.ts";

const READINGS_MAX = 32;
/** While there is no news a member asks another one every ten seconds. */
const READING_TTL_MS = 300_000;
/** As a claim about nobody: members of earlier versions pass over it. No host can have this name. */
const CLOCK_NAME = "_clock";

export const clockClaim = (self: string, wallMs: number): Claim => ({
  name: CLOCK_NAME,
  status: "alive",
  incarnation: Math.min(INCARNATION_MAX, Math.max(0, Math.floor(wallMs / 1_000))),
  by: self,
});

/** Undefined: an earlier version's letter. */
export const wallMsIn = (claims: readonly Claim[], from: string): number | undefined => {
  const claim = claims.find(({ name, by }) => name === CLOCK_NAME && by === from);
  return claim === undefined ? undefined : claim.incarnation * 1_000;
};

/** What a member's wall clock said, and our monotonic one then: good also after our wall clock was set. */
export interface WallReading {
  readonly wallMs: number;
  readonly atMs: number;
}

export class PoolClock {
  readonly #clock: Clock;
  /** The latest last. */
  readonly #readings = new Map<string, WallReading>();
  #isOff = false;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** What the member answered just now, asked in its turn. */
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

  /** How far this clock is ahead of the pool's; negative: behind. The median of what the members say, this one saying 0; of two in the
   *  middle the one closer to 0. */
  get aheadMs(): number {
    const own = this.#clock.wallMs() - this.#clock.nowMs();
    const all = [0, ...[...this.#readings.values()].map((one) => own - (one.wallMs - one.atMs))];
    all.sort((a, b) => a - b);
    const upper = all[all.length >> 1] ?? 0;
    const lower = all[(all.length - 1) >> 1] ?? 0;
    return Math.abs(lower) < Math.abs(upper) ? lower : upper;
  }
}
