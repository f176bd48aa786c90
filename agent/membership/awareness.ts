// This member's local health multiplier (Lifeguard 3.1). A member that gets no replies, is accused,
// or sees its own timers fire late uses longer timeouts for others.

/**
 * Lifeguard uses 8, because its members do not know how long they were stalled. Here stalls are
 * measured and subtracted, and longer timeouts delay detection.
 */
const SCORE_MAX = 2;

export class Awareness {
  #score = 0;

  get score(): number {
    return this.#score;
  }

  adjust(delta: number): void {
    this.#score = Math.min(SCORE_MAX, Math.max(0, this.#score + delta));
  }

  scale(ms: number): number {
    return ms * (this.#score + 1);
  }
}
