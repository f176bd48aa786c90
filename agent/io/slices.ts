// Lets a long computation yield to the event loop, so that a large change delays no session. It counts
// items and not time, so a small mesh never pauses, and a simulation stays reproducible.

/** Items between two pauses, if each needs about as long as its serialization. */
const ITEMS_PER_SLICE = 500;

export const nextIteration = (): Promise<void> => new Promise((resolve) => setImmediate(resolve));

/** Pauses between two passes over this many items. */
export const pauseAfter = (count: number): Promise<void> | undefined =>
  count < ITEMS_PER_SLICE ? undefined : nextIteration();

/** A computation that yields after each item, or with the number of items that a step has passed over. */
export type Steps<T> = Generator<number | void, T>;

export function runAtOnce<T>(steps: Steps<T>): T {
  for (;;) {
    const step = steps.next();
    if (step.done) return step.value;
  }
}

/** Runs synchronously until its first pause. */
export async function runInSlices<T>(steps: Steps<T>): Promise<T> {
  for (let items = 0; ; ) {
    const step = steps.next();
    if (step.done) return step.value;
    items += step.value ?? 1;
    if (items < ITEMS_PER_SLICE) continue;
    items = 0;
    await nextIteration();
  }
}

/** Slices that concurrent tasks share, because many short steps in one iteration add up to a long one. */
export class SharedSlices {
  #items = 0;
  #next: Promise<void> | undefined;

  get isFull(): boolean {
    return this.#items >= ITEMS_PER_SLICE;
  }

  /** Runs `step` at once, unless the slice is full. A step of less than one item does not count. */
  async run<T>(step: () => T, weightOf: (result: T) => number): Promise<T> {
    while (this.isFull) await this.#next;
    const result = step();
    this.#items += Math.floor(weightOf(result));
    if (this.isFull)
      this.#next = nextIteration().then(() => {
        this.#items = 0;
      });
    return result;
  }
}

/** `weightOf` returns the number of usual items that one counts for. */
export function* mapSteps<T, U>(
  items: Iterable<T>,
  convert: (item: T) => U,
  weightOf?: (item: T) => number,
): Steps<U[]> {
  const results: U[] = [];
  for (const item of items) {
    results.push(convert(item));
    yield weightOf?.(item);
  }
  return results;
}

export const mapInSlices = <T, U>(...args: Parameters<typeof mapSteps<T, U>>): Promise<U[]> =>
  runInSlices(mapSteps(...args));

/** Consecutive parts of a list, each small enough for one step. */
export const batchesOf = <T>(items: readonly T[]): T[][] =>
  Array.from({ length: Math.ceil(items.length / ITEMS_PER_SLICE) }, (_, at) =>
    items.slice(at * ITEMS_PER_SLICE, (at + 1) * ITEMS_PER_SLICE),
  );
