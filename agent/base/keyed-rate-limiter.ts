// What one asker may cause in a row, and how fast it gets that back: a token bucket for each name. Everything that a joined host can
// ask for without end has one, so that what one host asks costs the others nothing.
import type { Clock } from "./clock.ts";

export interface Budget {
  /** As much as this at once. */
  readonly burst: number;
  /** Then one more each time this has passed. */
  readonly refillMs: number;
}

/** Names kept; a name whose budget is whole again is forgotten first. */
const NAMES_MAX = 20_000;

export class KeyedRateLimiter {
  readonly #budget: Budget;
  readonly #clock: Pick<Clock, "nowMs">;
  /** When each name's budget is whole again. */
  readonly #fullAtMs = new Map<string, number>();

  constructor(budget: Budget, clock: Pick<Clock, "nowMs">) {
    this.#budget = budget;
    this.#clock = clock;
  }

  /** 0: taken. Otherwise nothing is taken, and this many milliseconds pass until there is enough. A cost above `burst` is taken from
   *  a whole budget, so that it is late and not impossible. */
  take(name: string, cost = 1): number {
    const { burst, refillMs } = this.#budget;
    const nowMs = this.#clock.nowMs();
    const fullAtMs = Math.max(nowMs, this.#fullAtMs.get(name) ?? nowMs);
    const waitMs = fullAtMs - nowMs - Math.max(0, burst - cost) * refillMs;
    if (waitMs > 0) return waitMs;
    if (this.#fullAtMs.size >= NAMES_MAX) this.#evict(nowMs);
    // Deleted first: the map's order is the order of use.
    this.#fullAtMs.delete(name);
    this.#fullAtMs.set(name, fullAtMs + cost * refillMs);
    return 0;
  }

  /** Takes it whether there is enough or not; at worst the name then waits for `cost` and one more. */
  charge(name: string, cost: number): void {
    const { burst, refillMs } = this.#budget;
    const nowMs = this.#clock.nowMs();
    const fullAtMs = Math.max(nowMs, this.#fullAtMs.get(name) ?? nowMs) + cost * refillMs;
    this.#fullAtMs.set(name, Math.min(fullAtMs, nowMs + (burst + cost) * refillMs));
  }

  refund(name: string, cost = 1): void {
    const fullAtMs = this.#fullAtMs.get(name);
    if (fullAtMs !== undefined) this.#fullAtMs.set(name, fullAtMs - cost * this.#budget.refillMs);
  }

  isFull(name: string): boolean {
    return (this.#fullAtMs.get(name) ?? 0) <= this.#clock.nowMs();
  }

  #evict(nowMs: number): void {
    for (const [name, fullAtMs] of this.#fullAtMs)
      if (fullAtMs <= nowMs) this.#fullAtMs.delete(name);
    for (const name of this.#fullAtMs.keys()) {
      if (this.#fullAtMs.size < NAMES_MAX) return;
      this.#fullAtMs.delete(name);
    }
  }
}
