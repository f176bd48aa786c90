// Notices the end of a task that the server still lists, as during its outage. The platform may give
// the task's open ports to a selected task. A task that this process has never seen counts as running.
import { type PortRange, subtractRanges } from "#agent/base/net/port-ranges.ts";
import { type TaskHost, taskIdOf } from "#agent/contracts/hosts/task-host.ts";
import { TaskCgroups } from "./task-cgroups.ts";

export class EndedTasks {
  readonly #cgroups = new TaskCgroups();
  /** By id: whether the task has had a container. */
  #seen = new Map<string, boolean>();

  /** `containers` are the names of the running ones. Undefined: no runtime reports them. */
  portsOf({ cgroupRoots, ports }: TaskHost, containers?: readonly string[]): readonly PortRange[] {
    const byTask = ports?.openByTask ?? {};
    const running = new Map<string | undefined, boolean>();
    this.#cgroups.list({ roots: cgroupRoots, paths: [] }, (path) => {
      if (!this.#cgroups.isEmpty(path)) running.set(taskIdOf(path), false);
      return false; // the names are enough
    });
    for (const name of containers ?? []) running.set(taskIdOf(name), true);
    const before = this.#seen;
    this.#seen = new Map();
    const [ended, others]: [PortRange[], PortRange[]] = [[], []];
    for (const [id, ranges] of Object.entries(byTask)) {
      const hasContainer = before.get(id) || (running.get(id) ?? before.get(id));
      if (hasContainer !== undefined) this.#seen.set(id, hasContainer);
      const isKnown = hasContainer === false || (hasContainer && containers !== undefined);
      (isKnown && !running.has(id) ? ended : others).push(...ranges);
    }
    return subtractRanges(ended, others);
  }
}
