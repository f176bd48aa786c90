// Converts a Mesos task, or all tasks of one Marathon pod, to a discovered task. Pure. The names and
// ids follow Marathon's TaskBuilder.scala, TaskGroupBuilder.scala and Task.scala. See
// docs/design/sources.md.
import { isCgroupPath } from "#agent/contracts/hosts/cgroup-path.ts";
import type { Task } from "#registry/sources/source.ts";
import {
  type FoundTask,
  offersOf,
  PORTS_PER_TASK_MAX,
  SERVICE_LABEL,
  serviceName,
  type TaskPort,
  validLabels,
  withDefaultPort,
} from "#registry/sources/task-services.ts";
import { type ContainerId, type MesosTask, pairsOf, type TrackedTask } from "./mesos-messages.ts";
import { type MesosPort, portRangesOf, portsOf } from "./mesos-ports.ts";

const UUID = "[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}";
const CONTAINER_ID = new RegExp(`^${UUID}$`);
/** The part of a Marathon task id after the path of its app or pod. */
const INSTANCE_SUFFIX = new RegExp(`^\\.(?:instance-|marathon-)?${UUID}(?:\\.|$)`);

export interface TaskContext {
  /** The address of the task's Mesos agent. */
  readonly address: string;
  readonly agentPort: number;
  readonly principal: string | undefined;
  readonly namespace: string;
  readonly cgroupRoot: string;
  /** The container ids that Mesos' own executors reported. */
  readonly builtInContainers: ReadonlySet<string | undefined>;
}

/** `group` has one task, or the tasks of one pod in any order. It is never empty. */
export function foundTask(group: readonly TrackedTask[], context: TaskContext): FoundTask {
  const { address, agentPort, principal, namespace } = context;
  // A snapshot lists tasks in no fixed order.
  const members = group.toSorted((a, b) => (a.info.name < b.info.name ? -1 : 1));
  const { info, executor, groupId } = members[0] as TrackedTask;
  const frameworkId = info.framework_id.value;
  const labels = new Map([
    ...members.flatMap((member) => labelsOf(member.info)),
    ...(isInPod(info) ? pairsOf(executor?.labels) : []),
  ]);
  const ports = portsOf(members, labels, address);
  const allocated = ports.filter(({ isAllocated }) => isAllocated);
  const unfinished = members.filter(({ state }) => state !== "TASK_FINISHED");
  const task: Task = {
    id: groupId,
    node: info.agent_id.value,
    address,
    agentPort,
    facts: { frameworkId, ...namesOf(info), ...(principal === undefined ? {} : { principal }) },
    labels: validLabels(labels),
    isReady: unfinished.every(isReady),
    ports: [...new Map(allocated.map(({ name, port }) => [port, { name, port }])).values()],
    portRanges: portRangesOf([
      ...members.flatMap((one) => one.info.resources),
      ...(executor?.resources ?? []),
    ]),
    ...processOf(members, context),
    ...(isInPod(info) && executor === undefined
      ? { problem: "the master does not show its executor: check the ACL view_executors" }
      : {}),
  };
  const services = servicesOf(labels.get(SERVICE_LABEL) ?? info.discovery?.name, ports);
  const offers = [...services].flatMap(([service, own]) =>
    offersOf(task, own, { service, namespace, owner: principal ?? frameworkId }),
  );
  return { task, offers };
}

/** Marathon generates executor ids. That of an app with a custom executor begins with `marathon-`. */
export const isInPod = ({ executor_id }: MesosTask): boolean =>
  executor_id?.value.startsWith("instance-") === true;

/** True if the task's author may have written the program that reports its status. */
export const hasCustomExecutor = ({ info, executor }: TrackedTask): boolean =>
  info.executor_id !== undefined && executor?.type !== "DEFAULT";

/** The id of the outermost container, which is the executor's. Undefined: not reported yet. */
export function rootContainerOf({ container }: TrackedTask): string | undefined {
  let id: ContainerId | undefined = container?.container_id;
  while (id?.parent !== undefined) id = id.parent;
  return id?.value;
}

const isReady = ({ state, isHealthy, info }: TrackedTask): boolean =>
  state === "TASK_RUNNING" && (isHealthy ?? info.health_check === undefined);

const labelsOf = ({ discovery, labels }: MesosTask) => [
  ...(discovery?.version === undefined ? [] : [["version", discovery.version] as const]),
  ...pairsOf(discovery?.labels),
  ...pairsOf(labels),
];

/**
 * Marathon authorizes by path, so each selectable name must belong to exactly one path. Two task
 * names do not: that of a pod's container, and that of /api.shop, which /shop/api has too.
 */
function namesOf(info: MesosTask): Task["facts"] {
  const path = marathonPathOf(info);
  if (isInPod(info)) return path === undefined ? {} : { pod: path };
  const name = info.name.slice(0, 512);
  if (path === undefined) return { name };
  return path.includes(".") ? { app: path } : { app: path, name };
}

/**
 * A task id of /shop/api begins with `shop_api`, and its discovery name is `api.shop`. That name's
 * length marks the end of the path, because a path can imitate the rest of an id.
 */
function marathonPathOf({ task_id: { value: id }, discovery }: MesosTask): string | undefined {
  const name = discovery?.name ?? "";
  const segments = id.slice(0, name.length).split("_");
  const isMarathon =
    segments.toReversed().join(".") === name && INSTANCE_SUFFIX.test(id.slice(name.length));
  return isMarathon ? `/${segments.join("/")}` : undefined;
}

/**
 * Ports by service name. The task's own service has all ports, and each VIP adds one port to the
 * service that it names. If that is the task's own service, the VIP keeps its number.
 */
function servicesOf(own: string | undefined, ports: readonly MesosPort[]): Map<string, TaskPort[]> {
  const vips = ports
    .flatMap((port) => port.vips.map((vip) => ({ ...port, ...vip })))
    .slice(0, PORTS_PER_TASK_MAX);
  const services: Map<string, TaskPort[]> = Map.groupBy(vips, ({ service }) => service);
  if (own === undefined) return services;
  const claimed = services.get(serviceName(own)) ?? [];
  const unclaimed = withDefaultPort(ports).filter(
    ({ servicePort, isUdp }) =>
      !claimed.some((vip) => vip.servicePort === servicePort && vip.isUdp === isUdp),
  );
  services.delete(serviceName(own));
  return new Map([[serviceName(own), [...unclaimed, ...claimed]], ...services]);
}

/**
 * The Mesos containerizer creates the cgroup ROOT/ID, with a pod's tasks below it. The Docker
 * containerizer names its container `mesos-ID` (src/slave/containerizer/mesos/paths.cpp and
 * docker.cpp).
 */
function processOf(
  members: readonly TrackedTask[],
  { cgroupRoot, builtInContainers }: TaskContext,
): Pick<Task, "cgroups" | "container" | "isPending" | "problem"> {
  const started = members.find((member) => rootContainerOf(member) !== undefined);
  if (started === undefined)
    return members.some(({ state }) => state === "TASK_RUNNING")
      ? { cgroups: [], problem: "Mesos reports no container for it: check the Mesos agent's log" }
      : { cgroups: [], isPending: true };
  const id = rootContainerOf(started) ?? "";
  // Mesos agents generate UUIDs, but pass on the id that an executor reports. That could be `agent`,
  // the cgroup of the Mesos agent itself.
  if (!CONTAINER_ID.test(id) || (hasCustomExecutor(started) && builtInContainers.has(id)))
    return { cgroups: [], problem: "its executor reports a foreign container: fix the executor" };
  const { type } = started.executor?.container ?? started.info.container ?? {};
  if (type === "DOCKER") return { cgroups: [], container: `mesos-${id}` };
  return { cgroups: [`${cgroupRoot}/${id}`].filter(isCgroupPath) };
}
