// Detects a stalled data thread from the progress counter that it writes to shared memory, after
// each loop iteration and each step of one. A thread that waits for a core has not stalled.
// Replacing it would cut its connections, and take more CPU from a busy host.
import type { ThreadActivity } from "#agent/os/sys/thread-time.ts";

/**
 * The main thread's poll interval, doubled while no thread is busy. Stalls are measured in polls
 * without progress, not in elapsed time, because a process that was frozen finds all counters
 * stale.
 */
export const POLL_INTERVAL_MS = 500;
/**
 * Polls without progress until a thread counts as stalled: 2 s, in which a healthy loop iterates at
 * least four times.
 */
export const STALLED_POLLS_MAX = 4;
/** The limit for a thread that is still loading its code: 15 s. */
const STALLED_POLLS_AT_START_MAX = 30;

const LATE_POLLS = 1.5;
/** The poll interval while a thread is late. Its clients wait until the verdict. */
export const LATE_POLL_INTERVAL_MS = 125;

/**
 * A stalled thread has also run or slept this long since its first poll without progress. Its time
 * waiting for a core does not count, so a busy host does not shorten the limit.
 */
const RUN_OR_SLEEP_MS = 1_000;

export class StallDetector {
  readonly #cell: Int32Array;
  #last = 0;
  #stalledPolls = 0;
  #ranMs = 0;
  #sleptMs = 0;

  constructor(beat: SharedArrayBuffer) {
    this.#cell = new Int32Array(beat);
    this.#last = Atomics.load(this.#cell, 0);
  }

  /**
   * `intervals` is the time since the last call, in units of POLL_INTERVAL_MS. `activity` is read
   * only while the loop makes no progress.
   */
  hasStalled(intervals: number, activity: () => ThreadActivity): boolean {
    const now = Atomics.load(this.#cell, 0);
    if (now !== this.#last) {
      this.#last = now;
      this.#stalledPolls = 0;
      return false;
    }
    const sample = activity();
    if (this.#stalledPolls === 0) this.countCpuFrom(sample);
    // One sample proves little: a starved thread also sleeps briefly, for example on a lock.
    else if (!sample.isRunnable) this.#sleptMs += intervals * POLL_INTERVAL_MS;
    this.#stalledPolls += intervals;
    const pollsMax = now === 0 ? STALLED_POLLS_AT_START_MAX : STALLED_POLLS_MAX;
    const ownMs = Math.max(0, sample.ranMs - this.#ranMs) + this.#sleptMs;
    if (this.#stalledPolls < pollsMax || ownMs < RUN_OR_SLEEP_MS) return false;
    // A starved thread may have iterated and gone to sleep since the first load.
    return Atomics.load(this.#cell, 0) === now;
  }

  /** True if a started loop has missed an iteration. */
  get isLate(): boolean {
    return this.#last !== 0 && this.#stalledPolls >= LATE_POLLS;
  }

  countCpuFrom({ ranMs }: ThreadActivity): void {
    this.#ranMs = ranMs;
    this.#sleptMs = 0;
  }

  /** True if the thread is runnable, but has had little CPU since countCpuFrom(). */
  isStarved({ ranMs, isRunnable }: ThreadActivity): boolean {
    return isRunnable && ranMs - this.#ranMs < RUN_OR_SLEEP_MS;
  }
}
