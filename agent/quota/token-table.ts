// A host's prepaid tokens, in memory that all its threads share. The main thread assigns entries
// and adds tokens. Data threads take tokens without a lock or a message.
import { assert } from "#agent/base/assert.ts";
import { type EntryRef, TOKENS_MAX, type Verdict } from "./messages.ts";

export const ENTRIES_MAX = 32_768;

/**
 * The tokens, below the generation's low bits. One compare-and-swap checks both, so a thread never
 * takes a token of the entry's next key.
 */
const TOKENS = 0;
const GENERATION = 1;
/** Tokens that requests have asked for since the main thread last read this cell. */
const DEMAND = 2;
const DENIED = 3;
/** -1 while the main thread needs no notification. */
const LOW_WATER = 4;
/** Applies without tokens. 0: ask the main thread. -1: unavailable. Else seconds until a retry. */
const WHEN_EMPTY = 5;
const REMAINING = 6;
/** Requests that found no server. */
const UNSERVED = 7;
const ENTRY_CELLS = 8;
const TOKEN_BITS = 23;

const COUNTERS = { demand: DEMAND, denied: DENIED, unserved: UNSERVED } as const;
type CounterName = keyof typeof COUNTERS;

export const tokenMemory = (entries = ENTRIES_MAX): SharedArrayBuffer =>
  new SharedArrayBuffer(entries * ENTRY_CELLS * Int32Array.BYTES_PER_ELEMENT);

export class TokenTable {
  readonly memory: SharedArrayBuffer;
  readonly #cells: Int32Array;

  constructor(memory: SharedArrayBuffer) {
    this.memory = memory;
    this.#cells = new Int32Array(memory);
  }

  get entries(): number {
    return this.#cells.length / ENTRY_CELLS;
  }

  isCurrent({ index, generation }: EntryRef): boolean {
    return this.#read(index, GENERATION) === generation;
  }

  /** Takes up to `count` tokens, and returns their number. */
  take({ index, generation }: EntryRef, count: number): number {
    const at = index * ENTRY_CELLS + TOKENS;
    for (;;) {
      const cell = Atomics.load(this.#cells, at);
      const taken = Math.min(count, cell & TOKENS_MAX);
      if (taken === 0 || (cell & ~TOKENS_MAX) !== generation << TOKEN_BITS) return 0;
      if (Atomics.compareExchange(this.#cells, at, cell, cell - taken) === cell) return taken;
    }
  }

  /** Decides one request. Undefined: only a server can decide it. */
  decide(entry: EntryRef): Verdict | undefined {
    if (this.take(entry, 1) === 1) return "granted";
    const whenEmpty = this.#read(entry.index, WHEN_EMPTY);
    if (whenEmpty === 0) return undefined;
    this.count(entry, whenEmpty > 0 ? "denied" : "unserved", 1);
    return whenEmpty > 0 ? "denied" : "unavailable";
  }

  /** True for exactly one thread after the tokens have fallen to the low-water mark. */
  claimRefill(entry: EntryRef): boolean {
    if (this.tokens(entry) > this.#read(entry.index, LOW_WATER)) return false;
    return Atomics.exchange(this.#cells, entry.index * ENTRY_CELLS + LOW_WATER, -1) >= 0;
  }

  count({ index }: EntryRef, counter: CounterName, amount: number): void {
    Atomics.add(this.#cells, index * ENTRY_CELLS + COUNTERS[counter], amount);
  }

  tokens({ index }: EntryRef): number {
    return this.#read(index, TOKENS) & TOKENS_MAX;
  }

  /** This host's tokens, and those that the server had at its last response. */
  remaining(entry: EntryRef): number {
    return this.tokens(entry) + this.#read(entry.index, REMAINING);
  }

  retrySeconds({ index }: EntryRef): number {
    return Math.max(1, this.#read(index, WHEN_EMPTY));
  }

  // ---- main thread only

  /** Clears an entry, and invalidates all references to it. */
  reset(index: number): EntryRef {
    const generation = (this.#read(index, GENERATION) + 1) | 0;
    this.#write(index, GENERATION, generation);
    this.#write(index, TOKENS, generation << TOKEN_BITS);
    for (let cell = DEMAND; cell < ENTRY_CELLS; cell++) this.#write(index, cell, 0);
    return { index, generation };
  }

  add(entry: EntryRef, tokens: number): void {
    assert(this.isCurrent(entry), "tokens go only to the key that owns the entry");
    const added = Math.min(tokens, TOKENS_MAX - this.tokens(entry));
    Atomics.add(this.#cells, entry.index * ENTRY_CELLS + TOKENS, added);
  }

  /** Returns a counter and resets it. */
  drain({ index }: EntryRef, counter: CounterName): number {
    return Atomics.exchange(this.#cells, index * ENTRY_CELLS + COUNTERS[counter], 0) >>> 0;
  }

  setLowWater({ index }: EntryRef, tokens: number): void {
    this.#write(index, LOW_WATER, tokens);
  }

  setRemaining({ index }: EntryRef, tokens: number): void {
    this.#write(index, REMAINING, tokens);
  }

  /** A number denies requests, and is the time in milliseconds after which they may retry. */
  setWhenEmpty({ index }: EntryRef, action: "request" | "unavailable" | number): void {
    const seconds = typeof action === "number" ? Math.min(2 ** 30, Math.ceil(action / 1_000)) : 0;
    this.#write(index, WHEN_EMPTY, action === "unavailable" ? -1 : seconds);
  }

  isUnavailable({ index }: EntryRef): boolean {
    return this.#read(index, WHEN_EMPTY) < 0;
  }

  stopDenying({ index }: EntryRef): void {
    if (this.#read(index, WHEN_EMPTY) > 0) this.#write(index, WHEN_EMPTY, 0);
  }

  #read(index: number, cell: number): number {
    return Atomics.load(this.#cells, index * ENTRY_CELLS + cell);
  }

  #write(index: number, cell: number, value: number): void {
    Atomics.store(this.#cells, index * ENTRY_CELLS + cell, value);
  }
}
