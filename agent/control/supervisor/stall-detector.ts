// Detects a stalled data thread. Its loop counts its turns in a cell of shared memory.
// A thread that waits for a core has not stalled. Replacing it would cut its connections, and take more CPU from a busy host.
import type { ThreadActivity } from "../../os/sys/thread-time.ts";

/** The main thread looks this often, and half as often while no thread is busy. A process that was frozen as a whole finds all beats old when it wakes: what counts is how often
 *  it looked and saw nothing move, not how late it is. */
export const POLL_INTERVAL_MS = 500;
/** Looks without a beat until a thread counts as stalled: 2 s, in which a healthy loop turns four times at least. */
export const STALLED_POLLS_MAX = 4;
/** The same for one that loads its code and has not turned yet: 15 s. */
const STALLED_POLLS_AT_START_MAX = 30;

/** A runnable thread has stalled only after it used this much CPU without a turn. */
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

  /** `looks`: the time since the last call, in units of LOOK_EVERY_MS. `activity` is read only while the loop stands still. */
  hasStalled(intervals: number, activity: () => ThreadActivity): boolean {
    const now = Atomics.load(this.#cell, 0);
    if (now === this.#last && this.#stalledPolls === 0) this.countCpuFrom(activity());
    this.#stalledPolls = now === this.#last ? this.#stalledPolls + intervals : 0;
    this.#last = now;
    const pollsMax = now === 0 ? STALLED_POLLS_AT_START_MAX : STALLED_POLLS_MAX;
    if (this.#stalledPolls < pollsMax || this.isStarved(activity())) return false;
    // A starved thread may have turned and gone to sleep since the first load.
    return Atomics.load(this.#cell, 0) === now;
  }

  countCpuFrom({ ranMs }: ThreadActivity): void {
    this.#ranMs = ranMs;
  }

  /** The thread wants to run, and has had little CPU since countCpuFrom(). */
  isStarved({ ranMs, isRunnable }: ThreadActivity): boolean {
    return isRunnable && ranMs - this.#ranMs < SPIN_MS;
  }
}
