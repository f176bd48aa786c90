// What `meshctl containers` tells the agent, as a line of JSON: everything that is known, each time.

export interface ContainersLine {
  /** Those that answer. */
  readonly runtimes: readonly string[];
  readonly containers: readonly (readonly [name: string, address: string])[];
  /** Of running containers without an address: they use the host's network or another container's. Absent: none, or an older helper. */
  readonly cgroups?: readonly (readonly [name: string, path: string])[];
}

/** Other names cannot be in a Workload. */
export const isContainerName = (name: string): boolean =>
  /^[a-zA-Z0-9][a-zA-Z0-9_.-]{0,127}$/.test(name);
