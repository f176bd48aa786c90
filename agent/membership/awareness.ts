// This member's local health multiplier (Lifeguard 3.1). A member that gets no replies, is accused,
// or sees its own timers fire late uses longer timeouts for others.

/**
 * Lifeguard uses 8, because its members do not know how long they were stalled. Here stalls are
 * measured and subtracted, and longer timeouts delay detection.
 */
const SCORE_MAX = 2;

/** A member is starved while its last STALLS stalls all ended within this time. */
const STARVED_WITHIN_MS = 15_000;
const STALLS = 4;

export class Awareness {
  #score = 0;
  /** When the latest stalls ended, oldest first. */
  #stallsMs: readonly number[] = [];

  /** Records a stall of this member that has just ended. */
  stalled(nowMs: number): void {
    this.adjust(1);
    this.#stallsMs = [...this.#stallsMs, nowMs].slice(-STALLS);
  }

  /**
   * True while this member stalls repeatedly. The score cannot show that, because each reply
   * lowers it.
   */
  isStarved(nowMs: number): boolean {
    const [first = 0] = this.#stallsMs;
    return this.#stallsMs.length === STALLS && nowMs - first < STARVED_WITHIN_MS;
  }

  adjust(delta: number): void {
    this.#score = Math.min(SCORE_MAX, Math.max(0, this.#score + delta));
  }

  scale(ms: number): number {
    return ms * (this.#score + 1);
  }
}
