// What several callers hold of something bounded, on one thread. When it is full the caller that holds most gives way, so that one alone
// cannot keep the others out.

/** A caller with less than its equal part gets in up to this much beyond the bound when nothing may go. */
const RESERVE = 1 / 8;

export class Crowd<T> {
  readonly #max: number;
  readonly #held = new Map<string, Set<T>>();
  #size = 0;

  constructor(max: number) {
    this.#max = max;
  }

  get size(): number {
    return this.#size;
  }

  *all(): Iterable<T> {
    for (const held of [...this.#held.values()]) yield* [...held];
  }

  of(caller: string): Iterable<T> {
    return this.#held.get(caller) ?? [];
  }

  add(caller: string, one: T): void {
    const held = this.#held.get(caller) ?? new Set();
    this.#held.set(caller, held);
    this.#size += held.has(one) ? 0 : 1;
    held.add(one);
  }

  delete(caller: string, one: T): void {
    const held = this.#held.get(caller);
    if (held?.delete(one) !== true) return;
    this.#size--;
    if (held.size === 0) this.#held.delete(caller);
  }

  /** For one more of `caller`: "room"; or whom to end first, which is the oldest of the largest caller that `mayGo`; or "none": refuse it. */
  makeRoom(caller: string, mayGo: (one: T) => boolean): { readonly ends: T } | "room" | "none" {
    if (this.#size < this.#max) return "room";
    let largest = this.#held.get(caller) ?? new Set<T>();
    const own = largest.size;
    for (const held of this.#held.values()) if (held.size > largest.size) largest = held;
    for (const one of largest) if (mayGo(one)) return { ends: one };
    const part = this.#max / (this.#held.size + 1);
    return own < part && this.#size < this.#max * (1 + RESERVE) ? "room" : "none";
  }
}
