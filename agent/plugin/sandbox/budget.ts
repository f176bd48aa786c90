// The CPU and memory budgets of plug-ins, workloads and namespaces. CPU budgets are token buckets that
// can go into debt, because a callback's cost is known only afterwards.
import type { Clock } from "#agent/base/clock.ts";
import type { BudgetLimits } from "#agent/plugin/limits.ts";

export class Budget {
  readonly limits: BudgetLimits;
  memoryBytes = 0;
  readonly #clock: Clock;
  #balanceMs: number;
  #updatedMs: number;

  constructor(limits: BudgetLimits, clock: Clock) {
    this.limits = limits;
    this.#clock = clock;
    this.#balanceMs = limits.cpuBurstMs;
    this.#updatedMs = clock.nowMs();
  }

  balanceMs(): number {
    const nowMs = this.#clock.nowMs();
    const earnedMs = (nowMs - this.#updatedMs) * this.limits.cpuShare;
    this.#updatedMs = nowMs;
    this.#balanceMs = Math.min(this.limits.cpuBurstMs, this.#balanceMs + earnedMs);
    return this.#balanceMs;
  }

  /** Returns false if the debt exceeds one burst. */
  charge(cpuMs: number): boolean {
    this.#balanceMs = this.balanceMs() - cpuMs;
    return this.#balanceMs > -this.limits.cpuBurstMs;
  }

  hasRoom(bytes: number): boolean {
    return this.memoryBytes + bytes <= this.limits.memoryBytes;
  }
}

/** The unused allowance of closed streams accumulates up to this, which covers pauses. */
const ALLOWANCE_MS_MAX = 100;
/** Covers a new plug-in's first, slow requests, even if its namespace's budget is empty. */
const INITIAL_ALLOWANCE_MS = 50;

export interface UsageObserver {
  usedCpu(ms: number): void;
  usedMemory(changeBytes: number): void;
}

/**
 * The use of one plug-in of one workload. Traffic earns an allowance of CPU time, and only the
 * excess counts against the budgets. So a cheap plug-in runs at any load, beside any neighbour.
 */
export class Account {
  cpuMs = 0;
  readonly #own: Budget;
  readonly #budgets: readonly Budget[];
  readonly #observer: UsageObserver;
  #allowanceMs = INITIAL_ALLOWANCE_MS;

  constructor(own: Budget, shared: readonly Budget[], observer: UsageObserver) {
    this.#own = own;
    this.#budgets = [own, ...shared];
    this.#observer = observer;
  }

  get memoryBytes(): number {
    return this.#own.memoryBytes;
  }

  /** Whether the plug-in may begin new work. */
  hasCpu(): boolean {
    return this.#allowanceMs > 0 || this.#budgets.every((one) => one.balanceMs() > 0);
  }

  /** `openMs` is the allowance of the open streams, whose responses may all arrive at once. */
  allow(cpuMs: number, openMs: number): void {
    this.#allowanceMs = Math.min(ALLOWANCE_MS_MAX + openMs, this.#allowanceMs + cpuMs);
  }

  /** Returns false if the debt is so large that open streams must end too. */
  charge(cpuMs: number): boolean {
    this.cpuMs += cpuMs;
    this.#observer.usedCpu(cpuMs);
    return this.debit(cpuMs);
  }

  /** Like charge(), for a cost that does not appear in the usage. */
  debit(cpuMs: number): boolean {
    this.#allowanceMs -= cpuMs;
    if (this.#allowanceMs >= 0) return true;
    const excessMs = -this.#allowanceMs;
    this.#allowanceMs = 0;
    let isWithin = true;
    for (const budget of this.#budgets) if (!budget.charge(excessMs)) isWithin = false;
    return isWithin;
  }

  /** Returns false, and reserves nothing, if a budget has no room. A negative amount frees memory. */
  reserve(bytes: number): boolean {
    for (const budget of this.#budgets) if (!budget.hasRoom(bytes)) return false;
    for (const budget of this.#budgets) budget.memoryBytes += bytes;
    this.#observer.usedMemory(bytes);
    return true;
  }
}
