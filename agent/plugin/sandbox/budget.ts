// Counts the CPU time and the memory of one plug-in of one workload. Its memory also counts against
// the budgets of its workload and its namespace.
import { limitExceeded, type PluginLimits } from "#agent/contracts/filters/plugin-limits.ts";

/** The memory that is charged for one stored entry, in addition to its bytes. */
export const ENTRY_BYTES = 256;

const SUBJECTS = {
  memoryBytes: "the plug-in's memory",
  workloadMemoryBytes: "the memory of the workload's plug-ins",
  namespaceMemoryBytes: "the memory of the namespace's plug-ins",
} as const;

export interface Budget {
  readonly limit: keyof typeof SUBJECTS;
  usedBytes: number;
}

export interface UsageObserver {
  usedCpu(ms: number): void;
  usedMemory(changeBytes: number): void;
}

export class Account {
  cpuMs = 0;
  readonly #limits: PluginLimits;
  readonly #own: Budget = { limit: "memoryBytes", usedBytes: 0 };
  readonly #budgets: readonly Budget[];
  readonly #observer: UsageObserver;

  constructor(limits: PluginLimits, shared: readonly Budget[], observer: UsageObserver) {
    this.#limits = limits;
    this.#budgets = [this.#own, ...shared];
    this.#observer = observer;
  }

  get memoryBytes(): number {
    return this.#own.usedBytes;
  }

  charge(cpuMs: number): void {
    this.cpuMs += cpuMs;
    this.#observer.usedCpu(cpuMs);
  }

  /** Returns a message, and reserves nothing, if a budget has no room. A negative amount frees memory. */
  reserve(bytes: number): string | undefined {
    for (const { limit, usedBytes } of this.#budgets)
      if (bytes > 0 && usedBytes + bytes > this.#limits[limit])
        return limitExceeded(SUBJECTS[limit], limit, this.#limits[limit]);
    for (const budget of this.#budgets) budget.usedBytes += bytes;
    this.#observer.usedMemory(bytes);
    return undefined;
  }
}
