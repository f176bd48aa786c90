// The dynamic table insertions of a header block, saved so that they can be replayed without
// decoding it (agent/protocol/http2/decoded-head-cache.ts).
import { NO_BYTES } from "#agent/base/bytes.ts";
import { copy } from "./copy.ts";
import { OFFSETS, type PackedFields } from "./packed-fields.ts";

/** Maximum insertions per block. */
export const ENTERED_MAX = 8;
const BYTES_MAX = 384;

export class SavedInsertions implements PackedFields {
  /** Not allocated for a block without insertions, which is the common case. */
  bytes: Uint8Array = NO_BYTES;
  at: Int32Array = NO_OFFSETS;
  count = 0;
  #end = 0;

  clear(): void {
    this.count = 0;
    this.#end = 0;
  }

  /** Returns false if the entry does not fit. */
  add(bytes: Uint8Array, start: number, nameEnd: number, valueEnd: number): boolean {
    const from = this.#end;
    const end = from + valueEnd - start;
    if (this.count === ENTERED_MAX || end > BYTES_MAX) return false;
    if (this.bytes.length === 0) {
      this.bytes = new Uint8Array(BYTES_MAX);
      this.at = new Int32Array(ENTERED_MAX * OFFSETS);
    }
    copy(bytes, start, valueEnd, this.bytes, from);
    const slot = this.count++ * OFFSETS;
    this.at[slot] = from;
    this.at[slot + 1] = from + nameEnd - start;
    this.at[slot + 2] = end;
    this.#end = end;
    return true;
  }
}

const NO_OFFSETS = new Int32Array(0);
