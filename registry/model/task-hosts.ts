// Finds the hosts on which a selected task may start. Their agents close a new task's ports, and hold its
// connections, until they know whether it is selected.
import type { DiscoveredTask } from "#agent/api/operator/discovered.ts";
import { readTaskWorkload } from "#agent/api/resource.ts";
import {
  MESOS_AGENT_PORT,
  type TaskHost,
  type TaskPorts,
  taskIdOf,
} from "#agent/contracts/hosts/task-host.ts";
import { grantedRules, selectsTask } from "#registry/catalog/task-selection.ts";
import type { MeshState } from "#registry/store/store.ts";

/** By the name of a source: its `cgroupRoot`. */
export type CgroupRoots = ReadonlyMap<string, string>;

/** Keeps the unit small. Further tasks stay unknown to their host. */
const TASKS_PER_HOST_MAX = 4_096;

/** Pure. The result is keyed by host name. */
export function taskHosts(
  state: Pick<MeshState, "resources" | "hosts" | "tasks">,
  roots: CgroupRoots,
): ReadonlyMap<string, TaskHost> {
  const found = new Map<string, TaskHost>();
  const rules = state.resources.flatMap(({ document }) =>
    document.kind === "TaskWorkload" ? document : [],
  );
  if (rules.length === 0) return found;
  const specs = rules.map(readTaskWorkload);
  const rowsAt = Map.groupBy(state.tasks ?? [], ({ address }) => address);
  for (const host of state.hosts) {
    const rows = host.addresses.flatMap((address) => rowsAt.get(address) ?? []);
    const nodes = rows.filter(
      (row) => row.isNode && specs.some(({ source }) => source === row.source),
    );
    const cgroupRoots = [...grantedRules(rules, host), ...nodes].flatMap(
      ({ source }) => roots.get(source) ?? [],
    );
    if (cgroupRoots.length + nodes.length === 0) continue;
    const { selected = [], unselected = [] } = Object.groupBy(
      rows.filter(({ isNode }) => !isNode),
      (task) => (specs.some((spec) => selectsTask(spec, task)) ? "selected" : "unselected"),
    );
    const ports: TaskPorts = {
      ranges: portsOf(nodes),
      open: portsOf(unselected),
      openByTask: Object.fromEntries(
        unselected
          .slice(0, TASKS_PER_HOST_MAX)
          .flatMap((task) => idsOf([task]).map((id) => [id, portsOf([task])])),
      ),
      closed: portsOf(selected),
      hasStaticPorts: nodes.some(({ agentPort }) => agentPort === undefined),
    };
    found.set(host.name, {
      cgroupRoots: [...new Set(cgroupRoots)],
      unselected: idsOf(unselected),
      selected: idsOf(selected),
      agentPorts: [
        ...new Set([MESOS_AGENT_PORT, ...rows.flatMap(({ agentPort }) => agentPort ?? [])]),
      ],
      ...(nodes.length > 0 && { ports }),
    });
  }
  return found;
}

const idsOf = (tasks: readonly DiscoveredTask[]): string[] =>
  tasks
    .flatMap(({ container, cgroups, id }) => taskIdOf(container ?? cgroups[0] ?? id) ?? [])
    .slice(0, TASKS_PER_HOST_MAX);

const portsOf = (tasks: readonly DiscoveredTask[]): TaskPorts["ranges"] =>
  tasks.flatMap(
    ({ portRanges, ports }) => portRanges ?? ports.map(({ port }) => [port, port] as const),
  );
