// Decides when a request without a response counts in `ironmesh_request_stalls_total`. Other metrics
// count a request only at its end, so they never show one that hangs. Reused with its Exchange.

const STALL = { afterMs: 1_000, everyMs: 500, untilMs: 10_000, laterEveryMs: 5_000 };

export type StallEvent = "stalled" | "abandoned";

export class StallTimer {
  dueMs = Number.POSITIVE_INFINITY;
  #startMs = 0;
  isAbandoned = false;

  start(nowMs: number): void {
    this.#startMs = nowMs;
    this.dueMs = nowMs + STALL.afterMs;
    this.isAbandoned = false;
  }

  /** Reports the events that are due, and moves `dueMs` on. */
  poll(nowMs: number, hasHalfClosed: boolean, report: (event: StallEvent) => void): void {
    if (nowMs < this.dueMs) return;
    const isEarly = this.dueMs <= this.#startMs + STALL.untilMs;
    this.dueMs = nowMs + (isEarly ? STALL.everyMs : STALL.laterEveryMs);
    if (isEarly) report("stalled");
    // A frozen app ignores its client's FIN, so the request does not end when the client gives up.
    if (this.isAbandoned || !hasHalfClosed) return;
    this.isAbandoned = true;
    report("abandoned");
  }
}
