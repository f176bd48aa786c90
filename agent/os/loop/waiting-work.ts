// Makes a timer wait for its own group's earlier events and deferred calls. A timeout would
// otherwise blame a peer whose data has arrived in time, and only waits for a slice
// (docs/design/scheduler.md). The timers of other groups do not wait.
import type { Scheduler } from "#agent/base/scheduler.ts";
import type { SchedulingGroup } from "#agent/base/scheduling-group.ts";
import type { TimerOrder } from "#agent/base/timer-wheel.ts";

/** A timer of the whole thread can belong to any group, so no group may delay timers for longer. */
export const TIMER_DELAY_MS_MAX = 2_000;

export interface Waiting {
  readonly group: SchedulingGroup;
  /** The work may have been ready from this time on. */
  readonly readyMs: number;
  /** The poll at which it began to wait. */
  readonly polledMs: number;
}

export class WaitingWork implements TimerOrder {
  readonly #scheduler: Scheduler;
  /** Oldest first. */
  readonly #byGroup = new WeakMap<SchedulingGroup, Set<Waiting>>();
  #polledMs = Number.NEGATIVE_INFINITY;
  #previousPollMs = Number.NEGATIVE_INFINITY;

  constructor(scheduler: Scheduler) {
    this.#scheduler = scheduler;
  }

  onPoll(nowMs: number): void {
    this.#previousPollMs = this.#polledMs;
    this.#polledMs = nowMs;
  }

  add({ shared: group }: SchedulingGroup): Waiting {
    const waiting = { group, readyMs: this.#previousPollMs, polledMs: this.#polledMs };
    const all = this.#byGroup.get(group);
    if (all === undefined) this.#byGroup.set(group, new Set([waiting]));
    else all.add(waiting);
    return waiting;
  }

  delete(waiting: Waiting): void {
    this.#byGroup.get(waiting.group)?.delete(waiting);
  }

  get group(): SchedulingGroup | undefined {
    const { current, root } = this.#scheduler;
    return current === root ? undefined : current;
  }

  hasEarlierWork(group: SchedulingGroup | undefined, dueMs: number): boolean {
    const [oldest] = this.#byGroup.get(group?.shared ?? this.#scheduler.root) ?? [];
    if (oldest === undefined || oldest.readyMs > dueMs) return false;
    return this.#polledMs < Math.max(dueMs, oldest.polledMs) + TIMER_DELAY_MS_MAX;
  }
}
