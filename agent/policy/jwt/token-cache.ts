// Caches verification results, keyed by all bytes of the token. Lookups allocate nothing, because
// most requests with a token hit the cache. Invalid tokens use a separate instance, so a flood of
// them cannot evict valid ones.

export interface CacheKey {
  /** The whole token. The cache keeps this array. */
  readonly bytes: Uint8Array;
  /**
   * Identifies the list of rules, because the same token may have another result under other rules.
   */
  readonly owner: number;
}

interface Entry<T> {
  readonly value: T;
  readonly owner: number;
  readonly bytes: Uint8Array;
  readonly view: DataView;
  /** Estimated memory use in bytes. */
  readonly size: number;
  /** The CLOCK reference bit: read since the last eviction pass. */
  isUsed: boolean;
}

/** Estimated size of an entry besides the token: its claims. */
const ENTRY_BYTES = 2_048;

export class TokenCache<T extends CacheKey> {
  readonly #bytesMax: number;
  /** Keyed by hash, in eviction order. On a collision, the newer entry wins. */
  readonly #entries = new Map<number, Entry<T>>();
  #bytes = 0;
  /** Caches a view of the last input array, which is nearly always the same. */
  #array: Uint8Array = new Uint8Array(0);
  #view: DataView = new DataView(this.#array.buffer);

  constructor(bytesMax: number) {
    this.#bytesMax = bytesMax;
  }

  get size(): number {
    return this.#entries.size;
  }

  find(bytes: Uint8Array, start: number, end: number, owner: number): T | undefined {
    const entry = this.#entries.get(hashOf(bytes, start, end, owner));
    if (entry === undefined || entry.owner !== owner) return undefined;
    if (!this.#isSame(entry, bytes, start, end)) return undefined;
    entry.isUsed = true;
    return entry.value;
  }

  /** `valueBytes`: memory that the value holds besides the token's claims. */
  add(value: T, valueBytes = 0): void {
    const { bytes: own, owner } = value;
    const hash = hashOf(own, 0, own.length, owner);
    this.#remove(hash);
    const view = new DataView(own.buffer, own.byteOffset, own.length);
    const size = own.length + valueBytes + ENTRY_BYTES;
    this.#entries.set(hash, { value, owner, bytes: own, view, size, isUsed: false });
    this.#bytes += size;
    this.#shrink();
  }

  /** Evicts with the CLOCK algorithm: an entry that was read gets a second chance. */
  #shrink(): void {
    for (const [hash, entry] of this.#entries) {
      if (this.#bytes <= this.#bytesMax) return;
      this.#remove(hash);
      if (!entry.isUsed) continue;
      entry.isUsed = false;
      this.#entries.set(hash, entry);
      this.#bytes += entry.size;
    }
  }

  #remove(hash: number): void {
    const entry = this.#entries.get(hash);
    if (entry === undefined) return;
    this.#entries.delete(hash);
    this.#bytes -= entry.size;
  }

  /** Constant-time comparison of all bytes, 16 at a time. */
  #isSame({ view, bytes: own }: Entry<T>, bytes: Uint8Array, start: number, end: number): boolean {
    const length = end - start;
    if (own.length !== length) return false;
    if (this.#array !== bytes) {
      this.#array = bytes;
      this.#view = new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
    }
    const other = this.#view;
    let differs = 0;
    let at = 0;
    for (; at + 16 <= length; at += 16)
      differs |=
        (view.getInt32(at, true) ^ other.getInt32(start + at, true)) |
        (view.getInt32(at + 4, true) ^ other.getInt32(start + at + 4, true)) |
        (view.getInt32(at + 8, true) ^ other.getInt32(start + at + 8, true)) |
        (view.getInt32(at + 12, true) ^ other.getInt32(start + at + 12, true));
    for (; at < length; at++) differs |= (own[at] as number) ^ (bytes[start + at] as number);
    return differs === 0;
  }
}

/** Hashes only the last bytes, which belong to the signature and are effectively random. */
function hashOf(bytes: Uint8Array, start: number, end: number, owner: number): number {
  let hash = Math.imul(owner + 1, 0x9e3779b1) ^ (end - start);
  for (let at = Math.max(start, end - 12); at < end; at++)
    hash = Math.imul(hash ^ (bytes[at] as number), 0x01000193);
  return hash;
}
