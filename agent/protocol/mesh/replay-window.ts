// Anti-replay window (RFC 6479): a ring of bits for the counters below the highest one seen. Call
// isNew() before decrypting a datagram and note() afterwards, so that a forged one cannot move the
// window.

/** How far a counter may lag behind the highest one and still be accepted. */
export const REPLAY_WINDOW = 1_024;
const BITS = 32;
/** One word more than the window, so that advancing clears whole words. */
const WORDS = REPLAY_WINDOW / BITS + 1;

export class ReplayWindow {
  readonly #words = new Uint32Array(WORDS);
  #highest = -1;

  /**
   * Returns false if the counter was seen or is too old. `counter` must be a non-negative safe
   * integer.
   */
  isNew(counter: number): boolean {
    if (counter > this.#highest) return true;
    if (this.#highest - counter >= REPLAY_WINDOW) return false;
    return ((this.#words[wordOf(counter)] as number) & bitOf(counter)) === 0;
  }

  note(counter: number): void {
    if (counter > this.#highest) {
      const from = Math.floor(this.#highest / BITS);
      const steps = Math.min(Math.floor(counter / BITS) - from, WORDS);
      for (let i = 1; i <= steps; i++) this.#words[(from + i + WORDS) % WORDS] = 0;
      this.#highest = counter;
    }
    const word = wordOf(counter);
    this.#words[word] = (this.#words[word] as number) | bitOf(counter);
  }
}

const wordOf = (counter: number): number => Math.floor(counter / BITS) % WORDS;
const bitOf = (counter: number): number => 1 << (counter % BITS);
