// What an agent needs to recognize a Mesos or Nomad task before the server has declared it
// (docs/design/redirect.md).
import type { PortRange } from "#agent/base/net/port-ranges.ts";

/** Sent to each host that is granted the account of a TaskWorkload, or is a machine of its source. */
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
  /** The ids of the other tasks. Absent from a server of release 0.1.0, which may not report every task. */
  readonly selected?: readonly string[];
  /** Absent: no platform lists this host. */
  readonly ports?: TaskPorts;
}

export interface TaskPorts {
  /** The platforms give out these ports. They are closed unless declared or `open`. */
  readonly ranges: readonly PortRange[];
  /** The ports of unselected tasks. */
  readonly open: readonly PortRange[];
  /** The same by the tasks' ids, so that the agent can close those of a task that has ended. */
  readonly openByTask?: { readonly [id: string]: readonly PortRange[] };
  /** The ports of selected tasks, which are closed unless declared, also outside `ranges`. */
  readonly closed: readonly PortRange[];
  /** A task can get a port outside `ranges`. Nomad allows that, and Mesos does not. */
  readonly hasStaticPorts: boolean;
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
