// Finds the hosts on which a new task may get an identity. Their agents hold its connections until
// they know.
import { readTaskWorkload } from "#agent/api/resource.ts";
import { MESOS_AGENT_PORT, type TaskHost, taskIdOf } from "#agent/base/task-host.ts";
import { grantedRules, selectsTask } from "#registry/catalog/task-selection.ts";
import type { MeshState } from "#registry/store/store.ts";

/** By the name of a source: its `cgroupRoot`. */
export type CgroupRoots = ReadonlyMap<string, string>;

/** Keeps the unit small. The connections of further tasks wait until their timeout. */
const UNSELECTED_MAX = 4_096;

/** Pure. The result is keyed by host name. */
export function taskHosts(state: MeshState, roots: CgroupRoots): ReadonlyMap<string, TaskHost> {
  const found = new Map<string, TaskHost>();
  if (roots.size === 0) return found;
  const rules = state.resources.flatMap(({ document }) =>
    document.kind === "TaskWorkload" ? document : [],
  );
  const tasksAt = Map.groupBy(state.tasks ?? [], ({ address }) => address);
  for (const host of state.hosts) {
    const cgroupRoots = grantedRules(rules, host).flatMap(({ source }) => roots.get(source) ?? []);
    if (cgroupRoots.length === 0) continue;
    const tasks = host.addresses.flatMap((address) => tasksAt.get(address) ?? []);
    const agentPorts = tasks.flatMap(({ agentPort }) => agentPort ?? []);
    const unselected = tasks
      .filter((task) => !rules.some((rule) => selectsTask(readTaskWorkload(rule), task)))
      .flatMap(({ container, cgroups, id }) => taskIdOf(container ?? cgroups[0] ?? id) ?? []);
    found.set(host.name, {
      cgroupRoots: [...new Set(cgroupRoots)],
      unselected: unselected.slice(0, UNSELECTED_MAX),
      agentPorts: [...new Set([MESOS_AGENT_PORT, ...agentPorts])],
    });
  }
  return found;
}
