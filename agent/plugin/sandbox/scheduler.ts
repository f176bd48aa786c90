// Shares a thread between its event loop and its plug-ins (docs/design/plugins.md). All plug-ins
// together get one time slice in each iteration of the loop. Instances that need more take turns:
// in round robin over namespaces, then over each one's workloads, then over each one's plug-ins.
import type { PluginDeps } from "#agent/plugin/deps.ts";

export const TIME_SLICE_MS = 2;

export interface Runnable {
  readonly owner: { readonly namespace: string; readonly name: string };
  /** Runs until the time slice is used. Calls enqueue() again if work remains. */
  takeTurn(): void;
}

export class Scheduler {
  /** The CPU time that remains of this iteration's slice. */
  leftMs: number;
  readonly #sliceMs: number;
  readonly #deps: Pick<PluginDeps, "defer">;
  /** By namespace and workload. Insertion order is the order of turns. */
  readonly #ready = new Map<string, Map<string, Set<Runnable>>>();
  #isDeferred = false;

  constructor(sliceMs: number, deps: Pick<PluginDeps, "defer">) {
    this.leftMs = sliceMs;
    this.#sliceMs = sliceMs;
    this.#deps = deps;
  }

  charge(cpuMs: number): void {
    this.leftMs = Math.max(0, this.leftMs - cpuMs);
    this.wake();
  }

  enqueue(runnable: Runnable): void {
    const { namespace, name } = runnable.owner;
    const workloads = this.#ready.get(namespace) ?? new Map<string, Set<Runnable>>();
    workloads.set(name, (workloads.get(name) ?? new Set<Runnable>()).add(runnable));
    this.#ready.set(namespace, workloads);
    this.wake();
  }

  /** Begins a new slice after the loop's current iteration. The runtime then also settles promises. */
  wake(): void {
    if (this.#isDeferred) return;
    this.#isDeferred = true;
    this.#deps.defer(this.#beginSlice);
  }

  readonly #beginSlice = (): void => {
    this.#isDeferred = false;
    this.leftMs = this.#sliceMs;
    const next = rotate(this.#ready, (workloads) => rotate(workloads, takeFirst));
    if (next === undefined) return;
    this.wake();
    next.takeTurn();
  };
}

/** Takes from the first group, and moves the rest of that group to the end. */
function rotate<Group extends { readonly size: number }>(
  groups: Map<string, Group>,
  take: (group: Group) => Runnable | undefined,
): Runnable | undefined {
  const [first] = groups;
  if (first === undefined) return undefined;
  const [key, group] = first;
  const taken = take(group);
  groups.delete(key);
  if (group.size > 0) groups.set(key, group);
  return taken;
}

export function takeFirst<T>(items: Set<T>): T | undefined {
  const [first] = items;
  if (first !== undefined) items.delete(first);
  return first;
}
