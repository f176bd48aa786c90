// The cgroups and containers of a local workload: those of its selector, and those that the server adds for a task.
import { taskIdOf } from "#agent/contracts/hosts/task-host.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";

type SelectedProcesses = Pick<LocalWorkload, "selector" | "task">;

export const cgroupsOf = ({ selector, task }: SelectedProcesses): readonly string[] => [
  ...(selector.is === "cgroups" ? selector.cgroups : []),
  ...(task?.cgroups ?? []),
];

/** The workload's container names in Docker or podman. */
export const containersOf = ({ selector, task }: SelectedProcesses): readonly string[] => [
  ...(selector.is === "container" ? [selector.container] : []),
  ...(task?.containers ?? []),
];

/** The ids of the Nomad allocations and Mesos containers that these workloads select. */
export function taskIdsOf(workloads: readonly SelectedProcesses[]): string[] {
  const names = workloads.flatMap((one) => [...cgroupsOf(one), ...containersOf(one)]);
  return [...new Set(names.flatMap((name) => taskIdOf(name) ?? []))];
}

/** The agent also finds the addresses of these workloads in the kernel (agent/control/host/task-networks.ts). */
export const mayHaveNetwork = ({ selector, task }: SelectedProcesses): boolean =>
  task !== undefined || selector.is === "container";

/** True if the host must look the selector up, so that it may be missing. */
export const isNamed = ({ is }: LocalWorkload["selector"]): boolean =>
  ["user", "slice", "cgroups", "container"].includes(is);

/** The names under which the addresses of a workload's containers are reported. */
export const networkNamesOf = (
  one: Pick<LocalWorkload, "selector"> & Partial<LocalWorkload>,
): string[] => (mayHaveNetwork(one) ? [...containersOf(one), `${one.namespace}/${one.name}`] : []);
