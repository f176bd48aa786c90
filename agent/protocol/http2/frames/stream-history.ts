// Tracks a connection's past streams, to tell apart idle streams, closed streams, and streams that
// we reset without the peer knowing yet (RFC 9113 5.1, 5.1.1). Memory is bounded: a forgotten
// stream is treated as one that existed.

/**
 * Maximum remembered streams that we reset. Frames for them are not errors, and neither are frames
 * for any older stream.
 */
const RESET_REMEMBERED_MAX = 256;
/** Maximum remembered gaps in the peer's stream ids. Legitimate peers leave none. */
const GAPS_MAX = 32;

export class StreamHistory {
  /** The highest stream id opened, by the peer or by us. */
  last = 0;
  #reset: Set<number> | undefined;
  #forgottenResets = 0;
  #gaps: { readonly above: number; readonly below: number }[] | undefined;

  began(id: number): void {
    const expected = this.last === 0 ? 1 : this.last + 2;
    if (id > expected) {
      this.#gaps ??= [];
      this.#gaps.push({ above: this.last, below: id });
      if (this.#gaps.length > GAPS_MAX) this.#gaps.shift();
    }
    this.last = id;
  }

  /** True if the id was skipped, which closes it implicitly (RFC 9113 5.1.1). */
  wasSkipped(id: number): boolean {
    if (this.#gaps === undefined) return false;
    for (const { above, below } of this.#gaps) if (above < id && id < below) return true;
    return false;
  }

  wasReset(id: number): void {
    this.#reset ??= new Set();
    this.#reset.add(id);
    if (this.#reset.size <= RESET_REMEMBERED_MAX) return;
    for (const oldest of this.#reset) {
      this.#reset.delete(oldest);
      this.#forgottenResets = Math.max(this.#forgottenResets, oldest);
      break;
    }
  }

  /** True if the peer may not know yet that the stream is closed. */
  allowsLateFrames(id: number): boolean {
    return this.#reset?.has(id) === true || id <= this.#forgottenResets;
  }
}
