// Matches discovered tasks against a TaskWorkload's selector.

import type { TaskWorkloadSpec } from "#agent/api/ironmesh/task-workload.ts";
import type { DiscoveredTask } from "#agent/api/operator/discovered.ts";

type Selector = { readonly [name: string]: string | undefined };

/**
 * Mesos and Nomad share no attribute, so a selector for one platform matches no task of the other.
 */
export const selectsTask = (
  { source, mesos, nomad, matchLabels = {} }: TaskWorkloadSpec,
  task: DiscoveredTask,
): boolean =>
  source === task.source &&
  matches({ ...mesos, ...nomad }, task.facts) &&
  matches(matchLabels, task.labels);

const matches = (wanted: Selector, given: Selector): boolean =>
  Object.entries(wanted).every(([name, value]) => given[name] === value);
