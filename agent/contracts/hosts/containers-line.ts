// The JSON line that `meshctl containers` sends to the agent. Each line carries the complete state.

export interface ContainersLine {
  /** The container runtimes that respond. */
  readonly runtimes: readonly string[];
  readonly containers: readonly (readonly [name: string, address: string])[];
  /**
   * Cgroups of running containers without an address, which use the host's or another container's
   * network. Absent if there are none.
   */
  readonly cgroups?: readonly (readonly [name: string, path: string])[];
}

/** True for a container name that a Workload may contain. */
export const isContainerName = (name: string): boolean =>
  /^[a-zA-Z0-9][a-zA-Z0-9_.-]{0,127}$/.test(name);
