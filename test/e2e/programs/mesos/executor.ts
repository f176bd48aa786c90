// Replaces Mesos' command executor and default executor, which its library lacks. It sends the status
// updates of src/launcher/executor.cpp. A pod's tasks run in the executor's own container.
import { type ChildProcess, spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { get } from "node:http";
import { setTimeout as sleep } from "node:timers/promises";
import { eventsOf, post } from "./http-api.ts";

interface Task {
  readonly task_id: { readonly value: string };
  readonly command: { readonly value: string };
  readonly health_check?: { readonly http: { readonly port: number; readonly path: string } };
}
interface Event {
  readonly type: string;
  readonly launch?: { readonly task: Task };
  readonly launch_group?: { readonly task_group: { readonly tasks: readonly Task[] } };
  readonly acknowledged?: object;
}

const CHECK_INTERVAL_MS = 500;
const { MESOS_AGENT_ENDPOINT = "", MESOS_SLAVE_PID = "" } = process.env;
const [host, port] = MESOS_AGENT_ENDPOINT.split(":");
const agent = { host, port, path: `/${MESOS_SLAVE_PID.split("@")[0]}/api/v1/executor` };
const framework_id = { value: process.env["MESOS_FRAMEWORK_ID"] };
const executor_id = { value: process.env["MESOS_EXECUTOR_ID"] };
const running = new Map<Task, ChildProcess>();
let sending: Promise<unknown> = Promise.resolve();
let unacknowledged = 0;

function update({ task_id }: Task, state: string, more: object = {}): void {
  const uuid = Buffer.from(randomUUID().replaceAll("-", ""), "hex").toString("base64");
  const status = { task_id, state, uuid, source: "SOURCE_EXECUTOR", ...more };
  const call = { framework_id, executor_id, type: "UPDATE", update: { status } };
  unacknowledged++;
  sending = sending.then(async () => (await post(agent, call)).resume());
}

const check = (target: object) =>
  new Promise<boolean>((resolve) => {
    const options = { ...target, protocol: "http:", host: "127.0.0.1", agent: false };
    get(options, (response) => resolve(response.resume().statusCode === 200)).on("error", () =>
      resolve(false),
    );
  });

async function launch(task: Task): Promise<void> {
  update(task, "TASK_STARTING");
  const child = spawn("sh", ["-c", task.command.value], { stdio: "inherit" });
  running.set(task, child);
  child.once("exit", () => {
    running.delete(task);
    update(task, child.killed ? "TASK_KILLED" : "TASK_FAILED");
  });
  update(task, "TASK_RUNNING");
  for (let last = false; task.health_check !== undefined; await sleep(CHECK_INTERVAL_MS)) {
    const healthy = await check(task.health_check.http);
    if (child.killed || !running.has(task)) return;
    if (healthy !== last)
      update(task, "TASK_RUNNING", { healthy, reason: "REASON_TASK_HEALTH_CHECK_STATUS_UPDATED" });
    last = healthy;
  }
}

const subscribe = { framework_id, executor_id, type: "SUBSCRIBE", subscribe: {} };
for await (const event of eventsOf<Event>(await post(agent, subscribe))) {
  if (event.launch !== undefined) void launch(event.launch.task);
  for (const task of event.launch_group?.task_group.tasks ?? []) void launch(task);
  if (event.type === "KILL")
    for (const [task, child] of running) {
      update(task, "TASK_KILLING");
      child.kill();
    }
  if (event.acknowledged && --unacknowledged === 0 && running.size === 0) process.exit();
}
