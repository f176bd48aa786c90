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

/** A runnable thread counts as stalled only after using this much CPU without a loop iteration. */
const SPIN_MS = 300;

export class StallDetector {
  readonly #cell: Int32Array;
  #last = 0;
  #stalledPolls = 0;
  #ranMs = 0;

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
    if (now === this.#last && this.#stalledPolls === 0) this.countCpuFrom(activity());
    this.#stalledPolls = now === this.#last ? this.#stalledPolls + intervals : 0;
    this.#last = now;
    const pollsMax = now === 0 ? STALLED_POLLS_AT_START_MAX : STALLED_POLLS_MAX;
    if (this.#stalledPolls < pollsMax || this.isStarved(activity())) return false;
    // A starved thread may have iterated and gone to sleep since the first load.
    return Atomics.load(this.#cell, 0) === now;
  }

  /** True if a started loop has missed an iteration. */
  get isLate(): boolean {
    return this.#last !== 0 && this.#stalledPolls >= LATE_POLLS;
  }

  countCpuFrom({ ranMs }: ThreadActivity): void {
    this.#ranMs = ranMs;
  }

  /** True if the thread is runnable, but has had little CPU since countCpuFrom(). */
  isStarved({ ranMs, isRunnable }: ThreadActivity): boolean {
    return isRunnable && ranMs - this.#ranMs < SPIN_MS;
  }
}
