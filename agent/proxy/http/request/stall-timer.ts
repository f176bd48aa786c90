// Decides when a request without a response counts in `ironmesh_request_stalls_total` and
// `ironmesh_response_wait_seconds_total`. Other metrics count a request only at its end, so they never
// show one that hangs. Reused with its Exchange.

const STALL = { afterMs: 1_000, everyMs: 500, untilMs: 10_000, laterEveryMs: 5_000 };

export type StallEvent = "stalled" | "waited" | "abandoned";

export class StallTimer {
  dueMs = Number.POSITIVE_INFINITY;
  #startMs = 0;
  #polledMs = 0;
  isAbandoned = false;

  start(nowMs: number): void {
    this.#startMs = nowMs;
    this.#polledMs = nowMs;
    this.dueMs = nowMs + STALL.afterMs;
    this.isAbandoned = false;
  }

  /** Reports the events that are due, with the time since the last poll, and moves `dueMs` on. */
  poll(
    nowMs: number,
    hasHalfClosed: boolean,
    report: (event: StallEvent, seconds: number) => void,
  ): void {
    if (nowMs < this.dueMs) return;
    const isEarly = this.dueMs <= this.#startMs + STALL.untilMs;
    this.dueMs = nowMs + (isEarly ? STALL.everyMs : STALL.laterEveryMs);
    const seconds = (nowMs - this.#polledMs) / 1_000;
    this.#polledMs = nowMs;
    report("waited", seconds);
    if (isEarly) report("stalled", seconds);
    // A frozen app ignores its client's FIN, so the request does not end when the client gives up.
    if (this.isAbandoned || !hasHalfClosed) return;
    this.isAbandoned = true;
    report("abandoned", seconds);
  }
}
