// Which tasks a TaskWorkload selects.

import type { TaskWorkloadSpec } from "../../agent/api/ironmesh/task-workload.ts";
import type { DiscoveredTask } from "../../agent/api/operator/discovered.ts";

type Wanted = { readonly [name: string]: string | undefined };

/** Mesos and Nomad have no fact in common, so a rule for one platform selects no task of the other. */
export const selectsTask = (
  { source, mesos, nomad, matchLabels = {} }: TaskWorkloadSpec,
  task: DiscoveredTask,
): boolean =>
  source === task.source &&
  holds({ ...mesos, ...nomad }, task.facts) &&
  holds(matchLabels, task.labels);

const holds = (wanted: Wanted, given: Wanted): boolean =>
  Object.entries(wanted).every(([name, value]) => given[name] === value);
