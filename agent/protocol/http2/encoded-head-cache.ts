// Caches the HPACK encoding of a thread's last two response heads, keyed by their HTTP/1.1 text. We
// never use the dynamic table, so a block is valid on any connection. On a hit the text is compared
// byte for byte, and is neither parsed nor encoded again.
//
// Limits: CACHE_ENTRIES heads per thread, each within TEXT_BYTES_MAX and BLOCK_BYTES_MAX.
import type { BodyKind, ResponseHead } from "../http1/head.ts";
import { copy } from "./hpack/copy.ts";

const CACHE_ENTRIES = 2;
const TEXT_BYTES_MAX = 512;
const BLOCK_BYTES_MAX = 384;

export class EncodedHead {
  readonly text = new Uint8Array(TEXT_BYTES_MAX);
  textLength = 0;
  /** True if the request's method was HEAD. */
  isHead = false;
  bodyKind: BodyKind = "none";
  contentLength = -1;
  readonly block = new Uint8Array(BLOCK_BYTES_MAX);
  blockLength = 0;
}

export class EncodedHeadCache {
  readonly #entries: EncodedHead[] = [];
  #next = 0;

  /** Finds the cached head that bytes[start..end) starts with. */
  find(bytes: Uint8Array, start: number, end: number, isHead: boolean): EncodedHead | undefined {
    for (let i = 0; i < this.#entries.length; i++) {
      const cached = this.#entries[i] as EncodedHead;
      if (cached.isHead === isHead && beginWith(bytes, start, end, cached)) return cached;
    }
    return undefined;
  }

  /**
   * Caches block[from..to), the encoding of a final response head. Replaces the older of the two
   * cached entries.
   */
  insert(head: ResponseHead, isHead: boolean, block: Uint8Array, from: number, to: number): void {
    const length = head.headEnd - head.start;
    if (length > TEXT_BYTES_MAX || to - from > BLOCK_BYTES_MAX) return;
    const cached = this.#entries[this.#next] ?? new EncodedHead();
    this.#entries[this.#next] = cached;
    this.#next = (this.#next + 1) % CACHE_ENTRIES;
    copy(head.bytes, head.start, head.headEnd, cached.text, 0);
    cached.textLength = length;
    cached.isHead = isHead;
    cached.bodyKind = head.bodyKind;
    cached.contentLength = head.contentLength;
    copy(block, from, to, cached.block, 0);
    cached.blockLength = to - from;
  }
}

function beginWith(bytes: Uint8Array, start: number, end: number, cached: EncodedHead): boolean {
  const { text, textLength } = cached;
  if (end - start < textLength) return false;
  // Compare from the end, because lengths, dates and ids differ while the status line does not.
  for (let i = textLength - 1; i >= 0; i--) if (bytes[start + i] !== text[i]) return false;
  return true;
}
