// Joins the pieces of a body for one write of its encoder. The arrays are reused, because a new one
// for each response cost a tenth of the request's CPU in page faults and collections.
import { NO_BYTES } from "#agent/base/bytes.ts";

const ARRAY_BYTES = 131_072;
const SPARES_MAX = 8;
const spares: Uint8Array[] = [];

export class ContentBuffer {
  length = 0;
  #bytes = NO_BYTES;

  onContent(bytes: Uint8Array, start: number, end: number): void {
    if (this.length === 0) this.#bytes = spares.pop() ?? new Uint8Array(ARRAY_BYTES);
    const length = this.length + end - start;
    if (length > this.#bytes.length) {
      const grown = new Uint8Array(Math.max(length, 2 * this.#bytes.length));
      grown.set(this.#bytes);
      this.#bytes = grown;
    }
    this.#bytes.set(bytes.subarray(start, end), this.length);
    this.length = length;
  }

  /** Empties the buffer. The result is valid until any buffer of this thread gets content. */
  take(): Uint8Array {
    const content = this.#bytes.subarray(0, this.length);
    if (this.#bytes.length === ARRAY_BYTES && spares.length < SPARES_MAX) spares.push(this.#bytes);
    this.#bytes = NO_BYTES;
    this.length = 0;
    return content;
  }
}
