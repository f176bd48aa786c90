// What one asker may cause in a row, and how fast it gets that back: a token bucket for each name. Everything that a joined host can
// ask for without end has one, so that what one host asks costs the others nothing.
import type { Clock } from "./clock.ts";

export interface Budget {
  /** As much as this at once. */
  readonly burst: number;
  /** Then one more each time this has passed. */
  readonly regainMs: number;
}

/** Names kept; a name whose budget is whole again is forgotten first. */
const NAMES_MAX = 20_000;

export class Budgets {
  readonly #budget: Budget;
  readonly #clock: Pick<Clock, "nowMs">;
  /** When each name's budget is whole again. */
  readonly #wholeAtMs = new Map<string, number>();

  constructor(budget: Budget, clock: Pick<Clock, "nowMs">) {
    this.#budget = budget;
    this.#clock = clock;
  }

  /** 0: taken. Otherwise nothing is taken, and this many milliseconds pass until there is enough. A cost above `burst` is taken from
   *  a whole budget, so that it is late and not impossible. */
  take(name: string, cost = 1): number {
    const { burst, regainMs } = this.#budget;
    const nowMs = this.#clock.nowMs();
    const wholeAtMs = Math.max(nowMs, this.#wholeAtMs.get(name) ?? nowMs);
    const waitMs = wholeAtMs - nowMs - Math.max(0, burst - cost) * regainMs;
    if (waitMs > 0) return waitMs;
    if (this.#wholeAtMs.size >= NAMES_MAX) this.#forget(nowMs);
    // Deleted first: the map's order is the order of use.
    this.#wholeAtMs.delete(name);
    this.#wholeAtMs.set(name, wholeAtMs + cost * regainMs);
    return 0;
  }

  /** Takes it whether there is enough or not; at worst the name then waits for `cost` and one more. */
  charge(name: string, cost: number): void {
    const { burst, regainMs } = this.#budget;
    const nowMs = this.#clock.nowMs();
    const wholeAtMs = Math.max(nowMs, this.#wholeAtMs.get(name) ?? nowMs) + cost * regainMs;
    this.#wholeAtMs.set(name, Math.min(wholeAtMs, nowMs + (burst + cost) * regainMs));
  }

  giveBack(name: string, cost = 1): void {
    const wholeAtMs = this.#wholeAtMs.get(name);
    if (wholeAtMs !== undefined)
      this.#wholeAtMs.set(name, wholeAtMs - cost * this.#budget.regainMs);
  }

  isWhole(name: string): boolean {
    return (this.#wholeAtMs.get(name) ?? 0) <= this.#clock.nowMs();
  }

  #forget(nowMs: number): void {
    for (const [name, wholeAtMs] of this.#wholeAtMs)
      if (wholeAtMs <= nowMs) this.#wholeAtMs.delete(name);
    for (const name of this.#wholeAtMs.keys()) {
      if (this.#wholeAtMs.size < NAMES_MAX) return;
      this.#wholeAtMs.delete(name);
    }
  }
}
