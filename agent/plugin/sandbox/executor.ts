// Runs the tasks of one instance in order, and preempts them when the thread's time slice is used.
// A module is not reentrant, so later tasks wait while one is suspended.
//
//   idle --run(), or a turn--> running --the task ends--> idle
//                              running <--> suspended, until its next turn
//   any --an exception, or stop()--> stopped

import type { SchedulingGroup } from "#agent/base/scheduling-group.ts";
import { limitExceeded, type PluginLimits } from "#agent/contracts/filters/plugin-limits.ts";
import type { PluginDeps } from "#agent/plugin/deps.ts";
import { type Entry, entryTo, type GuestFunction, NO_RESULT } from "./adapters.ts";
import type { Account } from "./budget.ts";
import { CpuMeter } from "./cpu-meter.ts";
import { Trap } from "./trap.ts";

/** Yields each Executor.call(), and receives that call's result. */
export type Steps<T = void> = Generator<Promise<void> | undefined, T, number>;

export interface Task {
  readonly steps: Steps;
  /** Called after the last step, unless run() has returned true or the instance has ended. */
  readonly finishedLater?: () => void;
  readonly isStart?: boolean;
}

export interface ExecutorDeps
  extends Pick<PluginDeps, "clock" | "threadCpuMs" | "scheduler" | "defer"> {
  readonly account: Account;
  /** The workload's. It pays for the turns. */
  readonly group: SchedulingGroup;
  /** Called after the module's stack has unwound. Must call stop(). */
  thrown(error: unknown): void;
}

/** An idle instance runs this long outside the time slice, so a cheap plug-in waits for no other. */
const UNSCHEDULED_CPU_MS = 0.2;
/** Well below the time after which a data thread counts as stalled. */
const NESTED_CPU_MS_MAX = 500;

export class Executor {
  readonly meter: CpuMeter;
  /** Makes the module's next fuel check call the host. */
  drainFuel: GuestFunction | undefined;
  /** The CPU time of the current or the last task. */
  taskCpuMs = 0;
  readonly #limits: PluginLimits;
  readonly #deps: ExecutorDeps;
  readonly #queue = new Set<Task>();
  readonly #entries = new Map<GuestFunction, Entry>();
  readonly #afterTask: (() => void)[] = [];
  #task: Task | undefined;
  #resume: ((unused: number) => void) | undefined;
  /** Undefined until the current call returns. */
  #result: number | undefined = NO_RESULT;
  /** Undefined while the meter is off. */
  #unscheduledMs: number | undefined;
  #isSliceUsed = false;
  #awaitsTurn = false;
  #isNested = false;
  #isStopped = false;

  constructor(limits: PluginLimits, deps: ExecutorDeps) {
    this.#limits = limits;
    this.#deps = deps;
    this.meter = new CpuMeter(deps, (usedMs) => this.#checkTime(usedMs));
  }

  get isStopped(): boolean {
    return this.#isStopped;
  }

  get queuedTasks(): number {
    return this.#queue.size;
  }

  /** Whether the current fuel check must call suspend(). */
  get mustSuspend(): boolean {
    return this.#isSliceUsed && !this.#isNested;
  }

  /** Returns true if the task has finished. Otherwise it continues later, or the instance has ended. */
  run(task: Task): boolean {
    if (this.#isStopped) return false;
    // Instantiation cannot be preempted, so a start needs a part of the slice.
    if (task.isStart === true && this.#deps.scheduler.isSliceUsed) this.#awaitTurn();
    if (this.#task !== undefined || this.#queue.size > 0 || this.#awaitsTurn) {
      this.#queue.add(task);
      return false;
    }
    if (!this.#begin(task, UNSCHEDULED_CPU_MS)) return false;
    // A task can exceed the slice after its last fuel check.
    const hasOverrun = this.taskCpuMs > UNSCHEDULED_CPU_MS && this.#deps.scheduler.isSliceUsed;
    if (hasOverrun || this.#queue.size > 0) this.#awaitTurn();
    return true;
  }

  /** Returns false if the task has already begun. */
  cancel(task: Task): boolean {
    return this.#queue.delete(task);
  }

  /** Runs `action` at the end of the current task, unless the instance fails before that. */
  afterTask(action: () => void): void {
    this.#afterTask.push(action);
  }

  /** Calls an export from a task, which must yield the return value. */
  call(
    exported: GuestFunction | undefined,
    a = 0,
    b = 0,
    c = 0,
    d = 0,
    e = 0,
  ): Promise<void> | undefined {
    this.#result = NO_RESULT;
    if (exported === undefined) return undefined;
    let entry = this.#entries.get(exported);
    if (entry === undefined) {
      entry = entryTo(exported, this.#returned);
      this.#entries.set(exported, entry);
    }
    this.#result = undefined;
    return entry(a, b, c, d, e);
  }

  /** Calls an export from a host call. The host's frame prevents preemption until it returns. */
  callNested(exported: GuestFunction, argument: number): number {
    // Each level of a recursion would retain its data, or overwrite the shared buffer of header maps.
    if (this.#isNested) throw new Trap("trap", "a host call cannot allocate at this point");
    this.#isNested = true;
    const result = exported(argument);
    this.#isNested = false;
    if (this.#isSliceUsed) this.drainFuel?.();
    return result;
  }

  /** Resolves at the instance's next turn. */
  suspend(): Promise<number> {
    this.#stopMeter();
    this.#awaitTurn();
    return new Promise((resolve) => {
      this.#resume = resolve;
    });
  }

  readonly #takeTurn = (): void => {
    const { scheduler, group } = this.#deps;
    if (this.#resume === undefined) {
      this.#awaitsTurn = false;
      this.#runQueued();
      return;
    }
    // A suspended module continues in a promise, which settles only outside the event loop's iteration.
    scheduler.endSlice();
    this.#deps.defer(() => {
      const resume = this.#resume;
      this.#awaitsTurn = false;
      this.#resume = undefined;
      if (resume === undefined) return;
      scheduler.enter(group);
      scheduler.startSlice();
      this.#startMeter(0);
      resume(0);
    });
  };

  /** Drops all tasks. The garbage collector frees a suspended stack. */
  stop(): void {
    this.#isStopped = true;
    this.#task = undefined;
    this.#resume = undefined;
    this.drainFuel = undefined;
    this.#queue.clear();
    this.#afterTask.length = 0;
    this.#entries.clear();
  }

  #awaitTurn(): void {
    if (this.#awaitsTurn) return;
    this.#awaitsTurn = true;
    this.#deps.scheduler.enqueue(this.#deps.group, this.#takeTurn);
  }

  /** Begins at least one task, because the turn may have come late in its slice. */
  #runQueued(): void {
    for (const task of this.#queue) {
      if (this.#task !== undefined) return;
      this.#queue.delete(task);
      if (this.#begin(task, 0)) task.finishedLater?.();
      if (this.#deps.scheduler.isSliceUsed) break;
    }
    if (this.#task === undefined && this.#queue.size > 0) this.#awaitTurn();
  }

  #begin(task: Task, unscheduledMs: number): boolean {
    this.#task = task;
    this.taskCpuMs = 0;
    this.#startMeter(unscheduledMs);
    return this.#advance(task);
  }

  /** Returns true if the task has finished. */
  #advance({ steps }: Task): boolean {
    try {
      for (;;) {
        const step = steps.next(this.#result as number);
        if (step.done) break;
        if (this.#result !== undefined) continue;
        // The call is suspended or has trapped.
        step.value?.then(this.#continue, this.#fail);
        this.#stopMeter();
        this.#deps.defer(() => {}); // so that the runtime settles the promise
        return false;
      }
      if (this.#afterTask.length > 0) for (const action of this.#afterTask.splice(0)) action();
    } catch (error) {
      this.#fail(error);
      return false;
    }
    this.#stopMeter();
    this.#task = undefined;
    return true;
  }

  readonly #returned = (result: number): void => {
    this.#result = result;
  };

  readonly #continue = (): void => {
    const task = this.#task;
    if (task === undefined || !this.#advance(task)) return;
    task.finishedLater?.();
    if (this.#queue.size > 0) this.#awaitTurn();
  };

  readonly #fail = (error: unknown): void => {
    this.#stopMeter();
    if (!this.#isStopped) this.#deps.thrown(error);
  };

  #startMeter(unscheduledMs: number): void {
    this.#unscheduledMs = unscheduledMs;
    this.#isSliceUsed = false;
    this.meter.begin();
  }

  #stopMeter(): void {
    if (this.#unscheduledMs === undefined) return;
    const cpuMs = this.meter.end();
    this.taskCpuMs += cpuMs;
    this.#deps.account.charge(cpuMs);
    this.#unscheduledMs = undefined;
  }

  #checkTime(usedMs: number): void {
    const isStart = this.#task?.isStart === true;
    const limit = isStart ? "startCpuMs" : "callbackCpuMs";
    if (this.taskCpuMs + usedMs > this.#limits[limit]) {
      const subject = `the CPU time of ${isStart ? "the start" : "a callback"}`;
      throw new Trap("cpu_limit", limitExceeded(subject, limit, this.#limits[limit]));
    }
    if (usedMs <= (this.#unscheduledMs ?? 0) || !this.#deps.scheduler.isSliceUsed) return;
    if (this.#isNested && usedMs > NESTED_CPU_MS_MAX)
      throw new Trap("cpu_limit", `the module's allocator ran for ${NESTED_CPU_MS_MAX} ms`);
    this.#isSliceUsed = true;
    this.drainFuel?.();
  }
}
