// Shares a capacity, such as a request queue, among clients without fixed quotas. Each client may
// use as much as is still free. A single client therefore gets half, and a new client always finds
// some. Network switches share buffers this way (Choudhury and Hahne, "Dynamic queue length
// thresholds for shared-memory packet switches", 1998).

export class DynamicQuota {
  readonly #max: number;
  readonly #used = new Map<string, number>();
  /** Total over all clients. */
  used = 0;

  constructor(max: number) {
    this.#max = max;
  }

  /** Number of clients that use any capacity. */
  get callers(): number {
    return this.#used.size;
  }

  hasCapacityFor(caller: string): boolean {
    const free = this.#max - this.used;
    return free > 0 && (this.#used.get(caller) ?? 0) <= free;
  }

  /** A negative `amount` releases capacity. */
  take(caller: string, amount: number): void {
    const used = (this.#used.get(caller) ?? 0) + amount;
    if (used === 0) this.#used.delete(caller);
    else this.#used.set(caller, used);
    this.used += amount;
  }
}
