// The fields that we read of Nomad's HTTP API, and one allocation in the mesh's terms. Pure.
// https://developer.hashicorp.com/nomad/api-docs/allocations
import * as z from "zod";
import type { TaskProcesses } from "../../agent/api/operator/discovered.ts";
import { CGROUPS_MAX, isCgroupPath } from "../../agent/base/net/cgroup-path.ts";
import { isContainerName } from "../../agent/base/net/containers-line.ts";
import { advertisableAddress } from "../catalog/addresses.ts";
import type { Task } from "./source.ts";
import {
  type FoundTask,
  offersOf,
  PORT_LABEL,
  PORTS_PER_TASK_MAX,
  PROTOCOL_LABEL,
  portOf,
  serviceName,
  validLabels,
} from "./task-services.ts";

/** Go writes an empty list or map as null. */
const listOf = <T extends z.ZodType>(item: T) =>
  z
    .array(item)
    .nullish()
    .transform((given) => given ?? []);
const mapOf = <T extends z.ZodType>(item: T) =>
  z
    .record(z.string(), item)
    .nullish()
    .transform((given) => Object.entries(given ?? {}));
const meta = mapOf(z.string());

export const allocationStubs = listOf(
  z.object({
    ID: z.guid(),
    NodeID: z.string(),
    JobVersion: z.number(),
    DesiredStatus: z.string(),
    ClientStatus: z.string(),
    TaskStates: mapOf(z.object({ State: z.string() })),
    DeploymentStatus: z.object({ Healthy: z.boolean().nullish() }).nullish(),
  }),
);
export const nodeStubs = listOf(z.object({ ID: z.string(), Address: z.string() }));
export const checkResults = mapOf(z.object({ Status: z.string() }));

const services = listOf(
  z.object({
    Name: z.string(),
    PortLabel: z.string().nullish(),
    Provider: z.string().nullish(),
    Meta: meta,
    Checks: listOf(z.object({})),
  }),
);
const group = z.object({
  Name: z.string(),
  Meta: meta,
  Services: services,
  Networks: listOf(z.object({ Mode: z.string().nullish() })),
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
  AllocatedResources: z.object({
    Shared: z.object({
      Ports: listOf(
        z.object({ Label: z.string(), Value: z.int(), To: z.int(), HostIP: z.string() }),
      ),
    }),
  }),
});

export type Stub = z.infer<typeof allocationStubs>[number];
export type Detail = z.infer<typeof allocationDetail>;
type Group = z.infer<typeof group>;

export interface AllocationContext {
  /** Of its node. */
  readonly address: string;
  /** Undefined: Nomad's own. */
  readonly namespace: string | undefined;
  readonly cgroupRoot: string;
  /** The verdict of Nomad's own checks; undefined: it has none. */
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

/** `notes` gets a sentence for each service that is left out. */
export function foundAllocation(
  stub: Stub,
  detail: Detail,
  context: AllocationContext,
  notes: string[],
): FoundTask {
  const { Job, Namespace, TaskGroup } = detail;
  const found = groupOf(detail);
  const ports = detail.AllocatedResources.Shared.Ports.filter(
    ({ Value }) => portOf(`${Value}`) !== undefined,
  ).slice(0, PORTS_PER_TASK_MAX);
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
    ...processOf(stub.ID, found, context.cgroupRoot),
  };
  const offers = servicesOf(found).flatMap(({ Name, PortLabel, Meta, task: taskName }) => {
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
    const port = ports.find(({ Label }) => Label === PortLabel);
    if (port === undefined || name.includes("${")) {
      const why = port === undefined ? "it has no port of the host" : "its name has a variable";
      notes.push(`service ${name} of job ${Job.ID} is left out: ${why}`);
      return [];
    }
    const own = new Map([...labels, ...Meta]);
    const described = {
      ...{ name: port.Label, address: port.HostIP, port: port.Value, isUdp: false },
      wanted: portOf(own.get(PORT_LABEL)) ?? portOf(`${port.To}`),
      protocol: own.get(PROTOCOL_LABEL),
    };
    const namespace = context.namespace ?? serviceName(Namespace);
    const to = { service: serviceName(name), namespace, owner: Namespace };
    return offersOf({ ...task, labels: validLabels(own) }, [described], to);
  });
  return { task, offers };
}

/** An allocation that is to stop still runs for its `shutdown_delay`. A deployment's verdict is given once, so checks come first. */
function isReady(stub: Stub, found: Group | undefined, isHealthy: boolean | undefined): boolean {
  const states = new Map(stub.TaskStates);
  const isStarting = (found?.Tasks ?? []).some(
    ({ Name, Lifecycle }) => !Lifecycle && (states.get(Name)?.State ?? "pending") === "pending",
  );
  const isRunning = stub.ClientStatus === "running" && stub.DesiredStatus === "run";
  return isRunning && !isStarting && (isHealthy ?? stub.DeploymentStatus?.Healthy !== false);
}

/** Where the allocation's tasks can run. The agent uses those places that exist. */
function processOf(id: string, found: Group | undefined, cgroupRoot: string): TaskProcesses {
  const tasks = (found?.Tasks ?? []).filter(({ Name }) => !Name.includes("/"));
  const isOnHost = (found?.Networks[0]?.Mode || "host") === "host";
  const inContainers = tasks.filter(({ Driver }) => Driver === "docker" || Driver === "podman");
  const nameOf = ({ Name }: { readonly Name: string }): string => `${Name}-${id}`;
  // Docker's driver keeps a group's own network in a pause container. The other drivers keep it in /run/netns.
  const hasPause = !isOnHost && tasks.some(({ Driver }) => Driver === "docker");
  const containers = [...(hasPause ? [`nomad_init_${id}`] : []), ...inContainers.map(nameOf)]
    .filter(isContainerName)
    .slice(0, CGROUPS_MAX);
  // Older agents take one container, and only if Docker gave it an address.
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
  // Nomad 1.7 added the partitions of version 2, and gave the cgroups of version 1 names. Before, these were random.
  const ofVersion2 = ["", "share.slice/", "reserve.slice/"].map(
    (part) => `${cgroupRoot}/${part}*.scope`,
  );
  const ofVersion1 = `${cgroupRoot.replace(/\.slice$/, "")}/*`;
  const plain = tasks.filter((task) => !inContainers.includes(task));
  return {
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
