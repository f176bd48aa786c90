// A hash table from stream id to stream state, with open addressing and linear probing. Ids only
// grow, so the runtime's Map would use a new slot for each and rehash repeatedly. Here a new stream
// reuses the bucket of a finished one. Half of the buckets are free, so searches are short. A peer
// that picks colliding ids makes a search at most as long as its number of open streams, which is
// limited.

const INITIAL_BUCKETS = 4;

export class StreamTable<T> {
  /** 0 marks a free bucket. */
  #ids = new Int32Array(INITIAL_BUCKETS);
  #values: (T | undefined)[] = new Array(INITIAL_BUCKETS);
  #mask = INITIAL_BUCKETS - 1;
  #size = 0;

  get size(): number {
    return this.#size;
  }

  get(id: number): T | undefined {
    return this.#values[this.#bucketOf(id)];
  }

  has(id: number): boolean {
    return this.#ids[this.#bucketOf(id)] === id;
  }

  /** `id` must be above 0. */
  set(id: number, value: T): void {
    if (2 * (this.#size + 1) > this.#ids.length) this.#grow();
    const bucket = this.#bucketOf(id);
    if (this.#ids[bucket] === 0) this.#size++;
    this.#ids[bucket] = id;
    this.#values[bucket] = value;
  }

  delete(id: number): void {
    let free = this.#bucketOf(id);
    if (this.#ids[free] !== id) return;
    this.#size--;
    // Backward shift deletion: move later entries up, unless that would put one before its home
    // bucket.
    for (let at = this.#next(free); this.#ids[at] !== 0; at = this.#next(at)) {
      const moved = this.#ids[at] as number;
      if (((at - this.#firstOf(moved)) & this.#mask) < ((at - free) & this.#mask)) continue;
      this.#ids[free] = moved;
      this.#values[free] = this.#values[at];
      free = at;
    }
    this.#ids[free] = 0;
    this.#values[free] = undefined;
  }

  clear(): void {
    this.#ids.fill(0);
    this.#values.fill(undefined);
    this.#size = 0;
  }

  /** Returns a copy of the ids, in the order in which the streams opened. */
  ids(): number[] {
    return [...this.#ids].filter((id) => id !== 0).sort((a, b) => a - b);
  }

  /** Returns the values in the order of ids(). */
  values(): T[] {
    return this.ids().flatMap((id) => this.get(id) ?? []);
  }

  /**
   * One side's ids are all odd or all even, so a free bucket separates consecutive ids and ends
   * each search.
   */
  #firstOf(id: number): number {
    return id & this.#mask;
  }

  #next(bucket: number): number {
    return (bucket + 1) & this.#mask;
  }

  /** Returns the bucket that holds the id, or the free one where it would go. */
  #bucketOf(id: number): number {
    const ids = this.#ids;
    let bucket = this.#firstOf(id);
    while (ids[bucket] !== id && ids[bucket] !== 0) bucket = (bucket + 1) & this.#mask;
    return bucket;
  }

  #grow(): void {
    const [ids, values] = [this.#ids, this.#values];
    const buckets = 2 * ids.length;
    this.#ids = new Int32Array(buckets);
    this.#values = new Array(buckets);
    this.#mask = buckets - 1;
    for (let i = 0; i < ids.length; i++) {
      if (ids[i] === 0) continue;
      const bucket = this.#bucketOf(ids[i] as number);
      this.#ids[bucket] = ids[i] as number;
      this.#values[bucket] = values[i];
    }
  }
}
