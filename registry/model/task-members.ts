// Expands TaskWorkloads. Agents support only Workloads, so each selected task becomes a Workload on
// its host. A platform never grants an identity: an operator's TaskWorkload selects the task, and
// an operator's grant gives the host the account.
import type { WorkloadSpec } from "#agent/api/ironmesh/workload.ts";
import { typeOf } from "#agent/api/kinds.ts";
import {
  type DiscoveredTask,
  type TaskProcesses,
  taskKey,
} from "#agent/api/operator/discovered.ts";
import {
  qualifiedNameOf,
  readServiceEntry,
  readTaskWorkload,
  readWorkload,
  titleOf,
} from "#agent/api/resource.ts";
import { isAgentPort, WORKLOADS_PER_HOST_MAX } from "#agent/api/schema/constants.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { Problem } from "#agent/base/result.ts";
import { LOCATIONS_ANNOTATION, TASK_LABEL, taskName } from "#agent/contracts/hosts/task-mark.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import { labelsMatch } from "#agent/policy/match/labels.ts";
import { fairShares } from "#registry/catalog/fair-shares.ts";
import { selectsTask } from "#registry/catalog/task-selection.ts";
import type { HostRecord, MeshState, StoredResource } from "#registry/store/store.ts";
import { closedOn, isOrWasGranted } from "./closed-workloads.ts";
import { ageOf } from "./group-members.ts";
import { boundedProblems, NO_TASKS, type StartedTask, type TaskReport } from "./task-report.ts";

/** A service's endpoints must fit into one config unit, and all Workloads into one version. */
const TASKS_PER_RULE_MAX = 1_000;
const TASKS_MAX = 10_000;

export interface TaskMembers {
  /** The state plus a Workload for each task that has an identity. */
  readonly state: MeshState;
  /** The Workloads that get no traffic, as `NAMESPACE/NAME`. */
  readonly unready: ReadonlySet<string>;
  readonly report: TaskReport;
}

/**
 * Pure. The oldest TaskWorkload that selects a task wins. A task that does not fit its host is
 * skipped with an error.
 */
export function withTaskMembers(state: MeshState): TaskMembers {
  const rules = state.resources
    .filter(({ document }) => document.kind === "TaskWorkload")
    .sort((a, b) => (ageOf(a.document) < ageOf(b.document) ? -1 : 1));
  if (rules.length === 0) return { state, unready: new Set(), report: NO_TASKS };
  const members = new Members(state);
  // A new task must not take the slot or the static port of one that still runs.
  let left = (state.tasks ?? []).toSorted((a, b) => Number(!b.isPending) - Number(!a.isPending));
  const selections = rules.map((rule) => {
    const spec = readTaskWorkload(rule.document);
    const selected = left.filter((task) => selectsTask(spec, task));
    left = left.filter((task) => !selectsTask(spec, task));
    return { rule, selected };
  });
  members.divideHosts(selections);
  for (const { rule, selected } of selections) members.add(rule, selected);
  const { unready, unprotected, problems, started, workloads } = members;
  const report = { unprotected, problems, started };
  return { state: { ...state, resources: [...state.resources, ...workloads] }, unready, report };
}

const accountOf = (rule: ResourceDocument): string =>
  `${rule.metadata.namespace}/${readTaskWorkload(rule).serviceAccount}`;

const missingGrant = (rule: ResourceDocument, host: HostRecord | undefined): string | undefined =>
  host?.serviceAccounts.includes(accountOf(rule)) === false
    ? `host ${host.name} is not granted ${accountOf(rule)}: run \`meshctl host grant add ${host.name} ${accountOf(rule)}\``
    : undefined;

/** The resources that a host's Workloads occupy. */
interface Occupied {
  count: number;
  /** How many more tasks of each TaskWorkload fit. */
  readonly capacity: Map<ResourceDocument, number>;
  /** Title of the resource, by the port that its app listens on. */
  readonly ports: Map<number, string>;
  /** Title of the resource, by cgroup or container. */
  readonly processes: Map<string, string>;
}

class Members {
  readonly workloads: StoredResource[] = [];
  readonly unready = new Set<string>();
  readonly problems: Problem[] = [];
  readonly started = new Map<string, StartedTask>();
  unprotected = 0;
  readonly #names = new Set<string>();
  readonly #hostsAt = new Map<string, HostRecord[]>();
  readonly #occupied = new Map<string, Occupied>();
  readonly #entries: readonly ResourceDocument[];

  constructor({ resources, hosts }: MeshState) {
    for (const host of hosts)
      for (const address of host.addresses)
        this.#hostsAt.set(address, [...(this.#hostsAt.get(address) ?? []), host]);
    const documents = resources.map(({ document }) => document);
    this.#entries = documents.filter(({ kind }) => kind === "ServiceEntry");
    for (const document of documents)
      if (document.kind === "Workload") this.#occupy(document, titleOf(document));
  }

  /**
   * Divides each host's capacity fairly. If one TaskWorkload filled a host, the other tasks would
   * lose their identities and policies.
   */
  divideHosts(all: readonly { rule: StoredResource; selected: readonly DiscoveredTask[] }[]): void {
    const claims = all.flatMap(({ rule: { document: rule }, selected }) =>
      selected.flatMap(({ address }) => {
        const [host] = this.#hostsAt.get(address) ?? [];
        return host && isOrWasGranted(host, accountOf(rule), rule) ? { rule, host: host.name } : [];
      }),
    );
    for (const [host, ofHost] of Map.groupBy(claims, (claim) => claim.host)) {
      const { count, capacity } = this.#occupiedOn(host);
      const byRule = [...Map.groupBy(ofHost, ({ rule }) => rule)];
      const demands = byRule.map(([, some]) => some.length);
      const shares = fairShares(demands, WORKLOADS_PER_HOST_MAX - count);
      for (const [i, [rule]] of byRule.entries()) capacity.set(rule, shares[i] ?? 0);
    }
  }

  add({ document: rule, revision }: StoredResource, tasks: readonly DiscoveredTask[]): void {
    const addWorkload = (document: ResourceDocument): void => {
      this.#occupy(document, titleOf(rule));
      this.workloads.push({ document, revision });
    };
    if (this.#names.has(qualifiedNameOf(rule))) {
      const reason = `has the name of Workload ${qualifiedNameOf(rule)}, so it has no effect: rename it`;
      this.#report(rule, tasks.length === 0 ? "warning" : "error", [reason]);
      this.unprotected += tasks.length;
      return;
    }
    addWorkload(workloadOfTasks(rule));
    const capacity = Math.max(0, Math.min(TASKS_PER_RULE_MAX, TASKS_MAX - this.workloads.length));
    const excess = Math.max(0, tasks.length - capacity);
    const errors = excess === 0 ? [] : [`selects ${tasks.length} tasks; only ${capacity} fit`];
    const warnings = tasks.length === 0 ? ["selects no task at present"] : [];
    this.unprotected += excess;
    for (const task of tasks.slice(0, capacity)) {
      const reasons = task.problem === undefined ? [] : [`is closed: ${task.problem}`];
      const workload = this.#workloadForTask(rule, task, (reason) => reasons.push(reason));
      errors.push(...reasons.map((reason) => `task ${task.id} ${reason}`));
      this.unprotected += Math.min(1, reasons.length);
      if (workload === undefined) continue;
      addWorkload(task.problem ? closedOn(workload, readWorkload(workload).hosts) : workload);
      this.#track(rule, task, workload, reasons.length > 0);
      warnings.push(...undeclaredPorts(task, this.#portsOf(workload)));
    }
    this.#report(rule, "error", errors);
    this.#report(rule, "warning", [...new Set(warnings)]);
  }

  #track(
    rule: ResourceDocument,
    task: DiscoveredTask,
    workload: ResourceDocument,
    hasError: boolean,
  ): void {
    const { hosts, process } = readWorkload(workload);
    if (!task.isReady || task.problem) this.unready.add(qualifiedNameOf(workload));
    // A task without processes of its own shares those of another task.
    if (!hasError && !task.isPending && processesOf(process).length > 0)
      this.started.set(qualifiedNameOf(workload), {
        id: task.id,
        host: hosts[0],
        rule: titleOf(rule),
      });
  }

  #report(rule: ResourceDocument, severity: Problem["severity"], reasons: string[]): void {
    this.problems.push(...boundedProblems(titleOf(rule), severity, reasons));
  }

  #workloadForTask(
    rule: ResourceDocument,
    task: DiscoveredTask,
    reportError: (reason: string) => void,
  ): ResourceDocument | undefined {
    const { serviceAccount, workloadApi, copyLabels = [] } = readTaskWorkload(rule);
    const hosts = this.#hostsAt.get(task.address) ?? [];
    const hash = sha256Hex(taskKey(task));
    const name = taskName(rule.metadata.name, hash);
    const refusal = this.#refuse(rule, task, name, hosts);
    const [host] = hosts;
    const lack = missingGrant(rule, host) ?? refusal;
    if (lack !== undefined) reportError(`has no identity: ${lack}`);
    if (host === undefined || refusal !== undefined) return undefined;
    const { ports, processes, capacity } = this.#occupiedOn(host.name);
    // Tasks of one executor share its cgroup, and the first task's Workload gives it the identity.
    // A later task still gets a Workload, so that an executor that claims its container does not
    // leave its ports without policies.
    const holders = processesOf(task).flatMap((one) => processes.get(one) ?? []);
    const rival = holders.find((title) => title !== titleOf(rule));
    if (rival !== undefined) reportError(`has no identity: its container belongs to ${rival}`);
    const isShared = holders.length > 0;
    const {
      container,
      cgroups,
      moreSelectors: morePlaces,
    }: TaskProcesses = isShared ? { cgroups: [] } : task;
    const labels = Object.entries(task.labels).filter(([key]) => copyLabels.includes(key));
    const own = {
      labels: {
        ...Object.fromEntries(labels),
        ...rule.metadata.labels,
        [TASK_LABEL]: rule.metadata.name,
      },
      ...(morePlaces && { annotations: { [LOCATIONS_ANNOTATION]: JSON.stringify(morePlaces) } }),
    };
    const workload = workloadOf(
      rule,
      { name, ...own },
      {
        hosts: [host.name],
        serviceAccount,
        process: container === undefined ? { cgroups: [...cgroups] } : { container },
        ...(workloadApi === undefined ? {} : { workloadApi }),
        services: servicesOf(rule, task, reportError),
      },
    );
    // A shared port would let the task's clients reach the other app, bypassing that app's
    // policies.
    const shared = this.#portsOf(workload).find((port) => ports.has(port) || isAgentPort(port));
    if (shared === undefined) {
      capacity.set(rule, (capacity.get(rule) ?? 0) - 1);
      return workload;
    }
    const holder = ports.get(shared) ?? "the agent: remove 14481-15999 from the platform's ports";
    // Nomad schedules the successor on a static port while its predecessor shuts down.
    if (!task.isPending || holder !== titleOf(rule))
      reportError(`has no identity: port ${shared} of host ${host.name} belongs to ${holder}`);
    return undefined;
  }

  /**
   * The reason why the task gets no Workload, if any. The last argument lists the hosts that have
   * the task's address.
   */
  #refuse(
    rule: ResourceDocument,
    task: DiscoveredTask,
    name: string,
    [host, other]: readonly HostRecord[],
  ): string | undefined {
    if (this.#names.has(`${rule.metadata.namespace}/${name}`))
      return `a Workload named ${name} already exists`;
    if (host === undefined) return `no joined host has the address ${task.address}`;
    if (other !== undefined)
      return `hosts ${host.name} and ${other.name} both have the address ${task.address}`;
    // A host that never had the grant has no capacity either.
    const hasCapacity = (this.#occupiedOn(host.name).capacity.get(rule) ?? 0) > 0;
    return hasCapacity
      ? undefined
      : `host ${host.name} has ${WORKLOADS_PER_HOST_MAX} workloads already`;
  }

  #occupy(workload: ResourceDocument, title: string): void {
    const { hosts, process } = readWorkload(workload);
    this.#names.add(qualifiedNameOf(workload));
    const ports = this.#portsOf(workload);
    for (const host of hosts) {
      const occupied = this.#occupiedOn(host);
      occupied.count++;
      for (const port of ports) occupied.ports.set(port, title);
      for (const one of processesOf(process)) occupied.processes.set(one, title);
    }
  }

  #occupiedOn(host: string): Occupied {
    const found = this.#occupied.get(host) ?? {
      count: 0,
      capacity: new Map(),
      ports: new Map(),
      processes: new Map(),
    };
    this.#occupied.set(host, found);
    return found;
  }

  /**
   * The ports that the app listens on: for its own services, and for ServiceEntries that select it.
   */
  #portsOf(workload: ResourceDocument): number[] {
    const { namespace, labels = {} } = workload.metadata;
    const { services = [], ports = {} } = readWorkload(workload);
    const named = new Map(Object.entries(ports));
    const ofEntries = this.#entries.flatMap((entry) => {
      const spec = readServiceEntry(entry);
      const wanted = spec.workloadSelector?.labels;
      if (entry.metadata.namespace !== namespace || !wanted || !labelsMatch(wanted, labels))
        return [];
      return spec.ports.map((one) => named.get(one.name) ?? one.targetPort ?? one.number);
    });
    const own = services.flatMap((one) =>
      one.ports.map(({ port, targetPort }) => targetPort ?? port),
    );
    return [...own, ...ofEntries];
  }
}

const undeclaredPorts = ({ ports }: DiscoveredTask, declared: readonly number[]): string[] =>
  ports
    .filter(({ port }) => !declared.includes(port))
    .map(({ name }) => `the tasks' port ${name} is closed: add it to \`services\``);

const processesOf = ({
  cgroups = [],
  container,
}: {
  readonly cgroups?: readonly string[] | undefined;
  readonly container?: string | undefined;
}): readonly string[] => (container === undefined ? cgroups : [`container ${container}`]);

/** The Workload without hosts that declares a TaskWorkload's services, even while no task runs. */
export const workloadOfTasks = (rule: ResourceDocument): ResourceDocument =>
  workloadOf(rule, { name: rule.metadata.name }, declarationOf(rule));

function declarationOf(rule: ResourceDocument): WorkloadSpec {
  const { serviceAccount, services = [] } = readTaskWorkload(rule);
  return {
    hosts: [],
    serviceAccount,
    process: { cgroups: [] },
    services: services.map(({ ports, ...service }) => ({
      ...service,
      ports: ports.map(({ taskPort: _, ...port }) => port),
    })),
  };
}

function servicesOf(
  rule: ResourceDocument,
  task: DiscoveredTask,
  reportError: (reason: string) => void,
): NonNullable<WorkloadSpec["services"]> {
  return (readTaskWorkload(rule).services ?? []).flatMap((service) => {
    const ports = service.ports.flatMap(({ taskPort, ...port }) => {
      const found = task.ports.find(({ name }) => taskPort === undefined || name === taskPort);
      if (found !== undefined) return { ...port, targetPort: found.port };
      const known = task.ports.map(({ name }) => name).join(", ") || "none";
      reportError(
        `has no host port for ${service.name}:${port.port}; its host ports are: ${known}`,
      );
      return [];
    });
    return ports.length === 0 ? [] : { ...service, ports };
  });
}

const workloadOf = (
  { metadata: { namespace, labels = {}, creationTimestamp } }: ResourceDocument,
  own: Pick<ResourceDocument["metadata"], "name" | "labels" | "annotations">,
  spec: WorkloadSpec,
): ResourceDocument => ({
  ...typeOf("Workload"),
  metadata: {
    namespace,
    labels,
    ...own,
    ...(creationTimestamp === undefined ? {} : { creationTimestamp }),
  },
  spec,
});
