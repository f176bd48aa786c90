// Converts one Mesos task to a discovered task: its ports, labels, readiness and container. Pure.
// Follows Marathon's conventions: app labels are the task's labels, and the port labels
// `network-scope`, `network-name` and `VIP_n` are on the discovery ports.
import { isCgroupPath } from "../../agent/base/net/cgroup-path.ts";
import type { ContainerId, MesosLabels, MesosStatus, MesosTask } from "./mesos-messages.ts";
import type { Task } from "./source.ts";
import {
  type FoundTask,
  offersOf,
  PORT_LABEL,
  PORTS_PER_TASK_MAX,
  PROTOCOL_LABEL,
  portOf,
  SERVICE_LABEL,
  serviceName,
  type TaskPort,
  validLabels,
} from "./task-services.ts";

/**
 * A task with the latest values from its statuses. A status that lacks a field does not erase it.
 */
export interface TrackedTask {
  readonly info: MesosTask;
  state: string;
  isHealthy: boolean | undefined;
  container: MesosStatus["container_status"];
}

export interface TaskContext {
  /** The address of the task's Mesos agent. */
  readonly address: string;
  readonly principal: string | undefined;
  readonly namespace: string;
  readonly cgroupRoot: string;
}

/** Task ids are unique only within a framework. */
export const mesosTaskId = (framework: string, task: string): string => `${framework}/${task}`;

export function foundTask(tracked: TrackedTask, context: TaskContext): FoundTask {
  const { info, state, isHealthy } = tracked;
  const { discovery, name } = info;
  const frameworkId = info.framework_id.value;
  const version = discovery?.version === undefined ? [] : [["version", discovery.version] as const];
  const labels = new Map([...version, ...pairsOf(discovery?.labels), ...pairsOf(info.labels)]);
  const ports = portsOf(tracked, labels, context.address);
  const { principal, namespace } = context;
  const task: Task = {
    id: mesosTaskId(frameworkId, info.task_id.value),
    node: info.agent_id.value,
    address: context.address,
    facts: {
      frameworkId,
      name: name.slice(0, 512),
      ...(principal === undefined ? {} : { principal }),
    },
    labels: validLabels(labels),
    isReady: state === "TASK_RUNNING" && (isHealthy ?? info.health_check === undefined),
    ports: hostPortsOf(info, ports),
    ...processOf(tracked, context.cgroupRoot),
  };
  const named = labels.get(SERVICE_LABEL);
  const byService = Map.groupBy(ports, ({ vip }) => vip ?? named ?? discovery?.name);
  const offers = [...byService].flatMap(([service, own]) =>
    service === undefined
      ? []
      : offersOf(task, own, {
          service: serviceName(service),
          namespace,
          owner: principal ?? frameworkId,
        }),
  );
  return { task, offers };
}

const pairsOf = (given: MesosLabels): (readonly [string, string])[] =>
  (given?.labels ?? []).map(({ key, value }) => [key, value]);

interface MesosPort extends TaskPort {
  readonly isOfHost: boolean;
  /** The service that a `VIP_n` label names. */
  readonly vip: string | undefined;
}

const allocatedRanges = ({ resources }: MesosTask) =>
  resources.flatMap(({ name, ranges }) => (name === "ports" ? (ranges?.range ?? []) : []));

/** The ports of the discovery info, or else the allocated ones. */
function listedPorts(info: MesosTask) {
  const listed = info.discovery?.ports?.ports ?? [];
  const allocated = allocatedRanges(info).flatMap(({ begin, end }) =>
    Array.from({ length: Math.min(end - begin + 1, PORTS_PER_TASK_MAX) }, (_, i) => begin + i),
  );
  const all: typeof listed = listed.length > 0 ? listed : allocated.map((number) => ({ number }));
  return all.filter(({ number }) => portOf(`${number}`) !== undefined).slice(0, PORTS_PER_TASK_MAX);
}

function portsOf(
  { info, container }: TrackedTask,
  labels: ReadonlyMap<string, string>,
  agentAddress: string,
): MesosPort[] {
  const listed = listedPorts(info);
  // Marathon lists a `udp,tcp` port twice, and its labels count it once.
  const numbers = [...new Set(listed.map(({ number }) => number))];
  const mappings = [
    ...(info.container?.docker?.port_mappings ?? []),
    ...(info.container?.network_infos.flatMap((one) => one.port_mappings) ?? []),
  ];
  return listed.flatMap(({ number: port, name: given, protocol: transport, labels: ofPort }) => {
    const own = new Map(pairsOf(ofPort));
    const index = numbers.indexOf(port);
    const name = given?.slice(0, 63) || `port${index}`;
    const setting = (key: string) =>
      own.get(key) ?? labels.get(`${key}.${name}`) ?? (index === 0 ? labels.get(key) : undefined);
    const isOfHost = own.get("network-scope") !== "container";
    const address = isOfHost ? agentAddress : addressIn(container, own.get("network-name"));
    if (address === undefined) return [];
    const vip = [...own].find(([key]) => /^VIP_\d+$/.test(key))?.[1];
    const [, vipName, vipPort] = /^\/?([a-z][^:]*):(\d+)$/i.exec(vip ?? "") ?? [];
    const inner = mappings.find((one) => one.host_port === port)?.container_port;
    return {
      name,
      address,
      port,
      isOfHost,
      vip: vipName,
      wanted:
        portOf(setting(PORT_LABEL)) ?? portOf(vipPort) ?? portOf(inner === port ? "" : `${inner}`),
      protocol: setting(PROTOCOL_LABEL) ?? labels.get(`HAPROXY_${index}_MODE`),
      isUdp: transport?.toLowerCase() === "udp",
    };
  });
}

function addressIn(container: TrackedTask["container"], network: string | undefined) {
  const networks = container?.network_infos ?? [];
  const found = networks.find(({ name }) => name === network) ?? networks[0];
  return found?.ip_addresses[0]?.ip_address;
}

/**
 * Only allocated ports count. A framework can write any number into its discovery info, but the
 * master checks `resources`.
 */
function hostPortsOf(info: MesosTask, ports: readonly MesosPort[]): Task["ports"] {
  const ranges = allocatedRanges(info);
  const allocated = ports.filter(
    ({ isOfHost, port }) =>
      isOfHost && ranges.some(({ begin, end }) => begin <= port && port <= end),
  );
  return [...new Map(allocated.map(({ name, port }) => [port, { name, port }])).values()];
}

/**
 * The Mesos containerizer creates the cgroup ROOT/ID, with a pod's tasks below it. The Docker
 * containerizer names its container `mesos-ID` (src/slave/containerizer/mesos/paths.cpp and
 * docker.cpp).
 */
function processOf(
  { info, container }: TrackedTask,
  cgroupRoot: string,
): Pick<Task, "cgroups" | "container"> {
  let id: ContainerId | undefined = container?.container_id;
  while (id?.parent !== undefined) id = id.parent;
  // Mesos agents generate UUIDs. An executor could report another id, such as `agent`, which is the
  // cgroup of the Mesos agent itself.
  if (id === undefined || !/^[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}$/.test(id.value))
    return { cgroups: [] };
  if (info.container?.type === "DOCKER") return { cgroups: [], container: `mesos-${id.value}` };
  return { cgroups: [`${cgroupRoot}/${id.value}`].filter(isCgroupPath) };
}
