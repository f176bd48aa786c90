// A virtual clock with timers, which advances only when a test calls it. Tasks run in order of due
// time, and ties in order of creation.
import type { Clock, Timer, Timers } from "#agent/base/clock.ts";
import type { TimerWheel } from "#agent/base/timer-wheel.ts";

interface Task extends Timer {
  readonly atMs: number;
  readonly sequence: number;
  run: (() => void) | undefined;
}

const EPOCH_MS = 1_750_000_000_000;

export class VirtualClock implements Clock, Timers {
  readonly #tasks: Task[] = [];
  readonly #wheels: TimerWheel[] = [];
  #nowMs = 1_000;
  #nextSequence = 0;
  /** How far the wall clock is ahead. Timers ignore it. */
  wallAheadMs = 0;

  nowMs(): number {
    return this.#nowMs;
  }

  wallMs(): number {
    return EPOCH_MS + this.#nowMs + this.wallAheadMs;
  }

  /** Runs the task at the latest time that `slackMs` allows. */
  after(afterMs: number, task: () => void, slackMs = 0): Timer {
    const entry: Task = {
      atMs: this.#nowMs + Math.max(0, afterMs + slackMs),
      sequence: this.#nextSequence++,
      run: task,
      cancel() {
        this.run = undefined;
      },
    };
    this.#push(entry);
    return entry;
  }

  /** Runs the timer wheel's deadlines as this clock advances. */
  drive(wheel: TimerWheel): void {
    this.#wheels.push(wheel);
  }

  /** Advances by `ms`, and runs each task at its due time. */
  pass(ms: number): void {
    const untilMs = this.#nowMs + ms;
    for (;;) {
      const next = this.#nextMs(untilMs);
      if (next > untilMs) break;
      this.#nowMs = Math.max(this.#nowMs, next);
      this.#runDue();
    }
    this.#nowMs = untilMs;
    this.#runDue();
  }

  /** Advances by `ms` like a blocked thread: due tasks run only at the end. */
  stall(ms: number): void {
    this.#nowMs += ms;
    this.#runDue();
  }

  /** Advances until the condition holds. Throws if it does not hold within `limitMs`. */
  until(condition: () => boolean, limitMs = 60_000): void {
    const untilMs = this.#nowMs + limitMs;
    while (!condition()) {
      const next = this.#nextMs(untilMs);
      if (next > untilMs) throw new Error(`does not hold after ${limitMs} ms of virtual time`);
      this.#nowMs = Math.max(this.#nowMs, next);
      this.#runDue();
    }
  }

  /** Advances to the next task, and runs only that. Returns false if there is none. */
  runNextTask(): boolean {
    const atMs = this.#nextTaskMs();
    const task = this.#tasks[0];
    if (task === undefined) return false;
    this.#nowMs = atMs;
    this.#pop();
    task.run?.();
    return true;
  }

  /** Drops all tasks. */
  clear(): void {
    this.#tasks.length = 0;
  }

  #nextTaskMs(): number {
    while (this.#tasks[0] !== undefined && this.#tasks[0].run === undefined) this.#pop();
    return this.#tasks[0]?.atMs ?? Number.POSITIVE_INFINITY;
  }

  /** The time of the next task or deadline. It is exact only up to `untilMs`. */
  #nextMs(untilMs: number): number {
    let next = this.#nextTaskMs();
    for (const wheel of this.#wheels) {
      if (wheel.pending === 0) continue;
      const capMs = Math.min(next, untilMs) - this.#nowMs + 1;
      // sleepMs may be too short (a deadline in a later round of the wheel), so time advances by at
      // least a millisecond.
      next = Math.min(next, this.#nowMs + Math.max(1, wheel.sleepMs(capMs)));
    }
    return next;
  }

  #runDue(): void {
    for (;;) {
      const task = this.#tasks[0];
      if (task === undefined || task.atMs > this.#nowMs) break;
      this.#pop();
      task.run?.();
    }
    for (const wheel of this.#wheels) wheel.runDue();
  }

  #push(task: Task): void {
    const heap = this.#tasks;
    let at = heap.push(task) - 1;
    while (at > 0) {
      const parent = (at - 1) >> 1;
      if (!before(task, heap[parent] as Task)) break;
      heap[at] = heap[parent] as Task;
      at = parent;
    }
    heap[at] = task;
  }

  #pop(): void {
    const heap = this.#tasks;
    const last = heap.pop() as Task;
    if (heap.length === 0) return;
    let at = 0;
    for (;;) {
      let child = at * 2 + 1;
      if (child >= heap.length) break;
      if (child + 1 < heap.length && before(heap[child + 1] as Task, heap[child] as Task)) child++;
      if (!before(heap[child] as Task, last)) break;
      heap[at] = heap[child] as Task;
      at = child;
    }
    heap[at] = last;
  }
}

const before = (a: Task, b: Task): boolean =>
  a.atMs < b.atMs || (a.atMs === b.atMs && a.sequence < b.sequence);
