// Rate limiter with one token bucket per name. Every request that a joined host can repeat without
// limit has one, so that one host cannot slow down the others.
import type { Clock } from "./clock.ts";

export interface Budget {
  /** Bucket size in tokens. */
  readonly burst: number;
  /** Time to refill one token. */
  readonly refillMs: number;
}

/** Maximum number of buckets. Full buckets are evicted first. */
const NAMES_MAX = 20_000;

export class KeyedRateLimiter {
  readonly #budget: Budget;
  readonly #clock: Pick<Clock, "nowMs">;
  /** The time at which each bucket is full again. */
  readonly #fullAtMs = new Map<string, number>();

  constructor(budget: Budget, clock: Pick<Clock, "nowMs">) {
    this.#budget = budget;
    this.#clock = clock;
  }

  /**
   * Takes `cost` tokens and returns 0, or takes nothing and returns the milliseconds to wait. A
   * cost above `burst` is taken from a full bucket, so it is delayed rather than impossible.
   */
  take(name: string, cost = 1): number {
    const { burst, refillMs } = this.#budget;
    const nowMs = this.#clock.nowMs();
    const fullAtMs = Math.max(nowMs, this.#fullAtMs.get(name) ?? nowMs);
    const waitMs = fullAtMs - nowMs - Math.max(0, burst - cost) * refillMs;
    if (waitMs > 0) return waitMs;
    this.#store(name, fullAtMs + cost * refillMs, nowMs);
    return 0;
  }

  /**
   * Takes `cost` tokens even if the bucket has too few. At worst the name then waits for `cost` + 1
   * refills.
   */
  charge(name: string, cost: number): void {
    const { burst, refillMs } = this.#budget;
    const nowMs = this.#clock.nowMs();
    const fullAtMs = Math.max(nowMs, this.#fullAtMs.get(name) ?? nowMs) + cost * refillMs;
    this.#store(name, Math.min(fullAtMs, nowMs + (burst + cost) * refillMs), nowMs);
  }

  refund(name: string, cost = 1): void {
    const fullAtMs = this.#fullAtMs.get(name);
    if (fullAtMs !== undefined) this.#fullAtMs.set(name, fullAtMs - cost * this.#budget.refillMs);
  }

  isFull(name: string): boolean {
    return (this.#fullAtMs.get(name) ?? 0) <= this.#clock.nowMs();
  }

  #store(name: string, fullAtMs: number, nowMs: number): void {
    // Delete first, so that the map stays in least-recently-used order.
    this.#fullAtMs.delete(name);
    if (this.#fullAtMs.size >= NAMES_MAX) this.#evict(nowMs);
    this.#fullAtMs.set(name, fullAtMs);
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
