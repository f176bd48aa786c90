// Room that callers share without a fixed part for each, such as places for requests that wait. A caller may have as much as is still free: alone it
// gets half of the room, and a caller that comes anew finds some. Switches share their buffers in this way (Choudhury and Hahne, "Dynamic queue length
// thresholds for shared-memory packet switches", 1998).

export class DynamicQuota {
  readonly #max: number;
  readonly #used = new Map<string, number>();
  /** By all callers. */
  used = 0;

  constructor(max: number) {
    this.#max = max;
  }

  /** Callers that have some of it. */
  get callers(): number {
    return this.#used.size;
  }

  hasCapacityFor(caller: string): boolean {
    const free = this.#max - this.used;
    return free > 0 && (this.#used.get(caller) ?? 0) <= free;
  }

  /** `amount`: negative where it is given back. */
  take(caller: string, amount: number): void {
    const used = (this.#used.get(caller) ?? 0) + amount;
    if (used === 0) this.#used.delete(caller);
    else this.#used.set(caller, used);
    this.used += amount;
  }
}
