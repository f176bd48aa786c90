// Caches a connection's decoded heads by the bytes of their header blocks. A client that repeats a
// request sends the same few indices, and an app's response stays the same until its date changes.
// A block's meaning depends only on its bytes and the dynamic table (RFC 7541 3). So an identical
// block needs no decoding, validation or conversion while the table is unchanged. A block that
// references no table entry stays valid for ever; its insertions are replayed on a hit. Only
// well-formed heads are cached.
//
// Limits: CACHE_ENTRIES heads per connection, each within BLOCK_BYTES_MAX, TEXT_BYTES_MAX and the
// limits of hpack/known-entries.ts. For a peer that never repeats a head, caching soon becomes
// rare.
import { copy } from "./hpack/copy.ts";
import { SavedInsertions } from "./hpack/saved-insertions.ts";
import type { Framing } from "./to-http1.ts";

const CACHE_ENTRIES = 4;
const BLOCK_BYTES_MAX = 128;
const TEXT_BYTES_MAX = 512;
/** After this many consecutive misses, only one in this many heads is cached. */
const MISSES_MAX = 16;
/** Revision for a block that references no dynamic table entry. No table has this revision. */
export const ANY_TABLE = -1;

/** Revision of an entry that is being written, so that it is never found if writing fails. */
const NONE = -2;

/** A cached head, in HTTP/1.1 form. */
export class DecodedHead {
  readonly text = new Uint8Array(TEXT_BYTES_MAX);
  textLength = 0;
  framing: Framing = "none";
  contentLength = -1;
  /** True if the method of the request, or of a response's request, is HEAD. */
  isHead = false;
  readonly entries = new SavedInsertions();
  /** The header block that encodes it. */
  readonly block = new Uint8Array(BLOCK_BYTES_MAX);
  blockLength = 0;
  tableRevision = NONE;
  isLast = false;
}

export class DecodedHeadCache {
  /** Undefined until the first head, which is not cached, because many connections carry only one. */
  #entries: (DecodedHead | undefined)[] | undefined;
  #misses = 0;

  /** Finds a head with the same block, the same END_STREAM flag and a matching table revision. */
  find(
    bytes: Uint8Array,
    start: number,
    end: number,
    isLast: boolean,
    tableRevision: number,
  ): DecodedHead | undefined {
    const known = this.#entries?.[indexOf(bytes, start, end)];
    if (known === undefined) return undefined;
    if (known.tableRevision !== tableRevision && known.tableRevision !== ANY_TABLE)
      return undefined;
    if (known.blockLength !== end - start || known.isLast !== isLast) return undefined;
    for (let i = start; i < end; i++) if (bytes[i] !== known.block[i - start]) return undefined;
    this.#misses = 0;
    return known;
  }

  /**
   * Caches text[from..to) as the head of a block that was not found. Returns undefined if it is not
   * cached. The entry cannot be found until its `tableRevision` is set.
   */
  insert(
    bytes: Uint8Array,
    start: number,
    end: number,
    isLast: boolean,
    text: Uint8Array,
    from: number,
    to: number,
  ): DecodedHead | undefined {
    if (this.#entries === undefined) {
      this.#entries = [];
      return undefined;
    }
    if (++this.#misses > MISSES_MAX && this.#misses % MISSES_MAX !== 0) return undefined;
    if (end - start > BLOCK_BYTES_MAX || to - from > TEXT_BYTES_MAX) return undefined;
    const at = indexOf(bytes, start, end);
    const known = this.#entries[at] ?? new DecodedHead();
    this.#entries[at] = known;
    known.tableRevision = NONE;
    copy(bytes, start, end, known.block, 0);
    known.blockLength = end - start;
    known.isLast = isLast;
    copy(text, from, to, known.text, 0);
    known.textLength = to - from;
    return known;
  }
}

/**
 * A cheap hash. One client's blocks differ in the path, which comes early or late; one app's blocks
 * differ in a length or date.
 */
function indexOf(bytes: Uint8Array, start: number, end: number): number {
  const middle = bytes[(start + end) >> 1] ?? 0;
  return ((end - start) ^ middle ^ (middle >> 2) ^ (bytes[end - 1] ?? 0)) & (CACHE_ENTRIES - 1);
}
