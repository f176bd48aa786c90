// Calculates how many data threads the load needs. It starts with few, because each costs memory
// and JIT-compiles its own code, and scales up quickly under load.

/**
 * Average utilization (time running or waiting for a core) from which requests queue noticeably.
 */
const BUSY = 0.6;
const BUSY_POLLS = 2;
/** At this utilization the real demand is unknown, so the count quadruples. */
const SATURATED = 0.8;
/**
 * Threads are removed if the others would stay below this utilization, which is half the threshold
 * for adding one.
 */
const SPARE = 0.3;
/**
 * With less spare CPU, in cores, the count grows only to half of the cores. Further threads would
 * wait for each other, and delay the programs whose traffic they carry.
 */
const SPARE_CORES_MIN = 1 / 3;

export interface ThreadDemandConfig {
  readonly threadsMax: number;
  /** The cores that the agent may use. */
  readonly cores: number;
  /** How long fewer threads must have sufficed before scaling down. */
  readonly quietMs: number;
}

export class ThreadDemand {
  readonly #config: ThreadDemandConfig;
  #busyPolls = 0;
  #lastSpareCores = Number.POSITIVE_INFINITY;
  /** Peak number of threads needed since #sinceMs. */
  #needed = 1;
  #sinceMs: number;

  constructor(config: ThreadDemandConfig, nowMs: number) {
    this.#config = config;
    this.#sinceMs = nowMs;
  }

  /**
   * Call every POLL_INTERVAL_MS. `busy` is each serving thread's utilization since the last call, and
   * `spareCores` the host's unused CPU in that time.
   */
  threadsFor(busy: readonly number[], spareCores: number, nowMs: number): number {
    const { threadsMax, cores, quietMs } = this.#config;
    const count = busy.length;
    const total = busy.reduce((sum, one) => sum + one, 0);
    this.#busyPolls = total >= BUSY * count ? this.#busyPolls + 1 : 0;
    // One sample can include the idle time before or after a load.
    const hasSpareCore = Math.min(spareCores, this.#lastSpareCores) >= SPARE_CORES_MIN;
    this.#lastSpareCores = spareCores;
    const isSaturated = total >= SATURATED * count;
    if (isSaturated || this.#busyPolls >= BUSY_POLLS) {
      this.#reset(nowMs);
      const limit = hasSpareCore ? threadsMax : Math.floor(cores / 2);
      return Math.max(count, Math.min(threadsMax, limit, count * (isSaturated ? 4 : 2)));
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
