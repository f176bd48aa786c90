// Throttles pushes so that churn does not use up a slow host's CPU. An agent that keeps falling
// behind gets a pause between versions, and then the newest one.

/** The pause is this multiple of the time that the agent took for the version. */
const THROTTLE_PER_WORK = 4;
/**
 * The most delay that churn adds to a change for a slow agent. It applies to policies and endpoints
 * alike.
 */
export const THROTTLE_MAX_MS = 3_000;
/** A short burst of changes causes no pause. */
const BEHIND_FROM = 3;
const BEHIND_MAX = 5;

export class PushThrottle {
  #sentAtMs = 0;
  /**
   * Rises with each reply that a newer version was waiting for, and falls with every other reply.
   */
  #behind = 0;

  sent(nowMs: number): void {
    this.#sentAtMs = nowMs;
  }

  /** Returns the pause in milliseconds, or 0. `isBehind`: a newer version already exists. */
  onReply(nowMs: number, isBehind: boolean): number {
    this.#behind = Math.min(BEHIND_MAX, Math.max(0, this.#behind + (isBehind ? 1 : -1)));
    if (this.#behind < BEHIND_FROM) return 0;
    return Math.min(THROTTLE_MAX_MS, (nowMs - this.#sentAtMs) * THROTTLE_PER_WORK);
  }
}
