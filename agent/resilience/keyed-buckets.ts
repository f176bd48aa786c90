// Token buckets by key (a client's identity, a header's value), in a fixed-size hash table shared
// by all threads of the agent. A key probes a few entries. It takes the first that is free, or
// whose bucket is full again and so holds no state.
//
//   an entry is four slots: tag | used | last refill | full again at
//   free (0) -> busy -> tagged -> (full again) busy -> ...           busy -> given up -> left -> (full again) busy -> ...
//
// If all of a key's entries are in use, it may use a partition reserved for its client and a few
// others. A client that invents keys thus fills only the shared area and its own partition. If that
// is full too, the caller of find() decides.
//
// The table is lock-free. Two threads that see a new key at once compete for the same entry. The
// slower one spins for the few writes until the other's tag appears. If the other thread is
// descheduled, the entry is given up and the next one is used. The other thread notices that at its
// last write, leaves the entry and searches again.
//
// To use a full bucket, a thread marks it used, then checks that it still owns it. To take one
// over, a thread marks it busy, then checks that it is still full. At least one of the two notices
// the conflict.
//
// Two keys with the same tag and entries would share a bucket. The chance is about 2^-40 per pair,
// and finding such a pair requires the seed.
import { SharedSlots, type Slots } from "#agent/base/slots.ts";
import { msUntilFull, type Rate, takeToken } from "./token-bucket.ts";

const ENTRY_SLOTS = 4;
/** Number of consecutive entries that a key probes. */
const PROBES = 8;
const FREE = 0;
const BUSY = -1;
/**
 * A thread may still write to such an entry. If that thread died, the entry stays in this state.
 */
const GIVEN_UP = -2;
const LEFT = -3;
/**
 * Spin limit, about 0.1 ms, on an entry that another thread is claiming. A claim takes four writes.
 */
const BUSY_READS_MAX = 20_000;
/** Time allowed between find() and take(), for a thread that may be descheduled. */
const FOUND_MS = 250;
const USED = 1;
const REFILLED = 2;
const FULL_AT = 3;

/** Size of a partition, which a client shares with few others. */
const PART_BUCKETS = 128;

interface Range {
  readonly first: number;
  readonly count: number;
}
interface Wanted {
  readonly index: number;
  readonly tag: number;
  readonly now: number;
}

/** Allocates the shared memory for this many buckets. */
export const bucketMemory = (buckets: number): SharedArrayBuffer =>
  new SharedArrayBuffer(buckets * ENTRY_SLOTS * Int32Array.BYTES_PER_ELEMENT);

export class KeyedBuckets {
  /** Number of entries in the shared area. The reserved partitions follow them. */
  readonly #open: number;
  readonly #parts: number;
  readonly #seed: readonly [number, number];
  /** For returnToken(). */
  readonly slots: Slots;
  readonly #hash = new Int32Array(2);

  /**
   * `seed` is secret. `reserved` is the number of reserved buckets, in partitions of PART_BUCKETS.
   * All three arguments must be the same on all threads.
   */
  constructor(seed: readonly [number, number], memory: SharedArrayBuffer, reserved = 0) {
    this.#seed = seed;
    this.slots = new SharedSlots(memory);
    this.#parts = Math.floor(reserved / PART_BUCKETS);
    const entries = memory.byteLength / ENTRY_SLOTS / Int32Array.BYTES_PER_ELEMENT;
    this.#open = entries - this.#parts * PART_BUCKETS;
  }

  /** The same on all threads, and not controllable without the seed. */
  hashOf(key: string): number {
    halfSipHash(key, this.#seed, this.#hash);
    return this.#hash[0] as number;
  }

  /**
   * Returns the slot of the key's bucket for takeToken(), or undefined if no entry is available.
   * `caller` must identify the client by something that it has proven or cannot choose.
   */
  find(key: string, nowMs: number, caller?: string): number | undefined {
    const [index, tag] = this.#indexAndTagOf(key);
    const wanted = { index, tag, now: Math.floor(nowMs) | 0 };
    const open = { first: 0, count: this.#open };
    if (this.#parts === 0 || caller === undefined) return this.#findIn(open, wanted, true);
    const known = this.#findIn(open, wanted, false);
    if (known !== undefined) return known;
    const part = (this.hashOf(caller) >>> 0) % this.#parts;
    const reserved = { first: this.#open + part * PART_BUCKETS, count: PART_BUCKETS };
    return (
      this.#findIn(reserved, wanted, false) ??
      this.#findIn(open, wanted, true) ??
      this.#findIn(reserved, wanted, true)
    );
  }

  #findIn(range: Range, wanted: Wanted, mayClaim: boolean): number | undefined {
    // Each lost race leaves one entry fewer, so the retries are bounded.
    for (let tries = 0; tries <= PROBES; tries++) {
      const found = this.#probe(range, wanted, mayClaim);
      if (found !== "taken meanwhile") return found;
    }
    return undefined;
  }

  #probe(
    { first, count }: Range,
    { index, tag, now }: Wanted,
    mayClaim: boolean,
  ): number | undefined | "taken meanwhile" {
    let spare = -1;
    let spareTag = FREE;
    for (let i = 0; i < PROBES; i++) {
      const at = (first + ((index + i) % count)) * ENTRY_SLOTS;
      const found = this.#readTag(at);
      if (found === tag) return this.#pin(at, tag, now) ? at + USED : "taken meanwhile";
      const isUsed = found === GIVEN_UP || (found !== FREE && !this.#isFull(at, now));
      if (spare < 0 && !isUsed) {
        spare = at;
        spareTag = found;
      }
    }
    if (spare < 0 || !mayClaim) return undefined;
    return this.#claim(spare, spareTag, tag, now) ? spare + USED : "taken meanwhile";
  }

  #readTag(at: number): number {
    let found = this.slots.read(at);
    for (let reads = 0; found === BUSY && reads < BUSY_READS_MAX; reads++)
      found = this.slots.read(at);
    if (found !== BUSY) return found;
    const last = this.slots.exchange(at, BUSY, GIVEN_UP);
    return last === BUSY ? GIVEN_UP : last;
  }

  #isFull(at: number, now: number): boolean {
    return ((this.slots.read(at + FULL_AT) - now) | 0) <= 0;
  }

  /**
   * Protects a found entry from being taken over for another key. Returns false if that has already
   * happened.
   */
  #pin(at: number, tag: number, now: number): boolean {
    if (!this.#isFull(at, now)) return true;
    this.#pinUntil(at, now + FOUND_MS);
    return this.slots.read(at) === tag;
  }

  #pinUntil(at: number, ms: number): void {
    for (;;) {
      const before = this.slots.read(at + FULL_AT);
      const isLater = ((before - ms) | 0) >= 0;
      if (isLater || this.slots.exchange(at + FULL_AT, before, ms | 0) === before) return;
    }
  }

  #claim(at: number, before: number, tag: number, now: number): boolean {
    const slots = this.slots;
    if (slots.exchange(at, before, BUSY) !== before) return false;
    if (before !== FREE && !this.#isFull(at, now)) {
      this.#settle(at, before);
      return false;
    }
    slots.write(at + USED, 0);
    slots.write(at + REFILLED, now);
    slots.write(at + FULL_AT, (now + FOUND_MS) | 0);
    return this.#settle(at, tag);
  }

  /**
   * Finishes an entry that this thread made busy. Returns false if it took too long and the entry
   * was given up.
   */
  #settle(at: number, tag: number): boolean {
    const isOurs = this.slots.exchange(at, BUSY, tag) === BUSY;
    if (!isOurs) this.slots.write(at, LEFT);
    return isOurs;
  }

  /** Like takeToken(), for a bucket returned by find(). */
  take(bucket: number, rate: Rate, nowMs: number): number {
    const waitMs = takeToken(this.slots, bucket, rate, nowMs);
    this.#pinUntil(bucket - USED, Math.floor(nowMs) + msUntilFull(this.slots, bucket, rate) + 1);
    return waitMs;
  }

  #indexAndTagOf(key: string): [index: number, tag: number] {
    halfSipHash(key, this.#seed, this.#hash);
    const [high = 0, low = 0] = this.#hash;
    const isTag = low !== FREE && low !== BUSY && low !== GIVEN_UP && low !== LEFT;
    return [high >>> 0, isTag ? low : 1];
  }
}

/**
 * HalfSipHash-2-4 with a 64-bit result (Aumasson and Bernstein 2012; as in the authors'
 * halfsiphash.c), over the text's little-endian UTF-16 units. Finding a collision requires the
 * seed.
 */
export function halfSipHash(
  key: string,
  [k0, k1]: readonly [number, number],
  out: Int32Array,
): void {
  let v0 = k0;
  let v1 = k1 ^ 0xee;
  let v2 = k0 ^ 0x6c796765;
  let v3 = k1 ^ 0x74656462;
  const round = (): void => {
    v0 = (v0 + v1) | 0;
    v1 = ((v1 << 5) | (v1 >>> 27)) ^ v0;
    v0 = (v0 << 16) | (v0 >>> 16);
    v2 = (v2 + v3) | 0;
    v3 = ((v3 << 8) | (v3 >>> 24)) ^ v2;
    v0 = (v0 + v3) | 0;
    v3 = ((v3 << 7) | (v3 >>> 25)) ^ v0;
    v2 = (v2 + v1) | 0;
    v1 = ((v1 << 13) | (v1 >>> 19)) ^ v2;
    v2 = (v2 << 16) | (v2 >>> 16);
  };
  const absorb = (word: number): void => {
    v3 ^= word;
    round();
    round();
    v0 ^= word;
  };
  const pairs = key.length >> 1;
  for (let i = 0; i < pairs; i++) {
    absorb(key.charCodeAt(2 * i) | (key.charCodeAt(2 * i + 1) << 16));
  }
  absorb((key.length << 25) | (key.length % 2 === 1 ? key.charCodeAt(key.length - 1) : 0));
  v2 ^= 0xee;
  for (let i = 0; i < 4; i++) round();
  out[0] = v1 ^ v3;
  v1 ^= 0xdd;
  for (let i = 0; i < 4; i++) round();
  out[1] = v1 ^ v3;
}
