// Sheds compression from a workload that asks for more than a thread can do. Its new responses are
// then sent uncompressed. The scheduler, not this limit, protects its neighbours.

/** The share of the thread's time, and the CPU time that a burst may use beyond it. */
const CPU_SHARE = 0.75;
const BURST_MS = 200;
const DEBT_MS_MAX = 2_000;

export class CompressionOverload {
  /** When the CPU time that was spent so far is earned. */
  #earnedAtMs = Number.NEGATIVE_INFINITY;

  isOverloaded(nowMs: number): boolean {
    return (this.#earnedAtMs - nowMs) * CPU_SHARE >= BURST_MS;
  }

  /** Open streams continue under overload, so the debt is capped. */
  spend(cpuMs: number, nowMs: number): void {
    const earnedAtMs = Math.max(this.#earnedAtMs, nowMs) + cpuMs / CPU_SHARE;
    this.#earnedAtMs = Math.min(earnedAtMs, nowMs + DEBT_MS_MAX);
  }
}
