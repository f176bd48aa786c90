// Time and randomness as arguments, so that a seed reproduces a run. agent/os/sys/clock.ts has the real ones,
// test/support/base/virtual-clock.ts the virtual one.

export interface Clock {
  /** Monotonic milliseconds with a fraction; cheap enough for every request. */
  nowMs(): number;
  /** Milliseconds since the Unix epoch, for certificates, logs and traces. */
  wallMs(): number;
}

/** Certificates begin five minutes before they are issued (BACKDATE_MS of agent/pki). A host whose wall clock is this far off asks for no
 *  traffic, before a call can fail for it. */
export const CLOCK_OFF_MS = 270_000;
/** And takes it again once it is this close. */
export const CLOCK_RIGHT_MS = 240_000;

export interface Timer {
  cancel(): void;
}

export interface Timers {
  /** Runs `task` once, not before `afterMs` from now, and up to `slackMs` later where it can share another timer's wake-up. Default: as the timers see fit. */
  after(afterMs: number, task: () => void, slackMs?: number): Timer;
}

/** An agent wakes up this often to probe another member. What has this slack costs no wake-up of its own. */
export const SLACK_MS = 200;

export interface Random {
  /** Uniform in [0, 1). Not for secrets. */
  unit(): number;
  /** Uniform 32 bits, signed. Not for secrets. */
  int32(): number;
}

/** xorshift128: fast, seedable, for balancing, sampling, jitter and trace ids; never for keys. */
export class SeededRandom implements Random {
  #a: number;
  #b: number;
  #c: number;
  #d: number;

  constructor(seed: number) {
    this.#a = seed | 0 || 1;
    this.#b = 0x9e3779b9 | 0;
    this.#c = 0x243f6a88;
    this.#d = 0xb7e15162 | 0;
    for (let i = 0; i < 16; i++) this.int32();
  }

  int32(): number {
    const t = this.#a ^ (this.#a << 11);
    this.#a = this.#b;
    this.#b = this.#c;
    this.#c = this.#d;
    this.#d = this.#d ^ (this.#d >>> 19) ^ t ^ (t >>> 8);
    return this.#d | 0;
  }

  unit(): number {
    return (this.int32() >>> 0) / 0x1_0000_0000;
  }
}
