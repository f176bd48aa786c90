// Divides a data thread's time among its workloads (docs/design/scheduler.md). All work belongs to
// a group, which pays for its time. Work runs at once until a time slice is used. The rest waits in
// its group. After each poll for events, the group with the lowest load gets the next slice.
//
// The kernel may make the whole thread wait for a core, for milliseconds, because a busy workload
// keeps it running. Such a thread idles briefly after it has served a light group, as BFQ does for
// a disk. The core is then free for that group's programs, and the thread is ready for their reply.
import { assert } from "./assert.ts";
import { HALF_LIFE_MS, SchedulingGroup, type Task } from "./scheduling-group.ts";

/** The time between two polls for events. It is long, because batches save system calls. */
export const SLICE_MS = 2;
/** The same on a busy thread that has served more than one workload or peer recently. */
export const CONTENDED_SLICE_MS = 0.2;
export const RECENT_MS = 10_000;
/** A thread is busy above this load, which is about a sixth of its time. */
const BUSY_LOAD_MS = HALF_LIFE_MS / 4;
/** Bounds a slice on a clock that does not advance. */
const TASKS_PER_SLICE_MAX = 1_024;
/** Longer gaps are garbage collections, snapshots or waits for a core. */
const CLAIM_MS_MAX = 1;
/** A group with less than this part of the thread's load is light. */
const LIGHT_SHARE = 1 / 8;
export const IDLE_MS = 1;
/** The thread idles at most as long as it has waited for a core, and saves up this much. */
const IDLE_BUDGET_MS_MAX = 10;

export interface SchedulerDeps {
  /** Monotonic. It must advance during a call, so it cannot be an event loop's cached time. */
  nowMs(): number;
  /** The thread's total wait for a core. Called once per half-life while contended. Absent: no idling. */
  coreWaitMs?(): number;
  /** Called when a task begins to wait. startSlice() and run() must follow until none waits. */
  onWaiting(): void;
  /** Receives a task's exception. */
  onBug(error: unknown): void;
}

export class Scheduler {
  /** The agent's own work, and the ancestor of all groups. */
  readonly root = new SchedulingGroup();
  /** The group of the running code. */
  current = this.root;
  /** The number of waiting tasks. */
  waiting = 0;
  isBusy = false;
  /** True while slices are short. */
  isContended = false;
  /** True if run() has held the waiting tasks back. The thread should sleep briefly. */
  isIdling = false;
  /** Returns the counter of a workload's seconds. */
  counterFor: ((namespace: string, workload: string) => SchedulingGroup["counter"]) | undefined;
  readonly #deps: SchedulerDeps;
  readonly #longSliceMs: number;
  /** Pays for the time since `#chargedUntilMs`. It is `current`, or the last group before the root. */
  #payer = this.root;
  #chargedUntilMs: number;
  #period = 0;
  #sliceEndMs: number;
  #isSliceEnded = false;
  /** True during a task of run(). */
  #isRunning = false;
  #host: SchedulingGroup | undefined;
  #lastWorkload: SchedulingGroup | undefined;
  #lastWorkloadMs = Number.NEGATIVE_INFINITY;
  #lastPeer: SchedulingGroup | undefined;
  #lastPeerMs = Number.NEGATIVE_INFINITY;
  #hasNeighboursUntilMs = Number.NEGATIVE_INFINITY;
  #idleUntilMs = Number.NEGATIVE_INFINITY;
  #idleBudgetMs = 0;
  #coreWaitMs = 0;
  /** The half-life in which `#coreWaitMs` was read. */
  #coreWaitPeriod = Number.NEGATIVE_INFINITY;

  constructor(deps: SchedulerDeps, sliceMs = SLICE_MS) {
    this.#deps = deps;
    this.#longSliceMs = sliceMs;
    this.#chargedUntilMs = deps.nowMs();
    this.#sliceEndMs = this.#chargedUntilMs + sliceMs;
  }

  /** Without a workload, returns the group of the host's other processes. */
  groupOf(workload: { readonly namespace: string; readonly name: string } | undefined) {
    const { namespace = "", name = "" } = workload ?? {};
    const group = this.root.child(namespace).child(name);
    group.workload = group;
    if (workload === undefined) this.#host = group;
    else group.counter ??= this.counterFor?.(namespace, name);
    return group;
  }

  /** Like groupOf(), for `NAMESPACE/NAME`. */
  groupNamed(workload: string | undefined): SchedulingGroup {
    const [namespace = "", name] = workload?.split("/") ?? [];
    return this.groupOf(name === undefined ? undefined : { namespace, name });
  }

  get sliceMs(): number {
    return this.isContended ? CONTENDED_SLICE_MS : this.#longSliceMs;
  }

  /** The time since the end of the slice. Negative before it. */
  get overrunMs(): number {
    return this.#deps.nowMs() - this.#sliceEndMs;
  }

  /** Long work must check it, and continue in a task. */
  get isSliceUsed(): boolean {
    return this.#isSliceEnded || this.overrunMs >= 0;
  }

  /** True if new work may run at once. On a contended thread, all work runs in the order of loads. */
  get mayRun(): boolean {
    return !this.isContended && this.waiting === 0 && !this.isSliceUsed;
  }

  /**
   * Makes `group` the current one, and returns the previous one. Only a contended thread charges
   * each change. On others a group also pays for the root's work before and after its own, so a
   * wake-up for one group needs one charge.
   */
  enter(group: SchedulingGroup): SchedulingGroup {
    const previous = this.current;
    this.current = group;
    if (group === this.#payer || (group === this.root && !this.isContended)) return previous;
    if (this.isContended || this.#payer !== this.root) this.charge();
    this.#payer = group;
    this.#noteNeighbours(group);
    return previous;
  }

  /** Call it before the thread sleeps, and before long work of the root. Returns the clock's time in ms. */
  charge(): number {
    this.#chargePayer(this.#elapsedMs());
    this.#payer = this.current;
    return this.#chargedUntilMs;
  }

  /** The root also gets the runtime's time for all groups, which must not starve its tasks. */
  #chargePayer(ms: number): void {
    this.#payer.charge(ms, this.#period, this.#payer !== this.root || this.#isRunning);
  }

  /**
   * On a contended thread, charges the time since the last charge to `group`, whose work the runtime
   * or the kernel has just done.
   */
  claim(group: SchedulingGroup): void {
    if (!this.isContended) return;
    const elapsedMs = this.#elapsedMs();
    group.charge(Math.min(elapsedMs, CLAIM_MS_MAX), this.#period);
    if (elapsedMs > CLAIM_MS_MAX) this.#chargePayer(elapsedMs - CLAIM_MS_MAX);
  }

  /** Charges an estimate for work that will run outside of `group`. It shortens the slice. */
  prepay(group: SchedulingGroup, ms: number): void {
    group.charge(ms, this.#period);
    this.#sliceEndMs -= ms;
  }

  #elapsedMs(): number {
    const fromMs = this.#chargedUntilMs;
    this.#advance(this.#deps.nowMs());
    return this.#chargedUntilMs - fromMs;
  }

  #advance(nowMs: number): void {
    this.#chargedUntilMs = nowMs;
    this.#period = Math.floor(nowMs / HALF_LIFE_MS);
  }

  #noteNeighbours({ workload, peer }: SchedulingGroup): void {
    if (workload === undefined) return;
    // Every host has occasional DNS queries, which must not keep the slices short.
    if (workload === this.#host && this.#isLight(workload)) return;
    if (workload !== this.#lastWorkload) this.#noteNeighbourAt(this.#lastWorkloadMs);
    this.#lastWorkload = workload;
    this.#lastWorkloadMs = this.#chargedUntilMs;
    if (peer === undefined) return;
    if (peer !== this.#lastPeer) this.#noteNeighbourAt(this.#lastPeerMs);
    this.#lastPeer = peer;
    this.#lastPeerMs = this.#chargedUntilMs;
  }

  #noteNeighbourAt(ms: number): void {
    this.#hasNeighboursUntilMs = Math.max(this.#hasNeighboursUntilMs, ms + RECENT_MS);
  }

  /** Runs `task` in `group`: at once if that is allowed, or else later. */
  dispatch(group: SchedulingGroup, task: Task, isUrgent = false): void {
    if (!this.mayRun) {
      this.enqueue(group, task, isUrgent);
      return;
    }
    const previous = this.enter(group);
    this.#runTask(task);
    this.enter(previous);
  }

  /** Tasks of one group run in order. An urgent one finishes begun work, and precedes the others. */
  enqueue(group: SchedulingGroup, task: Task, isUrgent = false): void {
    group.add(task, isUrgent);
    if (this.waiting++ === 0) this.#deps.onWaiting();
  }

  /** No group pays for the time since the last charge. */
  startSlice(nowMs = this.#deps.nowMs()): void {
    if (this.isIdling) this.#idleBudgetMs -= nowMs - this.#chargedUntilMs;
    this.#advance(nowMs);
    this.#payer = this.current;
    this.isBusy = this.root.loadMs(this.#period) > BUSY_LOAD_MS;
    this.isContended = this.isBusy && nowMs < this.#hasNeighboursUntilMs;
    this.#sliceEndMs = nowMs + this.sliceMs;
    this.#isSliceEnded = false;
    if (this.isContended && this.#period !== this.#coreWaitPeriod) this.#earnIdleTime();
  }

  #earnIdleTime(): void {
    const totalMs = this.#deps.coreWaitMs?.() ?? 0;
    const isRecent = this.#period === this.#coreWaitPeriod + 1;
    const earnedMs = isRecent ? Math.max(0, totalMs - this.#coreWaitMs) : 0;
    this.#idleBudgetMs = Math.min(IDLE_BUDGET_MS_MAX, this.#idleBudgetMs + earnedMs);
    this.#coreWaitMs = totalMs;
    this.#coreWaitPeriod = this.#period;
  }

  #isLight(group: SchedulingGroup): boolean {
    return group.loadMs(this.#period) < LIGHT_SHARE * this.root.loadMs(this.#period);
  }

  /** Returns true if the thread should idle instead of serving `group`. */
  #idlesBefore({ workload, shared }: SchedulingGroup): boolean {
    if (!this.isContended || workload === undefined) return false;
    const isLight = this.#isLight(shared);
    if (isLight) this.#idleUntilMs = this.#chargedUntilMs + IDLE_MS;
    return !isLight && this.#chargedUntilMs < this.#idleUntilMs && this.#idleBudgetMs > 0;
  }

  /** For work that continues in the runtime, which runs only between slices. */
  endSlice(): void {
    this.#isSliceEnded = true;
  }

  /**
   * Runs waiting tasks until the slice is used, and at least one. It also stops before a much
   * busier group, because output is sent only between slices.
   */
  run(): void {
    assert(!this.#isRunning, "a task does not run the scheduler");
    this.isIdling = false;
    if (this.waiting > 0) this.#runWaiting();
    this.enter(this.root);
  }

  #runWaiting(): void {
    let loadMsMax = Number.POSITIVE_INFINITY;
    this.#returnToRoot();
    for (let count = 0; count < TASKS_PER_SLICE_MAX && this.waiting > 0; count++) {
      const group = this.root.pick(this.#period);
      const loadMs = group.ownLoadMs(this.#period);
      if (count > 0 && (loadMs > loadMsMax || this.isSliceUsed)) break;
      this.isIdling = this.#idlesBefore(group);
      if (this.isIdling) break;
      if (count === 0) loadMsMax = 2 * (loadMs + this.sliceMs);
      this.waiting--;
      this.enter(group);
      this.#isRunning = true;
      this.#runTask(group.take());
      this.#returnToRoot();
      this.#isRunning = false;
    }
  }

  #returnToRoot(): void {
    this.current = this.root;
    this.charge();
  }

  #runTask(task: Task): void {
    try {
      task();
    } catch (error) {
      this.#deps.onBug(error);
    }
  }

  /** Returns how many units fit into one slice, if `units` have taken the time since `sinceMs`. */
  unitsPerSlice(units: number, sinceMs: number): number {
    const tookMs = this.#deps.nowMs() - sinceMs;
    return tookMs > 0 ? Math.ceil((units * this.sliceMs) / tookMs) : Number.POSITIVE_INFINITY;
  }
}

/** A scheduler without an event loop of ours. `defer` runs a task after other events have had a turn. */
export function standaloneScheduler(
  { nowMs, defer }: Pick<SchedulerDeps, "nowMs"> & { defer(task: Task): void },
  sliceMs?: number,
): Scheduler {
  const onBug = (error: unknown): void =>
    defer(() => {
      throw error;
    });
  let isDeferred = false;
  const onWaiting = (): void => {
    if (isDeferred) return;
    isDeferred = true;
    defer(() => {
      scheduler.startSlice();
      scheduler.run();
      isDeferred = false;
      if (scheduler.waiting > 0) onWaiting();
    });
  };
  const scheduler = new Scheduler({ nowMs, onWaiting, onBug }, sliceMs);
  return scheduler;
}
