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

/** Tentative slot allocations for one compile. Discarding a draft changes nothing. */
export class SlotDraft {
  readonly #numbers: NumberDraft;
  constructor(numbers: NumberDraft) {
    this.#numbers = numbers;
  }

  /** Returns the first slot of the key's block, or undefined if no block is free. */
  take(key: string): number | undefined {
    return this.#numbers.take(key);
  }

  get allocated(): ReadonlyMap<string, number> {
    return this.#numbers.allocated;
  }

  /**
   * `forgotten` lists keys whose entries the caller tracks from now on. Their slots stay in use.
   */
  change(forgotten: readonly string[] = []): AllocatorChange {
    return this.#numbers.change(new Set(forgotten));
  }
}

export class SlotAllocator {
  readonly #allocator: NumberAllocator;

  /**
   * Blocks lie in [first, capacity). `known` is the value of `entries` when the last good snapshot
   * was written.
   */
  constructor(
    first: number,
    capacity: number,
    known: Iterable<readonly [key: string, slot: number]> = [],
  ) {
    this.#allocator = new NumberAllocator(first, capacity - SLOTS_PER_BLOCK, SLOTS_PER_BLOCK);
    this.#allocator.remember(known);
  }

  static of(state: AllocatorState): SlotAllocator {
    const allocator = new SlotAllocator(state.first, state.last + SLOTS_PER_BLOCK);
    allocator.#allocator.restore(state);
    return allocator;
  }

  get state(): AllocatorState {
    return this.#allocator.state;
  }

  /**
   * The key and first slot of every block in use. Persisted beside the snapshot, so that both
   * survive a restart together.
   */
  get entries(): readonly (readonly [key: string, slot: number])[] {
    return this.#allocator.entries;
  }

  /**
   * `forgotten` restores entries handed over by forget() for this draft. The draft frees those that
   * it does not take.
   */
  draft(forgotten: readonly (readonly [key: string, slot: number])[] = []): SlotDraft {
    return new SlotDraft(this.#allocator.draft(forgotten));
  }

  /** Hands these entries over to the caller. Their slots stay in use. */
  forget(keys: readonly string[]): void {
    this.#allocator.forget(keys);
  }

  /**
   * Commits a draft whose snapshot goes live. Returns the reused slots, which must be zeroed before
   * the swap.
   */
  adopt(change: AllocatorChange): readonly number[] {
    this.#allocator.adopt(change);
    return change.reused.flatMap((first) =>
      Array.from({ length: SLOTS_PER_BLOCK }, (_, i) => first + i),
    );
  }
}

export class PortDraft {
  readonly #numbers: NumberDraft;
  constructor(numbers: NumberDraft) {
    this.#numbers = numbers;
  }

  /**
   * Declares all workloads of this draft. When no other port is free, take() reuses the ports of
   * removed workloads.
   */
  keepOnly(workloads: readonly string[]): void {
    this.#numbers.keepOnly(new Set(workloads));
  }

  /**
   * Returns the port for a local workload (`NAMESPACE/NAME`), or undefined if all 99 ports are in
   * use.
   */
  take(workload: string): number | undefined {
    return this.#numbers.take(workload);
  }

  change(): AllocatorChange {
    return this.#numbers.change(new Set());
  }
}

export class PortAllocator {
  readonly #allocator = new NumberAllocator(OUTBOUND_PORT_FIRST, OUTBOUND_PORT_LAST, 1);

  /**
   * `known` lists ports already in use, for example from the last good snapshot, so that they
   * survive a restart.
   */
  constructor(known: Iterable<readonly [workload: string, port: number]> = []) {
    this.#allocator.remember(known);
  }

  static of(state: AllocatorState): PortAllocator {
    const allocator = new PortAllocator();
    allocator.#allocator.restore(state);
    return allocator;
  }

  get state(): AllocatorState {
    return this.#allocator.state;
  }

  draft(): PortDraft {
    return new PortDraft(this.#allocator.draft());
  }

  adopt(change: AllocatorChange): void {
    this.#allocator.adopt(change);
  }
}

/** Allocates the numbers `first`, `first + step`, ... up to `last`, by key. */
class NumberAllocator {
  readonly #first: number;
  readonly #last: number;
  readonly #step: number;
  #byKey: ReadonlyMap<string, number> = new Map();
  /** Freed numbers, oldest first. */
  #free: number[] = [];
  /** No number from here on was ever used. */
  #next: number;

  constructor(first: number, last: number, step: number) {
    this.#first = first;
    this.#last = last;
    this.#step = step;
    this.#next = first;
  }

  remember(known: Iterable<readonly [string, number]>): void {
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

  get entries(): readonly (readonly [string, number])[] {
    return [...this.#byKey];
  }

  get state(): AllocatorState {
    const { entries } = this;
    return { first: this.#first, last: this.#last, entries, free: this.#free, next: this.#next };
  }

  restore({ entries, free, next }: AllocatorState): void {
    this.#byKey = new Map(entries);
    this.#free = [...free];
    this.#next = next;
  }

  #isOurs(number: number): boolean {
    const steps = (number - this.#first) / this.#step;
    return Number.isInteger(steps) && steps >= 0 && number <= this.#last;
  }

  forget(keys: readonly string[]): void {
    if (keys.length === 0) return;
    const forgotten = new Set(keys);
    this.#byKey = new Map([...this.#byKey].filter(([key]) => !forgotten.has(key)));
  }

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

  keepOnly(keys: ReadonlySet<string>): void {
    this.#dropped = [...this.before].flatMap(([key, number]) =>
      keys.has(key) || this.reused.includes(number) ? [] : number,
    );
  }

  take(key: string): number | undefined {
    const known = this.allocated.get(key) ?? this.before.get(key);
    const number = known ?? this.#fresh();
    if (number !== undefined) this.allocated.set(key, number);
    return number;
  }

  change(forgotten: ReadonlySet<string>): AllocatorChange {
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
