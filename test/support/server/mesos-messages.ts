// Messages of a Mesos master with Marathon's tasks, for the stub master and for unit tests. In the
// full tier, wire() validates each against Mesos' own protobuf files.
import { createHash } from "node:crypto";
import { MesosProtobuf } from "./mesos-protobuf.ts";

type Labels = Readonly<Record<string, string>>;

export interface TestPort {
  readonly number: number;
  readonly name?: string;
  readonly protocol?: string;
  readonly labels?: Labels;
}

export interface TestTask {
  readonly id: string;
  /** Marathon's: `api.shop` for the app /shop/api. */
  readonly name: string;
  /** Address of its agent, which is the agent's id too. */
  readonly agent: string;
  /** Principal of its framework, whose id is `PRINCIPAL-id`. Default `marathon`. */
  readonly principal?: string;
  /** Default TASK_RUNNING. */
  readonly state?: string;
  readonly ports?: readonly TestPort[];
  /** Default: those of `ports`. */
  readonly allocated?: readonly number[];
  readonly labels?: Labels;
  readonly hasCheck?: boolean;
  readonly healthy?: boolean | undefined;
  readonly containerIp?: string;
  /** Default: `name`. */
  readonly discoveryName?: string;
  /** Fields of its ExecutorInfo. Absent: it is a command task. */
  readonly executor?: Readonly<Record<string, unknown>>;
  /** Replaces fields of the Task message. */
  readonly fields?: object;
  /** Default: containerOf(id). */
  readonly containerId?: object;
}

const platforms = process.env["IRONMESH_PLATFORMS"];
/** Undefined outside the large tier. */
export const PROTOBUF = platforms === undefined ? undefined : new MesosProtobuf(platforms);

/** The message without empty lists, most of which Mesos omits. Throws if it does not fit the protobuf type. */
export function wire(type: "Event" | "Response", message: object): string {
  const text = JSON.stringify(message, (_, value: unknown) =>
    Array.isArray(value) && value.length === 0 ? undefined : value,
  );
  const mistakes = PROTOBUF?.mistakes(`mesos.v1.master.${type}`, JSON.parse(text)) ?? [];
  if (mistakes.length > 0) throw new Error(mistakes.join("\n"));
  return text;
}

/** A UUID, as agents make for containers. It differs between test runs that share a machine. */
export const containerOf = (task: string): string =>
  createHash("md5")
    .update(`${process.pid} ${task}`)
    .digest("hex")
    .replace(/^(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");

export const portResources = (ports: readonly number[]) => {
  const range = ports.map((number) => ({ begin: number, end: number }));
  return range.length === 0 ? [] : [{ name: "ports", type: "RANGES", ranges: { range } }];
};

/** The path of an app or pod, as Marathon writes it into ids and into names. */
export const safePath = (id: string): string => id.slice(1).replaceAll("/", "_");
export const hostname = (id: string): string => id.slice(1).split("/").reverse().join(".");

export const marathonApp = (id: string, task: Omit<TestTask, "id" | "name">): TestTask => ({
  ...task,
  id: `${safePath(id)}.instance-${containerOf(id)}._app.1`,
  name: hostname(id),
});

/** One task for each container. The executor has the ports and the pod's labels. */
export function marathonPod(
  id: string,
  containers: readonly Omit<TestTask, "id">[],
  labels?: Labels,
): TestTask[] {
  const uuid = containerOf(id);
  const allocated = containers.flatMap(({ ports = [] }) => ports.map(({ number }) => number));
  const executor = {
    type: "DEFAULT",
    executor_id: { value: `instance-${safePath(id)}.${uuid}` },
    resources: portResources(allocated),
    labels: labelsOf(labels),
  };
  return containers.map((container) => ({
    id: `${safePath(id)}.instance-${uuid}.${container.name}.1`,
    discoveryName: hostname(id),
    containerId: { value: uuid },
    allocated: [],
    ...container,
    executor: { ...executor, ...container.executor },
  }));
}

/** The executors of these tasks, as in GET_EXECUTORS. */
export function executorsOf(tasks: readonly TestTask[]) {
  const all = tasks.flatMap((task) =>
    task.executor === undefined
      ? []
      : {
          agent_id: { value: task.agent },
          executor_info: { ...task.executor, framework_id: frameworkId(task) },
        },
  );
  return { executors: [...new Map(all.map((entry) => [JSON.stringify(entry), entry])).values()] };
}

export const labelsOf = (labels: Labels = {}) => ({
  labels: Object.entries(labels).map(([key, value]) => ({ key, value })),
});
const frameworkId = ({ principal = "marathon" }: Pick<TestTask, "principal">) => ({
  value: `${principal}-id`,
});

function statusOf({
  id,
  agent,
  state = "TASK_RUNNING",
  healthy,
  containerIp,
  containerId,
}: TestTask) {
  return {
    task_id: { value: id },
    state,
    source: "SOURCE_EXECUTOR",
    agent_id: { value: agent },
    timestamp: 1_750_000_000.25,
    healthy,
    reason: healthy === undefined ? undefined : "REASON_TASK_HEALTH_CHECK_STATUS_UPDATED",
    container_status: {
      container_id: containerId ?? { value: containerOf(id) },
      network_infos: [{ ip_addresses: [{ protocol: "IPv4", ip_address: containerIp ?? agent }] }],
    },
  };
}

export function taskOf(task: TestTask) {
  const { id, name, agent, state = "TASK_RUNNING", ports = [] } = task;
  const { allocated = ports.map(({ number }) => number) } = task;
  return {
    name,
    task_id: { value: id },
    framework_id: frameworkId(task),
    state,
    agent_id: { value: agent },
    executor_id: task.executor?.["executor_id"],
    resources: [
      { name: "cpus", type: "SCALAR", scalar: { value: 0.1 } },
      ...portResources(allocated),
    ],
    statuses: state === "TASK_STAGING" ? [] : [statusOf(task)],
    labels: labelsOf(task.labels),
    discovery: {
      visibility: "FRAMEWORK",
      name: task.discoveryName ?? name,
      ports: {
        ports: ports.map((port) => ({ protocol: "tcp", ...port, labels: labelsOf(port.labels) })),
      },
    },
    health_check: task.hasCheck ? { type: "TCP", tcp: { port: ports[0]?.number } } : undefined,
    ...task.fields,
  };
}

const agentInfo = (address: string) => ({
  hostname: "only-the-cluster-resolves.this",
  port: 5051,
  id: { value: address },
  // As in test/e2e/support/mesos.ts.
  resources: [{ name: "ports", type: "RANGES", ranges: { range: [{ begin: 1025, end: 32_000 }] } }],
});
const agentOf = (address: string) => ({
  agent_info: agentInfo(address),
  active: true,
  version: "1.11.0",
  pid: `slave(1)@${address}:5051`,
});
const frameworkInfo = (principal: string) => ({
  user: "root",
  name: "marathon",
  principal,
  id: frameworkId({ principal }),
});
const frameworkOf = (principal: string) => ({
  framework_info: frameworkInfo(principal),
  active: true,
  connected: true,
  recovered: false,
});

export interface TestCluster {
  readonly tasks: readonly TestTask[];
  readonly agents: readonly string[];
  readonly principals?: readonly string[];
  /** Agents that have not registered with this leader yet. */
  readonly recovered?: readonly string[];
  readonly heartbeatSeconds?: number;
}

export const EVENTS = {
  subscribed: ({
    tasks,
    agents,
    principals = ["marathon"],
    recovered = [],
    heartbeatSeconds = 15,
  }: TestCluster) => ({
    type: "SUBSCRIBED",
    subscribed: {
      get_state: {
        get_tasks: { tasks: tasks.map(taskOf) },
        get_executors: executorsOf(tasks),
        get_frameworks: { frameworks: principals.map(frameworkOf) },
        get_agents: { agents: agents.map(agentOf), recovered_agents: recovered.map(agentInfo) },
      },
      heartbeat_interval_seconds: heartbeatSeconds,
    },
  }),
  taskAdded: (task: TestTask) => ({ type: "TASK_ADDED", task_added: { task: taskOf(task) } }),
  taskUpdated: (task: TestTask) => ({
    type: "TASK_UPDATED",
    task_updated: {
      framework_id: frameworkId(task),
      status: statusOf(task),
      state: task.state ?? "TASK_RUNNING",
    },
  }),
  agentAdded: (address: string) => ({
    type: "AGENT_ADDED",
    agent_added: { agent: agentOf(address) },
  }),
  agentRemoved: (value: string) => ({
    type: "AGENT_REMOVED",
    agent_removed: { agent_id: { value } },
  }),
  frameworkAdded: (principal: string) => ({
    type: "FRAMEWORK_ADDED",
    framework_added: { framework: frameworkOf(principal) },
  }),
  frameworkRemoved: (principal: string) => ({
    type: "FRAMEWORK_REMOVED",
    framework_removed: { framework_info: frameworkInfo(principal) },
  }),
};
