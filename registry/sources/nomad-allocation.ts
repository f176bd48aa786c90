// Schemas for the fields that we read from Nomad's HTTP API, and the conversion of one allocation
// to a discovered task. Pure. See https://developer.hashicorp.com/nomad/api-docs/allocations
import * as z from "zod";
import type { TaskProcesses } from "#agent/api/operator/discovered.ts";
import { subtractRanges } from "#agent/base/net/port-ranges.ts";
import { CGROUPS_MAX, isCgroupPath } from "#agent/contracts/hosts/cgroup-path.ts";
import { isContainerName } from "#agent/contracts/hosts/containers-line.ts";
import { advertisableAddress } from "#registry/catalog/addresses.ts";
import { listOf, mapOf } from "./go-json.ts";
import type { Task } from "./source.ts";
import {
  type FoundTask,
  foundNode,
  offersOf,
  PORT_LABEL,
  PORTS_PER_TASK_MAX,
  PROTOCOL_LABEL,
  portOf,
  serviceName,
  validLabels,
  withDefaultPort,
} from "./task-services.ts";

const meta = mapOf(z.string());

export const allocationStubs = listOf(
  z.object({
    ID: z.guid(),
    Namespace: z.string(),
    NodeID: z.string(),
    JobVersion: z.number(),
    DesiredStatus: z.string(),
    ClientStatus: z.string(),
    TaskStates: mapOf(z.object({ State: z.string() })),
    DeploymentStatus: z
      .object({ Healthy: z.boolean().nullish(), Canary: z.boolean().nullish() })
      .nullish(),
  }),
);
export const nodeStubs = listOf(
  z.object({
    ID: z.string(),
    Address: z.string(),
    NodeResources: z
      .object({ MinDynamicPort: z.int(), MaxDynamicPort: z.int() })
      .partial()
      .nullish(),
    ReservedResources: z
      .object({ Networks: z.object({ ReservedHostPorts: z.string() }).nullish() })
      .nullish(),
  }),
);
export const checkResults = mapOf(z.object({ Status: z.string() }));

const services = listOf(
  z.object({
    Name: z.string(),
    PortLabel: z.string().nullish(),
    AddressMode: z.string().nullish(),
    Provider: z.string().nullish(),
    Meta: meta,
    Checks: listOf(z.object({})),
  }),
);
const networkPorts = listOf(z.object({ Label: z.string(), Value: z.int(), To: z.int() }));
const group = z.object({
  Name: z.string(),
  Meta: meta,
  Services: services,
  Networks: listOf(z.object({ Mode: z.string().nullish(), ReservedPorts: networkPorts })),
  Tasks: listOf(
    z.object({
      Name: z.string(),
      Driver: z.string(),
      Lifecycle: z.object({}).nullish(),
      Config: z
        .object({ network_mode: z.unknown().optional(), ports: z.unknown().optional() })
        .nullish(),
      Services: services,
    }),
  ),
});
export const allocationDetail = z.object({
  Namespace: z.string(),
  TaskGroup: z.string(),
  Job: z.object({
    ID: z.string(),
    ParentID: z.string().nullish(),
    Meta: meta,
    TaskGroups: listOf(group),
  }),
  NetworkStatus: z.object({ Address: z.string() }).nullish(),
  AllocatedResources: z.object({
    Tasks: mapOf(
      z.object({
        Networks: listOf(
          z.object({ IP: z.string(), ReservedPorts: networkPorts, DynamicPorts: networkPorts }),
        ),
      }),
    ),
    Shared: z.object({
      Ports: listOf(
        z.object({ Label: z.string(), Value: z.int(), To: z.int(), HostIP: z.string() }),
      ),
    }),
  }),
});

export type Stub = z.infer<typeof allocationStubs>[number];
export type NodeStub = z.infer<typeof nodeStubs>[number];
export type Detail = z.infer<typeof allocationDetail>;
type Group = z.infer<typeof group>;

export interface AllocationContext {
  /** The address of the allocation's node. */
  readonly address: string;
  /** Undefined: use the Nomad namespace. */
  readonly namespace: string | undefined;
  readonly cgroupRoot: string;
  /** The result of Nomad's own checks. Undefined: it has none. */
  readonly isHealthy: boolean | undefined;
}

const groupOf = ({ Job, TaskGroup }: Detail): Group | undefined =>
  Job.TaskGroups.find(({ Name }) => Name === TaskGroup);

const servicesOf = (found: Group | undefined) => [
  ...(found?.Services ?? []).map((service) => ({ ...service, task: "" })),
  ...(found?.Tasks ?? []).flatMap(({ Name: task, Services }) =>
    Services.map((service) => ({ ...service, task })),
  ),
];

/** Checks of services whose provider is Consul are not counted: only Consul has their results. */
export const hasChecks = (detail: Detail): boolean =>
  servicesOf(groupOf(detail)).some((one) => one.Provider === "nomad" && one.Checks.length > 0);

/** Nomad gives out the dynamic ports that are not reserved. Its defaults apply to a bound of 0. */
export function foundNomadNode({
  ID,
  Address,
  NodeResources: all,
  ReservedResources,
}: NodeStub): FoundTask {
  const reserved = (ReservedResources?.Networks?.ReservedHostPorts ?? "")
    .split(",")
    .map((text) => text.split("-").map(Number))
    .map(([first = 0, last = first]) => [first || 0, last || 0] as const);
  const range = [all?.MinDynamicPort || 20_000, all?.MaxDynamicPort || 32_000] as const;
  const address = advertisableAddress(Address) ?? Address;
  return foundNode({ node: ID, address, portRanges: subtractRanges([range], reserved) });
}

/** Converts an allocation. Appends a note to `notes` for each service that is skipped. */
export function foundAllocation(
  stub: Stub,
  detail: Detail,
  context: AllocationContext,
  notes: string[],
): FoundTask {
  const { Job, Namespace, TaskGroup } = detail;
  const found = groupOf(detail);
  const ports = hostPortsOf(detail);
  const allocated = detail.AllocatedResources.Shared.Ports;
  const labels = [...Job.Meta, ...(found?.Meta ?? [])];
  const task: Task = {
    id: stub.ID,
    node: stub.NodeID,
    address:
      advertisableAddress(context.address) ??
      advertisableAddress(ports[0]?.HostIP ?? "") ??
      context.address,
    facts: { namespace: Namespace, job: Job.ParentID || Job.ID, group: TaskGroup },
    labels: validLabels(labels),
    isReady: isReady(stub, found, context.isHealthy),
    ports: ports.map(({ Label, Value }) => ({ name: Label, port: Value })),
    ...(allocated.length > ports.length && {
      portRanges: allocated.map(({ Value }) => [Value, Value] as const),
    }),
    ...processOf(stub.ID, found, context.cgroupRoot),
    ...(stub.ClientStatus === "pending" ? { isPending: true } : {}),
  };
  const offers = servicesOf(found).flatMap((service) => {
    const { Name, Meta, task: taskName } = service;
    const variables = new Map([
      ...["NOMAD_JOB_NAME", "NOMAD_JOB_ID"].map((variable) => [variable, Job.ID] as const),
      ["NOMAD_GROUP_NAME", TaskGroup],
      ["NOMAD_TASK_NAME", taskName],
      ["NOMAD_NAMESPACE", Namespace],
    ]);
    const name = Name.replace(
      /\$\{(\w+)\}/g,
      (whole, variable: string) => variables.get(variable) || whole,
    );
    const port = locate(service, ports, detail);
    if (port === undefined || name.includes("${")) {
      const why = port === undefined ? "it has no host port" : "its name has a variable";
      notes.push(`service ${name} of job ${Job.ID} is left out: ${why}`);
      return [];
    }
    const own = new Map([...labels, ...Meta]);
    const described = {
      ...port,
      isUdp: false,
      servicePort: portOf(own.get(PORT_LABEL)) ?? port.servicePort,
      protocol: own.get(PROTOCOL_LABEL),
    };
    const namespace = context.namespace ?? serviceName(Namespace);
    const to = { service: serviceName(name), namespace, owner: Namespace };
    return offersOf({ ...task, labels: validLabels(own) }, withDefaultPort([described]), to);
  });
  return { task, offers };
}

/** The group's ports, and those that older jobs request in a task's `resources`. */
function hostPortsOf(detail: Detail) {
  const { Shared, Tasks } = detail.AllocatedResources;
  const reserved = groupOf(detail)?.Networks.flatMap(({ ReservedPorts }) => ReservedPorts) ?? [];
  const ofGroup = Shared.Ports.slice(0, PORTS_PER_TASK_MAX).map((port) => ({
    ...port,
    task: "",
    isStatic: reserved.some(({ Label }) => Label === port.Label),
  }));
  const ofTasks = Tasks.flatMap(([task, { Networks }]) =>
    Networks.flatMap(({ IP: HostIP, ReservedPorts, DynamicPorts }) => [
      ...ReservedPorts.map((port) => ({ ...port, HostIP, task, isStatic: true })),
      ...DynamicPorts.map((port) => ({ ...port, HostIP, task, isStatic: false })),
    ]),
  );
  // Nomad repeats the tasks' ports among the shared ones, without their task and kind.
  const distinct = new Map(
    [...ofGroup, ...ofTasks].map((port) => [`${port.HostIP} ${port.Value}`, port]),
  );
  return [...distinct.values()]
    .filter(({ Value }) => portOf(`${Value}`) !== undefined)
    .slice(0, PORTS_PER_TASK_MAX);
}

/**
 * The address and port that other hosts dial for a service, and the number that all allocations
 * share. `address_mode = "alloc"` counts only in a CNI network, because the addresses of Nomad's own
 * bridge repeat on every node.
 */
function locate(
  { PortLabel, AddressMode, task }: ReturnType<typeof servicesOf>[number],
  ports: ReturnType<typeof hostPortsOf>,
  detail: Detail,
) {
  const name = PortLabel ?? "";
  const found = ports.find((port) => port.Label === name && ["", task].includes(port.task));
  const servicePort =
    found === undefined
      ? portOf(name)
      : (portOf(`${found.To}`) ?? (found.isStatic ? found.Value : undefined));
  if (AddressMode !== "alloc" || !groupOf(detail)?.Networks[0]?.Mode?.startsWith("cni/"))
    return found && { name, address: found.HostIP, port: found.Value, servicePort };
  const [address, port] = [detail.NetworkStatus?.Address, servicePort ?? found?.Value];
  return address && port ? { name, address, port, servicePort } : undefined;
}

/**
 * A stopping allocation still runs for its `shutdown_delay`. A deployment's health is set only
 * once, so checks take precedence. Nomad clears `Canary` when it promotes the allocation.
 */
function isReady(stub: Stub, found: Group | undefined, isHealthy: boolean | undefined): boolean {
  const states = new Map(stub.TaskStates);
  const isStarting = (found?.Tasks ?? []).some(
    ({ Name, Lifecycle }) => !Lifecycle && (states.get(Name)?.State ?? "pending") === "pending",
  );
  const isRunning = stub.ClientStatus === "running" && stub.DesiredStatus === "run";
  const { Healthy, Canary } = stub.DeploymentStatus ?? {};
  return isRunning && !isStarting && !Canary && (isHealthy ?? Healthy !== false);
}

/**
 * The cgroups, containers and network namespace in which the allocation's tasks may run. The agent
 * uses those that exist.
 */
function processOf(
  id: string,
  found: Group | undefined,
  cgroupRoot: string,
): TaskProcesses & Pick<Task, "problem"> {
  const tasks = (found?.Tasks ?? []).filter(({ Name }) => !Name.includes("/"));
  const isOnHost = (found?.Networks[0]?.Mode || "host") === "host";
  const inContainers = tasks.filter(({ Driver }) => Driver === "docker" || Driver === "podman");
  const nameOf = ({ Name }: { readonly Name: string }): string => `${Name}-${id}`;
  // The Docker driver holds a group's network namespace in a pause container. The other drivers use
  // /run/netns.
  const hasPause = !isOnHost && tasks.some(({ Driver }) => Driver === "docker");
  const containers = [...(hasPause ? [`nomad_init_${id}`] : []), ...inContainers.map(nameOf)]
    .filter(isContainerName)
    .slice(0, CGROUPS_MAX);
  // The main container is one to which Docker gave an address.
  const bridged = inContainers.filter(
    (task) => isOnHost && task.Config?.network_mode !== "host" && !task.Lifecycle,
  );
  const main = bridged.find(({ Config }) => Config?.ports !== undefined) ?? bridged[0];
  const container = containers.find((name) => main !== undefined && name === nameOf(main));
  const paths = (of: typeof tasks, ...patterns: readonly string[]): string[] =>
    of
      .flatMap(({ Name }) => patterns.map((one) => one.replace("*", () => `${id}.${Name}`)))
      .filter(isCgroupPath)
      .slice(0, CGROUPS_MAX);
  // Nomad 1.7 added the partitions under cgroup v2, and predictable names under cgroup v1. Before
  // that, v1 names were random.
  const ofVersion2 = ["", "share.slice/", "reserve.slice/"].map(
    (part) => `${cgroupRoot}/${part}*.scope`,
  );
  const ofVersion1 = `${cgroupRoot.replace(/\.slice$/, "")}/*`;
  const plain = tasks.filter((task) => !inContainers.includes(task));
  // In a group's own network, the address identifies all tasks.
  const isUnmatched =
    isOnHost && found?.Tasks.some((task) => paths([task], ofVersion1).length === 0);
  return {
    ...(isUnmatched
      ? { problem: "a task's name is not usable in firewall rules: use letters, digits and dashes" }
      : {}),
    ...(container === undefined
      ? { cgroups: paths(tasks, ...ofVersion2) }
      : { cgroups: [], container }),
    moreSelectors: {
      cgroups: paths(plain, ofVersion1, ...(container === undefined ? [] : ofVersion2)),
      containers: containers.filter((name) => name !== container),
      ...(isOnHost || hasPause ? {} : { networkNamespace: id }),
    },
  };
}
