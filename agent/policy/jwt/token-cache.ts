// Caches the digests of verified tokens, in a hash table with linear probing outside the JavaScript
// heap (docs/design/policies.md). Invalid tokens never enter, so a flood of them cannot evict valid
// ones.

/** An entry has 32 bytes. Its key is the first 128 bits of the token's SHA-256, and the owner. */
const DIGEST_WORDS = 4;
const OWNER = 4;
const RULE_INDEX = 5;
const GENERATION = 6;
/** Unix seconds, rounded down. 0: the entry was never used. */
const UNTIL = 7;
const ENTRY_WORDS = 8;

const ENTRIES_MIN = 1_024;
/** 4 MiB. */
const ENTRIES_MAX = 131_072;
/** If this many consecutive entries are in use, the table doubles or evicts one of them. */
const PROBES_MAX = 32;

export interface CachedToken {
  /** The rule that the token satisfied, in its owner's list. */
  readonly ruleIndex: number;
  /** See IssuerKeys. */
  readonly generation: number;
  /** Unix milliseconds. The cache rounds it down to seconds. */
  readonly untilMs: number;
}

export class TokenCache {
  readonly #entriesMax: number;
  #table = new Uint32Array(ENTRIES_MIN * ENTRY_WORDS);
  /** The entry that is being searched or stored. */
  readonly #entry = new Uint32Array(ENTRY_WORDS);
  #evictions = 0;

  /** `entriesMax` is a power of two, and at least 1,024. */
  constructor(entriesMax = ENTRIES_MAX) {
    this.#entriesMax = entriesMax;
  }

  get sizeBytes(): number {
    return this.#table.byteLength;
  }

  /** `digest` has one character per byte. The result may have expired. */
  find(digest: string, owner: number): CachedToken | undefined {
    this.#setKey(digest, owner);
    const table = this.#table;
    for (let probe = 0; probe < PROBES_MAX; probe++) {
      const at = this.#offsetOf(probe);
      if (table[at + UNTIL] === 0) break;
      if (this.#hasKeyAt(at))
        return {
          ruleIndex: table[at + RULE_INDEX] as number,
          generation: table[at + GENERATION] as number,
          untilMs: (table[at + UNTIL] as number) * 1_000,
        };
    }
    return undefined;
  }

  /** Entries that have expired at `wallMs` are reused. */
  add(digest: string, owner: number, token: CachedToken, wallMs: number): void {
    const nowSeconds = Math.max(0, wallMs / 1_000);
    this.#setKey(digest, owner);
    this.#entry[RULE_INDEX] = token.ruleIndex;
    this.#entry[GENERATION] = token.generation;
    this.#entry[UNTIL] = Math.min(token.untilMs / 1_000, 0xffff_ffff);
    if (this.#store(nowSeconds)) return;
    if (this.#table.length < this.#entriesMax * ENTRY_WORDS) {
      this.#grow(nowSeconds);
      this.add(digest, owner, token, wallMs);
      return;
    }
    // Random eviction, because LRU never hits if more users than entries take turns.
    this.#table.set(this.#entry, this.#offsetOf(this.#evictions++ % PROBES_MAX));
  }

  /** Removes all entries, and frees their memory without waiting for a garbage collection. */
  clear(): void {
    this.#table.buffer.transfer(0);
    this.#table = new Uint32Array(ENTRIES_MIN * ENTRY_WORDS);
  }

  /** An older entry with the same key may remain, but find() reaches the new one first. */
  #store(nowSeconds: number): boolean {
    for (let probe = 0; probe < PROBES_MAX; probe++) {
      const at = this.#offsetOf(probe);
      if ((this.#table[at + UNTIL] as number) > nowSeconds && !this.#hasKeyAt(at)) continue;
      this.#table.set(this.#entry, at);
      return true;
    }
    return false;
  }

  #grow(nowSeconds: number): void {
    const old = this.#table;
    this.#table = new Uint32Array(2 * old.length);
    for (let at = 0; at < old.length; at += ENTRY_WORDS) {
      if ((old[at + UNTIL] as number) <= nowSeconds) continue;
      for (let word = 0; word < ENTRY_WORDS; word++) this.#entry[word] = old[at + word] as number;
      this.#store(nowSeconds);
    }
    old.buffer.transfer(0);
  }

  #setKey(digest: string, owner: number): void {
    for (let word = 0; word < DIGEST_WORDS; word++)
      this.#entry[word] =
        digest.charCodeAt(4 * word) |
        (digest.charCodeAt(4 * word + 1) << 8) |
        (digest.charCodeAt(4 * word + 2) << 16) |
        (digest.charCodeAt(4 * word + 3) << 24);
    this.#entry[OWNER] = owner;
  }

  #offsetOf(probe: number): number {
    const hash = (this.#entry[0] as number) ^ Math.imul(this.#entry[OWNER] as number, 0x9e3779b1);
    return Math.imul(hash + probe, ENTRY_WORDS) & (this.#table.length - 1);
  }

  /** Takes constant time, so that a client cannot guess a digest word by word. */
  #hasKeyAt(at: number): boolean {
    let difference = 0;
    for (let word = 0; word <= OWNER; word++)
      difference |= (this.#table[at + word] as number) ^ (this.#entry[word] as number);
    return difference === 0;
  }
}
