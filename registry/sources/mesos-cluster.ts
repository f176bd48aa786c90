// Tracks a Mesos cluster's state from one subscription: the SUBSCRIBED snapshot and the events
// after it. Pure.
import { advertisableAddress } from "../catalog/addresses.ts";
import {
  type MesosAgent,
  type MesosEvent,
  type MesosStatus,
  type MesosTask,
  mesosTask,
} from "./mesos-messages.ts";
import { foundTask, mesosTaskId, type TrackedTask } from "./mesos-task.ts";
import type { Part } from "./source.ts";
import { type FoundTask, partOfTasks, storedTasks } from "./task-services.ts";

/** A task in any other state has ended, or is unreachable; the master announces an unreachable task anew when it returns. */
const ALIVE = ["TASK_STAGING", "TASK_STARTING", "TASK_RUNNING", "TASK_KILLING"];
/** Limit on tasks, agents and frameworks together. */
const ENTRIES_MAX = 500_000;

export interface ClusterConfig {
  readonly namespace: string;
  readonly cgroupRoot: string;
  /** Undefined: all frameworks. */
  readonly principals: readonly string[] | undefined;
}

export class MesosCluster {
  readonly #config: ClusterConfig;
  readonly #tasks = new Map<string, TrackedTask>();
  /** Addresses by agent id. */
  readonly #agents = new Map<string, string>();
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

  /** True while only a new snapshot can complete the view: the master sends no event when it gives up on a recovered agent. */
  get needsSnapshot(): boolean {
    return this.#recovered.size > 0 || this.#isBehind;
  }

  /** The master sends TASK_UPDATED only for a new state. A change of health within TASK_RUNNING has to be polled. */
  get needsPoll(): boolean {
    return [...this.#tasks.values()].some(
      ({ state, info, container, isHealthy }) =>
        state === "TASK_RUNNING" &&
        // Masters before 1.8 do not show `health_check`, so every task with a discovery info may have one.
        ((info.health_check ?? info.discovery ?? isHealthy) !== undefined ||
          container === undefined),
    );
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
   * Applies a GET_TASKS response. It may be older than the stream, so it adds no task and changes
   * no state.
   */
  applyPoll(tasks: readonly unknown[]): void {
    for (const value of tasks) {
      const info = mesosTask.safeParse(value).data;
      const tracked = info && this.#tasks.get(idOf(info));
      if (info === undefined || tracked?.state !== info.state) continue;
      for (const status of info.statuses) applyStatus(tracked, status);
    }
  }

  /** Computes this source's services and tasks. `nowMs` is wall-clock time. */
  part(stored: Part, nowMs: number): Part {
    const { namespace, cgroupRoot, principals } = this.#config;
    const found: FoundTask[] = [];
    const notes = this.#unreadable === 0 ? [] : [`${this.#unreadable} tasks could not be parsed`];
    /** Tasks that arrived before their agent or framework. */
    const early = new Set<string>();
    for (const [id, tracked] of this.#tasks) {
      const { agent_id: agent, framework_id: framework } = tracked.info;
      const address = this.#agents.get(agent.value);
      const principal = this.#frameworks.get(framework.value);
      if (address === undefined || !this.#frameworks.has(framework.value)) early.add(id);
      else if (principals?.includes(principal ?? "") !== false)
        found.push(foundTask(tracked, { address, principal, namespace, cgroupRoot }));
    }
    const retained = storedTasks(
      stored,
      ({ id, node }) => early.has(id) || (this.#recovered.has(node) && !this.#tasks.has(id)),
    );
    if (this.#recovered.size > 0)
      notes.push(`${this.#recovered.size} agents have not registered with the new leader yet`);
    if (this.#agents.size > 0 && this.#frameworks.size === 0)
      notes.push("the master shows no framework: check the ACLs view_frameworks and view_tasks");
    return partOfTasks([...found, ...retained], stored, nowMs, notes);
  }

  #load(state: NonNullable<MesosEvent["subscribed"]>["get_state"]): void {
    for (const { id } of state.get_agents?.recovered_agents ?? []) this.#recovered.add(id.value);
    for (const agent of state.get_agents?.agents ?? []) this.#addAgent(agent);
    for (const { framework_info: info } of state.get_frameworks?.frameworks ?? [])
      this.#frameworks.set(info.id.value, info.principal);
    for (const task of state.get_tasks?.tasks ?? []) this.#addTask(task);
  }

  /** The pid is `slave(1)@ADDRESS:PORT`. The host name may be one that only the cluster resolves. */
  #addAgent({ agent_info: { id, hostname }, pid = "" }: MesosAgent): void {
    const written = /@\[?([^\]]+?)\]?:\d+$/.exec(pid)?.[1] ?? hostname;
    this.#agents.set(id.value, advertisableAddress(written) ?? written.slice(0, 253));
    this.#recovered.delete(id.value);
  }

  #addTask(value: unknown): void {
    const info = mesosTask.safeParse(value).data;
    if (info === undefined) this.#unreadable++;
    if (info === undefined || !ALIVE.includes(info.state)) return;
    const tracked = { info, state: info.state, isHealthy: undefined, container: undefined };
    for (const status of info.statuses) applyStatus(tracked, status);
    this.#tasks.set(idOf(info), tracked);
  }

  /** `state` is the latest; the status beside it can be older. */
  #update({ framework_id, status, state }: NonNullable<MesosEvent["task_updated"]>): void {
    const id = mesosTaskId(framework_id.value, status.task_id.value);
    const tracked = this.#tasks.get(id);
    if (!ALIVE.includes(state)) this.#tasks.delete(id);
    else if (tracked === undefined) this.#isBehind = true;
    else {
      tracked.state = state;
      applyStatus(tracked, status);
    }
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

const idOf = (info: MesosTask): string => mesosTaskId(info.framework_id.value, info.task_id.value);

function applyStatus(tracked: TrackedTask, { healthy, container_status }: MesosStatus): void {
  tracked.isHealthy = healthy ?? tracked.isHealthy;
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
