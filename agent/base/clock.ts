// Clock, timer and random number interfaces. They are injected, so that a seed reproduces a run.
// Also a seeded random number generator, and the limits on clock skew.
// Real implementations: agent/os/sys/clock.ts. Virtual clock: test/support/base/virtual-clock.ts.

export interface Clock {
  /** Monotonic milliseconds with a fraction; cheap enough for every request. */
  nowMs(): number;
  /** Present if nowMs() advances only between iterations of an event loop. It reads the same clock anew. */
  preciseMs?(): number;
  /** Milliseconds since the Unix epoch, for certificates, logs and traces. */
  wallMs(): number;
}

/** Certificates are backdated by this much, for hosts whose clocks are behind. */
export const BACKDATE_MS = 300_000;
/**
 * Clock skew at which a host stops attracting traffic, before requests can fail certificate
 * validation. Certificates are backdated by five minutes (BACKDATE_MS).
 */
export const CLOCK_OFF_MS = 270_000;
/** Clock skew below which the host accepts traffic again. */
export const CLOCK_RIGHT_MS = 240_000;

export interface Timer {
  cancel(): void;
}

export interface Timers {
  /**
   * Runs `task` once, no earlier than `afterMs` from now. It may run up to `slackMs` later to share
   * another timer's wake-up. The default slack depends on the implementation.
   */
  after(afterMs: number, task: () => void, slackMs?: number): Timer;
}

/** Resolves after `ms`, or as soon as `signal` aborts. */
export function sleep(timers: Timers, ms: number, signal?: AbortSignal): Promise<void> {
  if (signal?.aborted) return Promise.resolve();
  return new Promise((resolve) => {
    const end = (): void => {
      timer.cancel();
      resolve();
    };
    const timer = timers.after(ms, () => {
      signal?.removeEventListener("abort", end);
      resolve();
    });
    signal?.addEventListener("abort", end, { once: true });
  });
}

/** Settles like `work`, or resolves to undefined after `ms`. The work is not cancelled. */
export function within<T>(timers: Timers, ms: number, work: Promise<T>): Promise<T | undefined> {
  const timeout = Promise.withResolvers<undefined>();
  const timer = timers.after(ms, () => timeout.resolve(undefined));
  return Promise.race([work, timeout.promise]).finally(() => timer.cancel());
}

/** Periodic tasks with this slack share the wake-up at each whole second. */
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
