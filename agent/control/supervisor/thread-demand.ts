// How many data threads the load needs. Few at first, since each costs memory and compiles its own code; many as soon as they have work.

/** Shares of the time in which a thread runs or waits for a core, on average over all. From BUSY on requests wait noticeably for each other. */
const BUSY = 0.6;
const BUSY_POLLS = 2;
/** Nobody knows how much more there would be to do. */
const SATURATED = 0.8;
/** Threads end once the others are less busy than this without them: half of what starts one. */
const SPARE = 0.3;

export interface ThreadDemandConfig {
  readonly threadsMax: number;
  /** How long fewer threads must have been enough before some end. */
  readonly quietMs: number;
}

export class ThreadDemand {
  readonly #config: ThreadDemandConfig;
  #busyPolls = 0;
  /** The most that was needed since #sinceMs. */
  #needed = 1;
  #sinceMs: number;

  constructor(config: ThreadDemandConfig, nowMs: number) {
    this.#config = config;
    this.#sinceMs = nowMs;
  }

  /** To be called every LOOK_EVERY_MS. `busy`: for each thread that serves, its share of the time since the last look. */
  threadsFor(busy: readonly number[], nowMs: number): number {
    const { threadsMax, quietMs } = this.#config;
    const count = busy.length;
    const total = busy.reduce((sum, one) => sum + one, 0);
    this.#busyPolls = total >= BUSY * count ? this.#busyPolls + 1 : 0;
    const isSaturated = total >= SATURATED * count;
    if (isSaturated || this.#busyPolls >= BUSY_POLLS) {
      this.#reset(nowMs);
      return Math.max(count, Math.min(threadsMax, count * (isSaturated ? 4 : 2)));
    }
    this.#needed = Math.max(this.#needed, Math.ceil(total / SPARE));
    if (nowMs - this.#sinceMs < quietMs) return count;
    const needed = this.#needed;
    this.#reset(nowMs);
    return Math.min(count, needed);
  }

  #reset(nowMs: number): void {
    this.#busyPolls = 0;
    this.#needed = 1;
    this.#sinceMs = nowMs;
  }
}
