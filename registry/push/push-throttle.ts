// Keeps churn from using up a slow host's CPU. An agent that keeps falling behind rests between two versions, and then gets the newest.

/** The rest lasts this many times as long as the agent took for the version. */
const THROTTLE_PER_WORK = 4;
/** The most that churn adds to a change's way to a slow agent. Policies wait as long as endpoints. */
export const THROTTLE_MAX_MS = 3_000;
/** A short burst of changes causes no rest. */
const BEHIND_FROM = 3;
const BEHIND_MAX = 5;

export class PushThrottle {
  #sentAtMs = 0;
  /** Rises with each answer that a newer version waited for, and falls with each other answer. */
  #behind = 0;

  sent(nowMs: number): void {
    this.#sentAtMs = nowMs;
  }

  /** Returns the rest in milliseconds, or 0. `isBehind`: a newer version exists already. */
  onReply(nowMs: number, isBehind: boolean): number {
    this.#behind = Math.min(BEHIND_MAX, Math.max(0, this.#behind + (isBehind ? 1 : -1)));
    if (this.#behind < BEHIND_FROM) return 0;
    return Math.min(THROTTLE_MAX_MS, (nowMs - this.#sentAtMs) * THROTTLE_PER_WORK);
  }
}
