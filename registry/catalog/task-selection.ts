// Matches discovered tasks against a TaskWorkload's selector.

import type { TaskWorkloadSpec } from "#agent/api/ironmesh/task-workload.ts";
import type { DiscoveredTask } from "#agent/api/operator/discovered.ts";
import { readTaskWorkload } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";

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

/** The TaskWorkloads among `rules` whose account the host is granted. */
export const grantedRules = (
  rules: readonly ResourceDocument[],
  host: { readonly serviceAccounts: readonly string[] },
): TaskWorkloadSpec[] =>
  rules.flatMap((rule) => {
    const spec = readTaskWorkload(rule);
    return host.serviceAccounts.includes(`${rule.metadata.namespace}/${spec.serviceAccount}`)
      ? spec
      : [];
  });
