// Finds what release 0.1.0 leaves working on this host, and this one closes (cli/upgrade-check/).
import { existsSync } from "node:fs";
import type { AgentOptions } from "#agent/api/options/agent-options.ts";
import { isInRanges } from "#agent/base/net/port-ranges.ts";
import { taskIdOf } from "#agent/contracts/hosts/task-host.ts";
import { cgroupMounts, readCgroup } from "#agent/os/host/cgroup.ts";
import { knownUidOf, usesDirectory } from "#agent/os/host/host-users.ts";
import { ListeningSockets } from "#agent/os/host/listening.ts";
import { hasOnlyCgroupV1 } from "#agent/os/host/slice.ts";
import { isUntraceable, servicePorts, TaskCgroups } from "#agent/os/host/task-cgroups.ts";
import { hostRunner } from "#agent/os/process/exec.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import { cgroupsOf, containersOf } from "#agent/policy/lookup/process-selectors.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { tasksOf } from "./redirect-input.ts";

export interface Closures {
  /** Undeclared ports of selected tasks, and of other listeners in a platform's range. */
  readonly ports: readonly number[];
  /** The cgroups of tasks that no source has reported for a minute. */
  readonly unknownTasks: readonly string[];
  /** The Workloads (`NAMESPACE/NAME`) whose processes this host cannot tell from others. */
  readonly unmatched: readonly string[];
}

export async function findClosures(snapshot: Snapshot, options: AgentOptions): Promise<Closures> {
  const { workloads, taskHost } = snapshot;
  const listening = new ListeningSockets();
  const { taskPorts } = tasksOf(snapshot, { servicePorts: (all) => servicePorts(listening, all) });
  const { ranges = [], open = [], closed = [] } = taskPorts ?? {};
  const declared = workloads.flatMap(({ ports }) => ports.map(({ appPort }) => appPort));
  const others = listening
    .cgroupIds()
    .map(({ port }) => port)
    .filter((port) => isInRanges(ranges, port) && !isInRanges(open, port));
  const ports = [...others, ...closed.flat()].filter(
    (port) =>
      port !== 22 &&
      !declared.includes(port) &&
      !isInRanges([[14_481, 15_999], ...options.defaultDenyPorts], port),
  );
  const known = taskHost?.selected?.concat(taskHost.unselected);
  const unknown = new TaskCgroups().list(
    { roots: taskHost?.cgroupRoots ?? [], paths: [] },
    (path, ageMs) => {
      const id = taskIdOf(path);
      return id !== undefined && ageMs > 60_000 && known?.includes(id) === false;
    },
  );
  const unmatched: string[] = [];
  for (const workload of workloads)
    if (await isUnmatched(workload, options))
      unmatched.push(`${workload.namespace}/${workload.name}`);
  return { ports: [...new Set(ports)], unknownTasks: unknown.map(({ path }) => path), unmatched };
}

async function isUnmatched(workload: LocalWorkload, options: AgentOptions): Promise<boolean> {
  const { selector } = workload;
  if (selector.is === "slice") return hasOnlyCgroupV1();
  if (selector.is === "user") {
    if (knownUidOf(selector.user) !== undefined || !usesDirectory()) return false;
    return (await hostRunner().run(["getent", "passwd", "--", selector.user])).code !== 0;
  }
  if (containersOf(workload).length > 0 && !existsSync(options.containersSocket)) return true;
  if (isUntraceable(workload, cgroupMounts())) return true;
  const { freezer } = cgroupMounts();
  return cgroupsOf(workload).some(
    (path) => freezer && existsSync(`${freezer}/${path}`) && !readCgroup(path),
  );
}
