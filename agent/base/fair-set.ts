// A bounded set that clients share fairly, on one thread. When it is full, the client with the most
// entries loses one, so no single client can starve the others.

/**
 * If nothing can be evicted, a client below its equal share may exceed the bound by this fraction.
 */
const RESERVE = 1 / 8;

export class FairSet<T> {
  readonly #max: number;
  readonly #byCaller = new Map<string, Set<T>>();
  #size = 0;

  constructor(max: number) {
    this.#max = max;
  }

  get size(): number {
    return this.#size;
  }

  *all(): Iterable<T> {
    for (const entries of [...this.#byCaller.values()]) yield* [...entries];
  }

  of(caller: string): Iterable<T> {
    return this.#byCaller.get(caller) ?? [];
  }

  add(caller: string, entry: T): void {
    const entries = this.#byCaller.get(caller) ?? new Set();
    this.#byCaller.set(caller, entries);
    this.#size += entries.has(entry) ? 0 : 1;
    entries.add(entry);
  }

  /** Returns false if the entry was not in the set. */
  delete(caller: string, entry: T): boolean {
    const entries = this.#byCaller.get(caller);
    if (entries?.delete(entry) !== true) return false;
    this.#size--;
    if (entries.size === 0) this.#byCaller.delete(caller);
    return true;
  }

  /**
   * Decides whether `caller` can add an entry. Returns "admitted" (add it), "none" (reject it), or the
   * entry to evict first. That is the oldest entry of the largest client that passes `canEvict`.
   */
  admit(
    caller: string,
    canEvict: (entry: T) => boolean,
  ): { readonly evict: T } | "admitted" | "none" {
    if (this.#size < this.#max) return "admitted";
    let largest = this.#byCaller.get(caller) ?? new Set<T>();
    const own = largest.size;
    for (const entries of this.#byCaller.values())
      if (entries.size > largest.size) largest = entries;
    for (const entry of largest) if (canEvict(entry)) return { evict: entry };
    const fairShare = this.#max / (this.#byCaller.size + 1);
    return own < fairShare && this.#size < this.#max * (1 + RESERVE) ? "admitted" : "none";
  }
}
