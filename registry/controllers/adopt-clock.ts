// Tracks a pending adopt step's remaining time on the monotonic clock. The stored deadline is
// wall-clock time, which may jump or differ between servers. So it is fully trusted only for a step
// that was already pending at startup.
import { isPendingPhase, undoAfterMs } from "../../agent/api/session/adoption.ts";
import type { Clock } from "../../agent/base/clock.ts";
import { PREPARES_MAX_MS } from "../model/adoption-steps.ts";
import type { StepRecord } from "../store/store.ts";

/** A running server sees a new deadline within this time. */
const SEES_WITHIN_MS = 1_000;
/**
 * Retains the deadlines of both phases of the pending step, so that a reader with older state
 * cannot evict the newer one.
 */
const DEADLINES_MAX = 4;

export class StepClock {
  readonly #clock: Clock;
  readonly #dueAtMs = new Map<string, number>();

  /** `found`: the step that was pending when the server started. */
  constructor(clock: Clock, found: StepRecord | undefined) {
    this.#clock = clock;
    if (found !== undefined) this.#startCountdown(found, Number.POSITIVE_INFINITY);
  }

  /**
   * Time remaining; 0 if the step is overdue or has ended. The first call for a deadline starts its
   * countdown.
   */
  leftMs(step: StepRecord): number {
    if (!isPendingPhase(step.phase)) return 0;
    const dueAtMs = this.#dueAtMs.get(keyOf(step)) ?? this.#startCountdown(step, SEES_WITHIN_MS);
    return Math.max(0, dueAtMs - this.#clock.nowMs());
  }

  #startCountdown(step: StepRecord, ageMaxMs: number): number {
    const fullMs = step.phase === "preparing" ? PREPARES_MAX_MS : undoAfterMs(step.checks);
    const ageMs = fullMs - (step.untilMs - this.#clock.wallMs());
    const dueAtMs = this.#clock.nowMs() + fullMs - Math.min(ageMaxMs, Math.max(0, ageMs));
    this.#dueAtMs.set(keyOf(step), dueAtMs);
    for (const key of [...this.#dueAtMs.keys()].slice(0, -DEADLINES_MAX)) this.#dueAtMs.delete(key);
    return dueAtMs;
  }
}

const keyOf = ({ id, phase }: StepRecord): string => `${id} ${phase === "preparing"}`;
