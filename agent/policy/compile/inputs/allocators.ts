// Allocates numbers that stay stable across snapshots: shared slots per cluster and endpoint, and
// outbound ports per local workload. This is agent state, not part of the snapshot. compile()
// allocates from a draft, and control/ adopts the draft once its snapshot is live. Freed numbers go
// to the end of a queue, so they are reused as late as possible.
import { OUTBOUND_PORT_FIRST, OUTBOUND_PORT_LAST } from "#agent/api/schema/constants.ts";

/** Slots per block. An endpoint needs 5, and a cluster 4. */
export const SLOTS_PER_BLOCK = 5;

type Entry = readonly [key: string, number: number];

/** An allocator as plain data, for another thread. */
export interface AllocatorState {
  readonly first: number;
  readonly last: number;
  readonly entries: readonly Entry[];
  readonly free: readonly number[];
  readonly next: number;
}

/** A draft's changes to its allocator, as plain data. */
export interface AllocatorChange {
  /** All entries that the allocator holds after the change. */
  readonly entries: readonly Entry[];
  /** Numbers that had another owner before. */
  readonly reused: readonly number[];
  readonly freed: readonly number[];
  readonly next: number;
}

/** Maps each key to the first slot of its block. */
export type SlotDraft = Pick<NumberDraft, "take" | "allocated" | "change">;
/** Maps each local workload (`NAMESPACE/NAME`) to one of the outbound ports. */
export type PortDraft = Pick<NumberDraft, "take" | "keepOnly" | "change">;

/** Allocates the numbers `first`, `first + step`, ... up to `last`, by key. */
class NumberAllocator {
  readonly #first: number;
  readonly #last: number;
  readonly #step: number;
  #byKey: ReadonlyMap<string, number>;
  /** Freed numbers, oldest first. */
  #free: number[];
  /** No number from here on was ever used. */
  #next: number;

  constructor(first: number, last: number, step: number, known: Iterable<Entry>) {
    this.#first = first;
    this.#last = last;
    this.#step = step;

    const byKey = new Map<string, number>();
    const allocated = new Set<number>();
    let next = this.#first;
    for (const [key, number] of known) {
      if (!this.#isOurs(number) || allocated.has(number)) continue;
      byKey.set(key, number);
      allocated.add(number);
      next = Math.max(next, number + this.#step);
    }
    const gaps: number[] = [];
    for (let n = this.#first; n < next; n += this.#step) if (!allocated.has(n)) gaps.push(n);
    this.#byKey = byKey;
    this.#free = gaps;
    this.#next = next;
  }

  /**
   * Every key in use, with its number. Slot entries are persisted beside the snapshot, so that both
   * survive a restart together.
   */
  get entries(): readonly (readonly [string, number])[] {
    return [...this.#byKey];
  }

  get state(): AllocatorState {
    const { entries } = this;
    return { first: this.#first, last: this.#last, entries, free: this.#free, next: this.#next };
  }

  protected restore({ entries, free, next }: AllocatorState): void {
    this.#byKey = new Map(entries);
    this.#free = [...free];
    this.#next = next;
  }

  #isOurs(number: number): boolean {
    const steps = (number - this.#first) / this.#step;
    return Number.isInteger(steps) && steps >= 0 && number <= this.#last;
  }

  /** Hands these entries over to the caller. Their numbers stay in use. */
  forget(keys: readonly string[]): void {
    if (keys.length === 0) return;
    const forgotten = new Set(keys);
    this.#byKey = new Map([...this.#byKey].filter(([key]) => !forgotten.has(key)));
  }

  /**
   * `more` restores entries handed over by forget() for this draft. The draft frees those that
   * it does not take.
   */
  draft(more: readonly (readonly [string, number])[] = []): NumberDraft {
    const before = more.length === 0 ? this.#byKey : new Map([...this.#byKey, ...more]);
    return new NumberDraft(before, this.#free, {
      next: this.#next,
      last: this.#last,
      step: this.#step,
    });
  }

  adopt({ entries, reused, freed, next }: AllocatorChange): void {
    // Modified in place, because after days of churn the queue holds most numbers of the range.
    this.#free.splice(0, reused.length);
    for (const number of freed) this.#free.push(number);
    this.#byKey = new Map(entries);
    this.#next = next;
  }
}

export class SlotAllocator extends NumberAllocator {
  /**
   * Blocks lie in [first, capacity). `known` is the value of `entries` when the last good snapshot
   * was written.
   */
  constructor(
    first: number,
    capacity: number,
    known: Iterable<readonly [key: string, slot: number]> = [],
  ) {
    super(first, capacity - SLOTS_PER_BLOCK, SLOTS_PER_BLOCK, known);
  }

  static of(state: AllocatorState): SlotAllocator {
    const allocator = new SlotAllocator(state.first, state.last + SLOTS_PER_BLOCK);
    allocator.restore(state);
    return allocator;
  }

  /**
   * Commits a draft whose snapshot goes live. Returns the reused slots, which must be zeroed before
   * the swap.
   */
  override adopt(change: AllocatorChange): readonly number[] {
    super.adopt(change);
    return change.reused.flatMap((first) =>
      Array.from({ length: SLOTS_PER_BLOCK }, (_, i) => first + i),
    );
  }
}

export class PortAllocator extends NumberAllocator {
  /**
   * `known` lists ports already in use, for example from the last good snapshot, so that they
   * survive a restart.
   */
  constructor(known: Iterable<readonly [workload: string, port: number]> = []) {
    super(OUTBOUND_PORT_FIRST, OUTBOUND_PORT_LAST, 1, known);
  }

  static of(state: AllocatorState): PortAllocator {
    const allocator = new PortAllocator();
    allocator.restore(state);
    return allocator;
  }
}

/** Tentative allocations for one compile. Discarding a draft changes nothing. */
class NumberDraft {
  readonly allocated = new Map<string, number>();
  readonly reused: number[] = [];
  readonly before: ReadonlyMap<string, number>;
  readonly #free: readonly number[];
  readonly #last: number;
  readonly #step: number;
  #freeAt = 0;
  /** Numbers of keys that this draft drops. */
  #dropped: number[] = [];
  next: number;

  constructor(
    before: ReadonlyMap<string, number>,
    free: readonly number[],
    range: { next: number; last: number; step: number },
  ) {
    this.before = before;
    this.#free = free;
    this.#last = range.last;
    this.#step = range.step;
    this.next = range.next;
  }

  /** Declares all keys. When no other number is free, take() reuses those of removed keys. */
  keepOnly(keys: ReadonlySet<string>): void {
    this.#dropped = [...this.before].flatMap(([key, number]) =>
      keys.has(key) || this.reused.includes(number) ? [] : number,
    );
  }

  /** Returns the key's number, or undefined if none is free. */
  take(key: string): number | undefined {
    const known = this.allocated.get(key) ?? this.before.get(key);
    const number = known ?? this.#fresh();
    if (number !== undefined) this.allocated.set(key, number);
    return number;
  }

  /** The caller tracks the entries of `forgottenKeys` from now on. Their numbers stay in use. */
  change(forgottenKeys: readonly string[] = []): AllocatorChange {
    const forgotten = new Set(forgottenKeys);
    const { allocated, reused, next } = this;
    const reusedSet = new Set(reused);
    const freed: number[] = [];
    for (const [key, number] of this.before)
      if (!allocated.has(key) && !reusedSet.has(number)) freed.push(number);
    return { entries: [...allocated].filter(([key]) => !forgotten.has(key)), reused, freed, next };
  }

  #fresh(): number | undefined {
    if (this.next <= this.#last) {
      const number = this.next;
      this.next += this.#step;
      return number;
    }
    const number = this.#free[this.#freeAt] ?? this.#dropped.shift();
    if (number === undefined) return undefined;
    this.#freeAt++;
    this.reused.push(number);
    return number;
  }
}
