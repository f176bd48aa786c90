// Tracks a Mesos cluster's state from one subscription: the SUBSCRIBED snapshot and the events
// after it. Pure.

import type { PortRange } from "#agent/base/net/port-ranges.ts";
import { MESOS_AGENT_PORT } from "#agent/contracts/hosts/task-host.ts";
import { advertisableAddress } from "#registry/catalog/addresses.ts";
import type { ServiceApps } from "#registry/sources/service-owner.ts";
import type { Part } from "#registry/sources/source.ts";
import {
  type FoundTask,
  foundNode,
  partOfTasks,
  storedTasks,
} from "#registry/sources/task-services.ts";
import {
  type MesosAgent,
  type MesosEvent,
  type MesosStatus,
  type MesosTask,
  mesosExecutor,
  mesosTask,
  type TrackedTask,
} from "./mesos-messages.ts";
import { portRangesOf } from "./mesos-ports.ts";
import { foundTask, hasCustomExecutor, isInPod, rootContainerOf } from "./mesos-task.ts";

/** A task in any other state has ended, or is unreachable; the master announces an unreachable task anew when it returns. */
const ALIVE = ["TASK_STAGING", "TASK_STARTING", "TASK_RUNNING", "TASK_KILLING"];
/** Limit on tasks, agents and frameworks together. */
const ENTRIES_MAX = 500_000;

export interface ClusterConfig {
  readonly namespace: string;
  readonly cgroupRoot: string;
  /** Undefined: all frameworks. */
  readonly principals: readonly string[] | undefined;
  readonly services?: readonly ServiceApps[] | undefined;
}

export class MesosCluster {
  readonly #config: ClusterConfig;
  /** A pod's ended tasks stay until all have ended, so that its ports keep their order. */
  readonly #tasks = new Map<string, TrackedTask>();
  /** Tasks that were added since the last list of executors. No event describes an executor. */
  readonly #awaitingExecutor = new Set<TrackedTask>();
  /** By agent id. */
  readonly #agents = new Map<
    string,
    { address: string; agentPort: number; portRanges: PortRange[] }
  >();
  /** Principals by framework id. */
  readonly #frameworks = new Map<string, string | undefined>();
  /**
   * Mesos agents that a new leader has recovered but that have not re-registered yet. The leader
   * does not list their tasks.
   */
  readonly #recovered = new Set<string>();
  #unreadable = 0;
  /** The master sent an update for a task that this subscription does not have. */
  #isBehind = false;

  constructor(config: ClusterConfig) {
    this.#config = config;
  }

  /**
   * True while only a new snapshot can complete the view. The master sends no event when it gives up
   * on a recovered agent, or for a health update that lacks its reason (Master::updateTask).
   */
  get needsSnapshot(): boolean {
    const mayBeStale = (task: TrackedTask): boolean =>
      task.state === "TASK_RUNNING" &&
      hasCustomExecutor(task) &&
      !task.hasHealthEvents &&
      (task.info.health_check ?? task.isHealthy) !== undefined;
    return this.#recovered.size > 0 || this.#isBehind || this.#tasks.values().some(mayBeStale);
  }

  /** The tasks for which the caller must request GET_EXECUTORS, and then call applyExecutors(). */
  get awaitingExecutor(): readonly TrackedTask[] {
    return [...this.#awaitingExecutor];
  }

  /** Applies an event. Throws if the cluster exceeds ENTRIES_MAX. */
  apply(event: MesosEvent): void {
    if (event.subscribed !== undefined) this.#load(event.subscribed.get_state);
    if (event.agent_added !== undefined) this.#addAgent(event.agent_added.agent);
    const info = (event.framework_added ?? event.framework_updated)?.framework.framework_info;
    if (info !== undefined) this.#frameworks.set(info.id.value, info.principal);
    if (event.task_added !== undefined) this.#addTask(event.task_added.task);
    if (event.task_updated !== undefined) this.#update(event.task_updated);
    const agent = event.agent_removed?.agent_id.value;
    const framework = event.framework_removed?.framework_info.id.value;
    if (agent !== undefined || framework !== undefined) this.#remove(agent, framework);
    if (this.#tasks.size + this.#agents.size + this.#frameworks.size > ENTRIES_MAX)
      throw new Error(`the master reports more than ${ENTRIES_MAX} tasks, agents and frameworks`);
  }

  /**
   * Applies a list of executors to the tasks that were known before it was requested. A later task
   * may reuse an executor's id with other ports.
   */
  applyExecutors(tasks: readonly TrackedTask[], listed: readonly unknown[]): void {
    const executors = new Map(
      listed
        .flatMap((value) => mesosExecutor.safeParse(value).data ?? [])
        .map(({ agent_id, executor_info: info }) => [executorKey({ ...info, agent_id }), info]),
    );
    for (const task of tasks) {
      task.executor = executors.get(executorKey(task.info));
      this.#awaitingExecutor.delete(task);
    }
  }

  /** Computes this source's services and tasks. `nowMs` is wall-clock time. */
  part(stored: Part, nowMs: number): Part {
    const { namespace, cgroupRoot, principals } = this.#config;
    const found = [...this.#agents].map(([node, agent]) => foundNode({ node, ...agent }));
    const notes = this.#unreadable === 0 ? [] : [`${this.#unreadable} tasks could not be parsed`];
    const tasks = [...this.#tasks.values()];
    const builtInContainers = new Set(
      tasks.filter((task) => !hasCustomExecutor(task)).map(rootContainerOf),
    );
    const groups = Map.groupBy(tasks, ({ groupId }) => groupId);
    /** Tasks that arrived before their agent, framework or executor. */
    const early = new Set(this.awaitingExecutor.map(({ groupId }) => groupId));
    for (const [id, group] of groups) {
      const { agent_id: agent, framework_id: framework } = (group[0] as TrackedTask).info;
      const endpoint = this.#agents.get(agent.value);
      const principal = this.#frameworks.get(framework.value);
      if (endpoint === undefined || !this.#frameworks.has(framework.value)) early.add(id);
      else if (!early.has(id)) {
        const one = foundTask(group, {
          ...endpoint,
          principal,
          namespace,
          cgroupRoot,
          builtInContainers,
        });
        found.push(principals?.includes(principal ?? "") === false ? anonymous(one) : one);
      }
    }
    const retained = storedTasks(
      stored,
      ({ id, node }) => early.has(id) || (this.#recovered.has(node) && !groups.has(id)),
    );
    if (this.#recovered.size > 0)
      notes.push(`${this.#recovered.size} agents have not registered with the new leader yet`);
    if (this.#agents.size > 0 && this.#frameworks.size === 0)
      notes.push("the master shows no framework: check the ACLs view_frameworks and view_tasks");
    return partOfTasks([...found, ...retained], stored, nowMs, notes, this.#config.services);
  }

  #load(state: NonNullable<MesosEvent["subscribed"]>["get_state"]): void {
    for (const { id } of state.get_agents?.recovered_agents ?? []) this.#recovered.add(id.value);
    for (const agent of state.get_agents?.agents ?? []) this.#addAgent(agent);
    for (const { framework_info: info } of state.get_frameworks?.frameworks ?? [])
      this.#frameworks.set(info.id.value, info.principal);
    for (const task of state.get_tasks?.tasks ?? []) this.#addTask(task);
    this.applyExecutors(this.awaitingExecutor, state.get_executors?.executors ?? []);
  }

  /** The pid is `slave(1)@ADDRESS:PORT`. The host name may be one that only the cluster resolves. */
  #addAgent({ agent_info: { id, hostname, resources }, pid = "" }: MesosAgent): void {
    const [, written = hostname, port = MESOS_AGENT_PORT] =
      /@\[?([^\]]+?)\]?:(\d{1,5})$/.exec(pid) ?? [];
    const address = advertisableAddress(written) ?? written.slice(0, 253);
    this.#agents.set(id.value, {
      address,
      agentPort: Number(port),
      portRanges: portRangesOf(resources),
    });
    this.#recovered.delete(id.value);
  }

  #addTask(value: unknown): void {
    const info = mesosTask.safeParse(value).data;
    if (info === undefined) this.#unreadable++;
    if (info === undefined || !ALIVE.includes(info.state)) return;
    const id = taskKey(info);
    const tracked = { info, state: info.state, groupId: isInPod(info) ? executorKey(info) : id };
    for (const status of info.statuses) applyStatus(tracked, status);
    this.#tasks.set(id, tracked);
    if (info.executor_id !== undefined) this.#awaitingExecutor.add(tracked);
  }

  /** `state` is the latest; the status beside it can be older. */
  #update({ framework_id, status, state }: NonNullable<MesosEvent["task_updated"]>): void {
    const tracked = this.#tasks.get(taskKey({ framework_id, task_id: status.task_id }));
    if (tracked === undefined) {
      this.#isBehind ||= ALIVE.includes(state);
      return;
    }
    tracked.state = state;
    applyStatus(tracked, status);
    if (ALIVE.includes(state)) return;
    const group = isInPod(tracked.info)
      ? [...this.#tasks.values()].filter(({ groupId }) => groupId === tracked.groupId)
      : [tracked];
    if (!group.some((task) => ALIVE.includes(task.state)))
      for (const { info } of group) this.#tasks.delete(taskKey(info));
  }

  #remove(agent: string | undefined, framework: string | undefined): void {
    for (const [id, { info }] of this.#tasks)
      if (info.agent_id.value === agent || info.framework_id.value === framework)
        this.#tasks.delete(id);
    if (framework !== undefined) this.#frameworks.delete(framework);
    if (agent === undefined) return;
    this.#agents.delete(agent);
    this.#recovered.delete(agent);
  }
}

/** No selector matches it, and it backs no service. Its host must still know it, to open its ports. */
const anonymous = ({ task }: FoundTask): FoundTask => ({
  task: { ...task, facts: {}, labels: {} },
  offers: [],
});

/** Task ids are unique only within a framework. Mesos allows no slash in an id. */
const taskKey = ({ framework_id, task_id }: Pick<MesosTask, "framework_id" | "task_id">): string =>
  `${framework_id.value}/${task_id.value}`;

/** Executor ids are unique only within a framework on one agent. */
const executorKey = (of: Pick<MesosTask, "framework_id" | "agent_id" | "executor_id">): string =>
  `${of.framework_id.value}/${of.agent_id.value}/${of.executor_id?.value}`;

function applyStatus(tracked: TrackedTask, status: MesosStatus): void {
  const { healthy, reason, container_status } = status;
  tracked.isHealthy = healthy ?? tracked.isHealthy;
  tracked.hasHealthEvents ||= reason === "REASON_TASK_HEALTH_CHECK_STATUS_UPDATED";
  // The first container id is retained, so that an executor cannot move its identity to another
  // container later.
  const first = tracked.container?.container_id;
  if (container_status === undefined) return;
  const hasNetworks = container_status.network_infos.length > 0;
  tracked.container = {
    container_id: first ?? container_status.container_id,
    network_infos: (hasNetworks ? container_status : tracked.container)?.network_infos ?? [],
  };
}
