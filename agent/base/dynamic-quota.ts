// Shares a capacity, such as a request queue, among clients without fixed quotas. Each client may
// use as much as is still free. A single client therefore gets half, and a new client always finds
// some. Network switches share buffers this way (Choudhury and Hahne, "Dynamic queue length
// thresholds for shared-memory packet switches", 1998).
//
// Clients may belong to groups. A group leaves an eighth of its own use free for the others, so
// that it cannot fill the capacity with many clients.
import { assert } from "./assert.ts";

const GROUP_RESERVE = 1 / 8;

export class DynamicQuota {
  readonly #max: number;
  readonly #used = new Map<string, number>();
  readonly #usedByGroup = new Map<string, number>();
  /** Total over all clients. */
  used = 0;

  constructor(max: number) {
    this.#max = max;
  }

  /** Number of clients that use any capacity. */
  get callers(): number {
    return this.#used.size;
  }

  hasCapacityFor(caller: string, group?: string): boolean {
    const ofGroup = group === undefined ? 0 : (this.#usedByGroup.get(group) ?? 0);
    const free = this.#max - this.used - Math.floor(ofGroup * GROUP_RESERVE);
    return free > 0 && (this.#used.get(caller) ?? 0) <= free;
  }

  /** A negative `amount` releases capacity. */
  take(caller: string, amount: number, group?: string): void {
    add(this.#used, caller, amount);
    if (group !== undefined) add(this.#usedByGroup, group, amount);
    this.used += amount;
  }
}

function add(sums: Map<string, number>, key: string, amount: number): void {
  const sum = (sums.get(key) ?? 0) + amount;
  assert(sum >= 0, "a client releases only the capacity that it has taken");
  if (sum === 0) sums.delete(key);
  else sums.set(key, sum);
}
