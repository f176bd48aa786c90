// Tracks each pending change's remaining time on the monotonic clock. The stored deadline is
// wall-clock time, which may jump or differ between servers. So it is fully trusted only for a change
// that was already pending at startup.
import { PENDING_MAX } from "#agent/api/staging/staged-change.ts";
import type { Clock } from "#agent/base/clock.ts";
import type { PendingChange } from "./pending-change.ts";

/** A running server sees a new deadline within this time. */
const SEES_WITHIN_MS = 1_000;
/**
 * Retains the deadlines of both phases of each pending change, so that a reader with older state
 * cannot evict a newer one.
 */
const DEADLINES_MAX = 4 * PENDING_MAX;

export class PendingClock {
  readonly #clock: Clock;
  readonly #dueAtMs = new Map<string, number>();

  /** `found`: the changes that were pending when the server started. */
  constructor(clock: Clock, found: readonly PendingChange[]) {
    this.#clock = clock;
    for (const change of found) this.#startCountdown(change, Number.POSITIVE_INFINITY);
  }

  /**
   * Time remaining; 0 if the change is overdue. The first call for a deadline starts its
   * countdown.
   */
  leftMs(change: PendingChange): number {
    const key = keyOf(change);
    const dueAtMs = this.#dueAtMs.get(key) ?? this.#startCountdown(change, SEES_WITHIN_MS);
    // A long change outlasts many others, so the least recently read deadline is evicted.
    this.#dueAtMs.delete(key);
    this.#dueAtMs.set(key, dueAtMs);
    return Math.max(0, dueAtMs - this.#clock.nowMs());
  }

  #startCountdown(change: PendingChange, ageMaxMs: number): number {
    const fullMs = change.deadlineMs;
    const ageMs = fullMs - (change.record.untilMs - this.#clock.wallMs());
    const dueAtMs = this.#clock.nowMs() + fullMs - Math.min(ageMaxMs, Math.max(0, ageMs));
    this.#dueAtMs.set(keyOf(change), dueAtMs);
    for (const key of [...this.#dueAtMs.keys()].slice(0, -DEADLINES_MAX)) this.#dueAtMs.delete(key);
    return dueAtMs;
  }
}

const keyOf = ({ record: { id, phase } }: PendingChange): string =>
  `${id} ${phase === "preparing"}`;
