// The tree of groups among which a data thread divides its time (scheduler.ts):
//
//   agent -> namespace -> workload -> peer -> client
//
// A peer is an identity that calls the workload, or a service behind a gateway. The peer "" stands
// for an unknown one. A client is the network of a caller without an identity. A group's own tasks
// compete with its children like one more child.

import { assert } from "./assert.ts";

/** A group's load is its used time, which halves in this interval, as in Linux's PELT. */
export const HALF_LIFE_MS = 32;
/** The limit of a shift, which is much cheaper than a power. No load remains after it. */
const HALVINGS_MAX = 30;
/** A further child clears the table. The connections of earlier children keep their groups. */
const CHILDREN_MAX = 1_024;
/** Bounds the cost of a choice. Further children with tasks advance in arrival order. */
const COMPARED_MAX = 32;

export type Task = () => void;

export class SchedulingGroup {
  readonly parent: SchedulingGroup | undefined;
  /** This group or its ancestor at that level, if there is one. Scheduler.groupOf() marks a workload. */
  workload: SchedulingGroup | undefined;
  readonly peer: SchedulingGroup | undefined;
  /** The group of work that this one may share with its siblings: a client's peer, or itself. */
  readonly shared: SchedulingGroup;
  /** Counts the seconds of this group and its descendants. */
  counter: { add(seconds: number): void } | undefined;
  readonly #depth: number;
  #loadMs = 0;
  /** Without the descendants. */
  #ownLoadMs = 0;
  /** The half-life in which the loads were last decayed. */
  #period = 0;
  #children: Map<string, SchedulingGroup> | undefined;
  /** The children that have tasks, or whose descendants have. */
  #runnable: Set<SchedulingGroup> | undefined;
  readonly #tasks: Task[] = [];
  /** The number of tasks at the front that were added with `isUrgent`. */
  #urgentTasks = 0;

  constructor(parent?: SchedulingGroup, name = "") {
    const depth = parent === undefined ? 0 : parent.#depth + 1;
    this.parent = parent;
    this.#depth = depth;
    this.workload = parent?.workload;
    this.peer = depth === 3 && name !== "" ? this : parent?.peer;
    this.shared = depth === 4 ? (parent ?? this) : this;
  }

  /** Creates the child at its first use. */
  child(name: string): SchedulingGroup {
    this.#children ??= new Map();
    let child = this.#children.get(name);
    if (child === undefined) {
      if (this.#children.size >= CHILDREN_MAX) this.#children.clear();
      child = new SchedulingGroup(this, name);
      this.#children.set(name, child);
    }
    return child;
  }

  /** `period` counts half-lives. */
  loadMs(period: number): number {
    this.#decay(period);
    return this.#loadMs;
  }

  ownLoadMs(period: number): number {
    this.#decay(period);
    return this.#ownLoadMs;
  }

  /** Without `isOwn`, the time does not delay this group's own tasks. */
  charge(ms: number, period: number, isOwn = true): void {
    for (let group: SchedulingGroup | undefined = this; group !== undefined; group = group.parent) {
      group.#decay(period);
      group.#loadMs += ms;
      group.counter?.add(ms / 1_000);
    }
    if (isOwn) this.#ownLoadMs += ms;
  }

  #decay(period: number): void {
    if (period === this.#period) return;
    const halvings = Math.max(0, period - this.#period);
    const factor = halvings > HALVINGS_MAX ? 0 : 1 / (1 << halvings);
    this.#loadMs *= factor;
    this.#ownLoadMs *= factor;
    this.#period = period;
  }

  /** An urgent task precedes the group's other tasks. */
  add(task: Task, isUrgent: boolean): void {
    if (isUrgent) this.#tasks.splice(this.#urgentTasks++, 0, task);
    else this.#tasks.push(task);
    for (let group: SchedulingGroup = this; group.parent !== undefined; group = group.parent) {
      group.parent.#runnable ??= new Set();
      group.parent.#runnable.add(group);
    }
  }

  /** Follows the lowest load down to a group that has tasks. This group or a descendant must have some. */
  pick(period: number): SchedulingGroup {
    let best: SchedulingGroup = this;
    let bestMs = Number.POSITIVE_INFINITY;
    let left = COMPARED_MAX;
    for (const child of this.#runnable ?? []) {
      const loadMs = child.loadMs(period);
      if (loadMs < bestMs) [best, bestMs] = [child, loadMs];
      if (--left === 0) break;
    }
    return this.#tasks.length > 0 && this.ownLoadMs(period) <= bestMs ? this : best.pick(period);
  }

  /** Removes the first task. The group moves behind its siblings, so that equal loads take turns. */
  take(): Task {
    const task = this.#tasks.shift();
    assert(task !== undefined, "the scheduler picks a group that has a task");
    if (this.#urgentTasks > 0) this.#urgentTasks--;
    for (let group: SchedulingGroup = this; group.parent !== undefined; group = group.parent) {
      const siblings = group.parent.#runnable;
      siblings?.delete(group);
      if (group.#tasks.length > 0 || (group.#runnable?.size ?? 0) > 0) siblings?.add(group);
    }
    return task;
  }
}
