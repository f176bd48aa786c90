// A Mesos framework that launches apps and pods in the form of Marathon's TaskBuilder.scala and
// TaskGroupBuilder.scala.
import { randomUUID } from "node:crypto";
import { eventsOf } from "#test/e2e/programs/mesos/http-api.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import {
  hostname,
  labelsOf,
  portResources,
  safePath,
  type TestPort,
} from "#test/support/server/mesos-messages.ts";
import type { Mesos } from "./mesos.ts";

export interface Container {
  /** The name with which TASK_APP responds. */
  readonly name: string;
  /** The app listens on the first. */
  readonly ports: readonly TestPort[];
  readonly labels?: Readonly<Record<string, string>>;
  readonly healthPath?: string;
  /** After SIGTERM, the app serves until it had no request for this long. Default 0. */
  readonly quietMs?: number;
  /** The app starts when this file exists. */
  readonly startFile?: string;
  /** See TASK_APP. */
  readonly firstCall?: string;
  /** An app's CNI network. It then has no host ports. */
  readonly network?: string;
}

interface Id {
  readonly value: string;
}
interface Status {
  readonly task_id: Id;
  readonly agent_id: Id;
  readonly state: string;
  readonly uuid?: string;
  readonly healthy?: boolean;
  readonly message?: string;
}
interface Offer {
  readonly id: Id;
  readonly agent_id: Id;
  readonly resources: readonly { ranges?: { range: readonly { begin: number; end: number }[] } }[];
}
interface Event {
  readonly subscribed?: { readonly framework_id: Id };
  readonly offers?: { readonly offers: readonly Offer[] };
  readonly update?: { readonly status: Status };
}
interface Launch {
  readonly ports: readonly number[];
  operation(agent_id: Id): object;
}

const SCALARS = Object.entries({ cpus: 0.1, mem: 32, disk: 1 }).map(([name, value]) => ({
  name,
  type: "SCALAR",
  scalar: { value },
}));
const hostPorts = ({ ports, network }: Container): number[] =>
  network === undefined ? ports.map(({ number }) => number) : [];

export class Marathon {
  readonly #mesos: Mesos;
  readonly #principal: string;
  readonly #statuses = new Map<string, Status>();
  readonly #queue = new Set<Launch>();
  #id: Id | undefined;
  #streamId: unknown;
  #failure: unknown;

  constructor(mesos: Mesos, principal = "marathon") {
    this.#mesos = mesos;
    this.#principal = principal;
  }

  async subscribe(): Promise<this> {
    const capabilities = [{ type: "TASK_KILLING_STATE" }];
    const info = { user: "root", name: "marathon", principal: this.#principal, capabilities };
    const call = { type: "SUBSCRIBE", subscribe: { framework_info: info } };
    const response = await this.#mesos.post("/api/v1/scheduler", this.#principal, call);
    this.#streamId = response.headers["mesos-stream-id"];
    this.#serve(eventsOf(response)).catch((cause: unknown) => {
      this.#failure = cause;
    });
    await eventually("the framework is registered", () => this.#id);
    return this;
  }

  /** Starts one instance. Resolves to its task id when it runs. */
  launchApp(id: string, container: Container): Promise<string> {
    const taskId = `${safePath(id)}.instance-${randomUUID()}._app.1`;
    const ports = hostPorts(container);
    const task = {
      ...this.#taskInfo(id, taskId, container),
      name: hostname(id),
      resources: [...SCALARS, ...portResources(ports)],
      container: container.network && {
        type: "MESOS",
        network_infos: [{ name: container.network }],
      },
    };
    return this.#launch(taskId, {
      ports,
      operation: (agent_id) => ({
        type: "LAUNCH",
        launch: { task_infos: [{ ...task, agent_id }] },
      }),
    });
  }

  /** Starts one instance. Resolves to the first container's task id when that runs. */
  launchPod(id: string, containers: readonly Container[], labels = {}): Promise<string> {
    const uuid = randomUUID();
    const taskId = (name = ""): string => `${safePath(id)}.instance-${uuid}.${name}.1`;
    const ports = containers.flatMap(hostPorts);
    const executor = {
      type: "DEFAULT",
      executor_id: { value: `instance-${safePath(id)}.${uuid}` },
      framework_id: this.#id,
      resources: [...SCALARS, ...portResources(ports)],
      labels: labelsOf(labels),
    };
    const operation = (agent_id: Id) => {
      const tasks = containers.map((container) => ({
        ...this.#taskInfo(id, taskId(container.name), container),
        agent_id,
      }));
      return { type: "LAUNCH_GROUP", launch_group: { executor, task_group: { tasks } } };
    };
    return this.#launch(taskId(containers[0]?.name), { ports, operation });
  }

  untilHealthy(taskId: string): Promise<unknown> {
    return this.#until(taskId, "healthy", ({ healthy }) => healthy === true);
  }

  /** Kills the task's instance, and resolves when the task has ended. */
  async kill(taskId: string): Promise<void> {
    await this.#call("kill", { task_id: { value: taskId } });
    await this.#until(taskId, "killed", ({ state }) => state === "TASK_KILLED");
  }

  async #launch(taskId: string, launch: Launch): Promise<string> {
    this.#queue.add(launch);
    await this.#call("revive", {});
    await this.#until(taskId, "running", ({ state }) => state === "TASK_RUNNING");
    return taskId;
  }

  #until(taskId: string, what: string, holds: (status: Status) => boolean): Promise<unknown> {
    const poll = () => {
      if (this.#failure !== undefined) throw this.#failure;
      const status = this.#statuses.get(taskId);
      if (/ERROR|FAILED|LOST/.test(status?.state ?? ""))
        throw new Error(`${taskId} is ${status?.state}: ${status?.message}\n${this.#mesos.errors}`);
      return status && holds(status);
    };
    return eventually(`${taskId} is ${what}`, poll, 60_000);
  }

  #taskInfo(id: string, taskId: string, container: Container) {
    const { name, ports, labels, healthPath: path, quietMs = 0, startFile = "/" } = container;
    const port = ports[0]?.number ?? 0;
    const app = `NAME=${name} FIRST_CALL=${container.firstCall ?? ""} PORT=${port} QUIET_MS=${quietMs} exec ${this.#mesos.directory}/app`;
    const listed = ports.map((given) => ({
      protocol: "tcp",
      ...given,
      labels: labelsOf(given.labels),
    }));
    return {
      name,
      task_id: { value: taskId },
      resources: SCALARS,
      command: { value: `until [ -e ${startFile} ]; do sleep 0.1; done; ${app}` },
      labels: labelsOf(labels),
      discovery: { visibility: "FRAMEWORK", name: hostname(id), ports: { ports: listed } },
      health_check: path && { type: "HTTP", http: { port, path } },
    };
  }

  async #serve(events: AsyncIterable<Event>): Promise<void> {
    for await (const { subscribed, offers, update } of events) {
      this.#id ??= subscribed?.framework_id;
      for (const offer of offers?.offers ?? []) await this.#accept(offer);
      if (update === undefined) continue;
      const { task_id, agent_id, uuid } = update.status;
      if (uuid !== undefined) await this.#call("acknowledge", { task_id, agent_id, uuid });
      this.#statuses.set(task_id.value, update.status);
    }
  }

  /** Accepting with no operation declines the offer. */
  async #accept({ id, agent_id, resources }: Offer): Promise<void> {
    const ranges = resources.flatMap((resource) => resource.ranges?.range ?? []);
    const isOffered = (port: number) =>
      ranges.some(({ begin, end }) => begin <= port && port <= end);
    // No task uses the last port. An offer without it has only the resources of an ended task.
    const fitting = [...this.#queue].filter(({ ports }) => [...ports, 32_000].every(isOffered));
    for (const launch of fitting) this.#queue.delete(launch);
    const operations = fitting.map(({ operation }) => operation(agent_id));
    const filters = { refuse_seconds: this.#queue.size > 0 ? 0.1 : 3 };
    await this.#call("accept", { offer_ids: [id], operations, filters });
  }

  async #call(name: string, fields: object): Promise<void> {
    const call = { framework_id: this.#id, type: name.toUpperCase(), [name]: fields };
    const headers = { "mesos-stream-id": this.#streamId };
    (await this.#mesos.post("/api/v1/scheduler", this.#principal, call, headers)).resume();
  }
}
