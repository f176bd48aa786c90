// Bounds the CPU time and the memory that one thread spends on compression. Beyond a bound, new
// responses are sent uncompressed. A response that has begun cannot switch, so it is slowed down.
import { DynamicQuota } from "#agent/base/dynamic-quota.ts";

/** The share of the thread's time, and the CPU time that a burst may use beyond it. */
const CPU_SHARE = 0.75;
const BURST_MS = 200;
/** The share of all open streams once half of the burst is spent. The rest is for new responses. */
const STREAMS_CPU_SHARE = 0.25;
const STREAMS_MAX = 128;

export class CompressionBudget {
  /** Responses that have an open encoder, by client and namespace. */
  readonly streams = new DynamicQuota(STREAMS_MAX);
  /** When the CPU time that was spent so far is earned. */
  #earnedAtMs = Number.NEGATIVE_INFINITY;

  hasCpu(nowMs: number): boolean {
    return this.#excessMs(nowMs) < BURST_MS;
  }

  /** Returns the milliseconds that a stream must wait in return for `cpuMs`. */
  spend(cpuMs: number, nowMs: number): number {
    this.#earnedAtMs = Math.max(this.#earnedAtMs, nowMs) + cpuMs / CPU_SHARE;
    if (this.#excessMs(nowMs) < BURST_MS / 2) return 0;
    return (cpuMs * this.streams.used) / STREAMS_CPU_SHARE;
  }

  #excessMs(nowMs: number): number {
    return (this.#earnedAtMs - nowMs) * CPU_SHARE;
  }
}
