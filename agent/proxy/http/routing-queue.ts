// Keeps the requests of one read from exceeding a time slice (ADR 102). The work of each request is
// bounded, but one read can carry hundreds of pipelined requests or HTTP/2 streams. Once the slice is
// overdue, further requests pause before any filter runs, and resume in their group's next slices.
import type { Scheduler } from "#agent/base/scheduler.ts";
import type { Pause } from "./pause.ts";

/** A pause costs a copy and a second parse, so a read may exceed its slice by this many slices. */
const OVERRUN_SLICES_MAX = 2;
/** Requests that find no room to pause run at once, until the slice is this long overdue. */
const OVERRUN_MS_MAX = 80;
const WAIT_MAX_MS = 10_000;

/** The pause of a request that waits for a slice. Handlers never see it. */
export class QueuedRouting implements Pause {
  readonly is = "paused";
  readonly withinMs = WAIT_MAX_MS;
  /** The request fails if it resumes later. */
  readonly untilMs: number;

  constructor(nowMs: number) {
    this.untilMs = nowMs + WAIT_MAX_MS;
  }

  /** A paused request always resumes through the scheduler. */
  start(resume: () => void): void {
    resume();
  }

  cancel(): void {}
}

export const isSliceOverdue = (scheduler: Scheduler): boolean =>
  scheduler.overrunMs > OVERRUN_SLICES_MAX * scheduler.sliceMs;

/** True if a request must fail rather than run, when it finds no room to pause. */
export const isOverloaded = (scheduler: Scheduler): boolean => scheduler.overrunMs > OVERRUN_MS_MAX;
