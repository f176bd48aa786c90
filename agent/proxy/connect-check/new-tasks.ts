// Holds the SYNs of and to a Mesos or Nomad task that has started before its rules. The lookups only
// delay a connection: the redirect still selects its identity and policies (docs/design/redirect.md).

import type { Timer, Timers } from "#agent/base/clock.ts";
import type { OriginalDestination, SocketOwner } from "#agent/base/net/net.ts";
import { isInRanges } from "#agent/base/net/port-ranges.ts";
import { type TaskHost, taskIdOf } from "#agent/contracts/hosts/task-host.ts";
import type { PendingConnect, TaskCgroup } from "#agent/contracts/mesh/pending-connect.ts";
import type { AppliedTasks } from "#agent/policy/lookup/applied-selectors.ts";
import type { ContainerNames } from "#agent/policy/lookup/container-networks.ts";

/** For this long, a task may still open its ports and get its address. Later ones are looked up. */
export const TASK_WAIT_MS = 20_000;
/** The same for a task that the snapshot has. Its rules take long only on an overloaded host. */
export const RULES_WAIT_MS = 120_000;
const POLL_MS = 50;
/** Lifetime of a list of cgroups. No platform starts a task's program that soon after its cgroup. */
const SCAN_MS = 20;
/** Further SYNs are dropped, and their clients retransmit them. */
export const HELD_MAX = 1_024;
export const CONTAINER_CGROUP = /[0-9a-f]{64}(?:\.scope)?$/;

export interface NewTasksDeps {
  readonly timers: Timers;
  nowMs(): number;
  /** Undefined: no task of this host can get an identity. */
  host(): TaskHost | undefined;
  /** Undefined before this process has applied the redirect. */
  applied(): AppliedTasks | undefined;
  redirectedPorts(): readonly number[];
  /** The ids of the tasks in the snapshot. */
  declared(): readonly string[];
  containers(): ContainerNames;
  /** True if a workload selects containers by name, and no runtime reports names. */
  lacksNames(): boolean;
  /** The wanted ones among the children of `roots`, and the cgroups at `paths`. */
  cgroups(
    where: Record<"roots" | "paths", readonly string[]>,
    isWanted: (path: string, ageMs: number, inode: number | undefined) => boolean,
  ): readonly TaskCgroup[];
  /** For each cgroup, the addresses of its processes on a container bridge. It lists all links. */
  addressesOf(paths: readonly string[]): readonly (readonly string[])[];
  clientOf(call: PendingConnect, isUdp: boolean): SocketOwner | undefined;
  listenerAt(to: OriginalDestination): SocketOwner | undefined;
  /** The kind of destination: a port of this host, or anything else that the redirect captures. */
  kindOf(call: PendingConnect): "declared_port" | "undeclared_port" | "mesh";
}

/** A task whose rules are missing. */
interface Waiting extends Partial<TaskCgroup> {
  /** As a runtime or the main thread has reported it. */
  readonly address?: string;
  /** It is younger than TASK_WAIT_MS, or than RULES_WAIT_MS if the snapshot has it. */
  readonly isNew: boolean;
  /** It has an address, and the server has not reported its ports. */
  readonly mayPublish?: boolean;
  /** `identity`: its ports need not wait. `name`: a container that the runtime has not reported. */
  readonly lacks: "workload" | "identity" | "name";
}

interface Held {
  isWaiting(tasks: readonly Waiting[]): boolean;
  readonly untilMs: number;
  proceed(): void;
  drop(): void;
}

export class NewTasks {
  readonly #deps: NewTasksDeps;
  readonly #held = new Set<Held>();
  #timer: Timer | undefined;
  #scan = { atMs: 0, of: [] as readonly unknown[], tasks: [] as readonly Waiting[] };
  /** The kernel's results of this second: the cgroups at an address, or the addresses of a cgroup. */
  #located = { second: 0, results: new Map<string, readonly string[]>() };
  /** When each container with an address was first seen, by name. */
  #seenMs = new Map<string, number>();

  constructor(deps: NewTasksDeps) {
    this.#deps = deps;
  }

  /** Calls one of the two, at once unless a new task is involved, and within TASK_WAIT_MS. */
  hold(call: PendingConnect, proceed: () => void, drop: () => void): void {
    const tasks = this.#waitingTasks();
    const isWaiting = tasks.length === 0 ? undefined : this.#conditionOf(call);
    if (isWaiting?.(tasks) !== true) proceed();
    else if (this.#held.size >= HELD_MAX) drop();
    else {
      this.#held.add({ isWaiting, untilMs: this.#deps.nowMs() + TASK_WAIT_MS, proceed, drop });
      this.#timer ??= this.#deps.timers.after(POLL_MS, () => this.#poll());
    }
  }

  /** True if the client of a new connection or flow is a task without its rules. */
  isWaiting(call: PendingConnect, isUdp: boolean): boolean {
    const tasks = this.#waitingTasks();
    return tasks.length > 0 && this.#clientConditionOf(call, isUdp)?.(tasks) === true;
  }

  /** Drops the held SYNs, so that their retransmissions reach the next agent. */
  close(): void {
    this.#timer?.cancel();
    for (const { drop } of this.#held) drop();
    this.#held.clear();
  }

  #poll(): void {
    const tasks = this.#waitingTasks();
    for (const held of this.#held) {
      const isWaiting = held.isWaiting(tasks);
      if (isWaiting && this.#deps.nowMs() < held.untilMs) continue;
      this.#held.delete(held);
      if (isWaiting) held.drop();
      else held.proceed();
    }
    this.#timer =
      this.#held.size === 0 ? undefined : this.#deps.timers.after(POLL_MS, () => this.#poll());
  }

  #conditionOf(call: PendingConnect): Held["isWaiting"] | undefined {
    const kind = this.#deps.kindOf(call);
    const forPort: Held["isWaiting"] = (tasks) => {
      const { agentPorts = [], ports } = this.#deps.host() ?? {};
      // The guard closes the ports that need it. A Mesos agent must reach the executor of a new task.
      if (ports && (!ports.hasStaticPorts || isInRanges(ports.open, call.to.port))) return false;
      // A task may listen in a moment, or in a network of its own.
      const listener = this.#deps.listenerAt(call.to);
      if (listener?.classId && agentPorts.includes(call.to.port)) return false;
      return tasks.some((task) =>
        listener === undefined
          ? task.lacks === "workload" && (task.isNew || task.mayPublish)
          : task.lacks !== "identity" && owns(task, listener),
      );
    };
    if (kind === "undeclared_port") return forPort;
    const forClient = this.#clientConditionOf(call, false);
    // The snapshot declares a port before the kernel has its rule.
    if (kind === "mesh" || this.#deps.redirectedPorts().includes(call.to.port)) return forClient;
    return (tasks) => forPort(tasks) || forClient?.(tasks) === true;
  }

  #clientConditionOf(call: PendingConnect, isUdp: boolean): Held["isWaiting"] | undefined {
    if (call.isLocal) {
      const client = this.#deps.clientOf(call, isUdp);
      return client && ((tasks) => tasks.some((task) => owns(task, client)));
    }
    const { address } = call.from;
    return (tasks) => {
      if (this.#deps.containers().containers.some(([, at]) => at === address))
        return tasks.some((task) => task.address === address);
      // No runtime reports an address that CNI assigned, and the main thread only a selected task's.
      const paths = tasks.flatMap(({ path }) => path ?? []);
      const owners = this.#locate(address, () => {
        const found = this.#deps.addressesOf(paths);
        return paths.filter((_, i) => found[i]?.includes(address));
      });
      return owners.some((path) => paths.includes(path));
    };
  }

  #locate(key: string, read: () => readonly string[]): readonly string[] {
    const second = Math.floor(this.#deps.nowMs() / 1_000);
    if (this.#located.second !== second) this.#located = { second, results: new Map() };
    return this.#located.results.getOrInsertComputed(key, () => read());
  }

  #waitingTasks(): readonly Waiting[] {
    const host = this.#deps.host();
    if (host === undefined) return [];
    const atMs = this.#deps.nowMs();
    const of = [host, this.#deps.containers(), this.#deps.applied()];
    if (of.some((one, i) => one !== this.#scan.of[i]) || atMs - this.#scan.atMs >= SCAN_MS)
      this.#scan = {
        atMs,
        of,
        tasks: [...this.#inCgroups(host), ...this.#inContainers(host, atMs)],
      };
    return this.#scan.tasks;
  }

  #inCgroups(host: TaskHost): Waiting[] {
    const applied = this.#deps.applied();
    const { cgroups = [] } = this.#deps.containers();
    const names = new Map(cgroups.map(([name, path]) => [path, name]));
    const [unselected, ruled] = [new Set(host.unselected), new Set(applied?.cgroupIds)];
    const lacksNames = this.#deps.lacksNames();
    const isWanted = (path: string, ageMs: number, inode: number | undefined): boolean => {
      const id = taskIdOf(names.get(path) ?? path);
      const isRuled = ruled.has(inode ?? 0);
      if (id === undefined) {
        const isUnnamed = !isRuled && !names.has(path) && CONTAINER_CGROUP.test(path);
        return isUnnamed && (lacksNames || ageMs < TASK_WAIT_MS);
      }
      // The main thread may still be looking for a new task's address.
      if (applied?.ids.includes(id))
        return isRuled ? ageMs < TASK_WAIT_MS : inode !== undefined || this.#isNew(id, ageMs);
      return !unselected.has(id) && (this.#isNew(id, ageMs) || host.selected !== undefined);
    };
    return this.#deps
      .cgroups({ roots: host.cgroupRoots, paths: [...names.keys()] }, isWanted)
      .map((cgroup): Waiting => {
        const { path, ageMs } = cgroup;
        const id = taskIdOf(names.get(path) ?? path);
        const isNew = this.#isNew(id ?? "", ageMs);
        if (id === undefined) return { ...cgroup, lacks: isNew ? "name" : "identity", isNew };
        if (applied?.ids.includes(id) === true)
          return { ...(hasRule(cgroup, applied) ? { path } : cgroup), lacks: "identity", isNew };
        // A crashed Nomad client can leave a task's network namespace behind.
        const mayPublish =
          !(isNew || path.startsWith("/") || host.selected?.includes(id)) &&
          this.#locate(path, () => this.#deps.addressesOf([path]).flat()).length > 0;
        return { ...cgroup, lacks: "workload", isNew, mayPublish };
      });
  }

  #isNew(id: string, ageMs: number): boolean {
    return ageMs < (this.#deps.declared().includes(id) ? RULES_WAIT_MS : TASK_WAIT_MS);
  }

  #inContainers({ unselected, selected }: TaskHost, nowMs: number): Waiting[] {
    const { containers } = this.#deps.containers();
    const { ids = [], workloads = [] } = this.#deps.applied() ?? {};
    const known = new Set([...unselected, ...ids]);
    this.#seenMs = new Map(containers.map(([name]) => [name, this.#seenMs.get(name) ?? nowMs]));
    return containers.flatMap(([name, address]): Waiting[] => {
      // The main thread reports an address before the data threads know its workload.
      if (name.includes("/"))
        return workloads.includes(name) ? [] : [{ address, lacks: "identity", isNew: true }];
      const id = taskIdOf(name);
      if (id === undefined || known.has(id)) return [];
      const isNew = this.#isNew(id, nowMs - (this.#seenMs.get(name) ?? 0));
      const mayPublish = !selected?.includes(id);
      return isNew || selected ? [{ address, lacks: "workload", isNew, mayPublish }] : [];
    });
  }
}

const hasRule = ({ cgroupIds: [own = 0], classId }: TaskCgroup, applied: AppliedTasks): boolean =>
  classId === undefined ? applied.cgroupIds.includes(own) : applied.classIds.includes(classId);

const owns = ({ cgroupIds = [], classId }: Waiting, socket: SocketOwner): boolean =>
  classId === undefined ? cgroupIds.includes(socket.cgroupId ?? 0) : classId === socket.classId;
