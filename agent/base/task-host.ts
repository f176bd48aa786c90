// What an agent needs to recognize a Mesos or Nomad task before the server has declared it
// (docs/design/redirect.md).

/** Sent to each host that is granted the account of a TaskWorkload. */
export interface TaskHost {
  /** The cgroups below which the platforms start tasks. */
  readonly cgroupRoots: readonly string[];
  /** The ids of the host's tasks that no TaskWorkload selects. Their connections need not wait. */
  readonly unselected: readonly string[];
  /**
   * The ports of the host's Mesos agents. Such a listener can have a task's class id: the kernel sets it
   * on all sockets of a process that enters the cgroup, and a forked child still shares its parent's.
   */
  readonly agentPorts: readonly number[];
}

/** The default of a Mesos agent. */
export const MESOS_AGENT_PORT = 5051;

/**
 * Returns the id of the Nomad allocation or Mesos container in the name of a cgroup, container or
 * network namespace: `ID`, `ID.TASK.scope`, `TASK-ID` or `nomad_init_ID`.
 */
export function taskIdOf(path: string): string | undefined {
  const name = path.slice(path.lastIndexOf("/") + 1);
  return [name.slice(-36), name.slice(0, 36)].find((part) =>
    /^[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}$/.test(part),
  );
}
