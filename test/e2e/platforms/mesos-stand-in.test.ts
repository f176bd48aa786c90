// Compares the stand-in for a Mesos master with the real one. Other tests use the stand-in for
// elections, several agents and Docker, and in the fast tier.
import { afterAll, beforeAll, expect, test } from "bun:test";
import type { IncomingMessage } from "node:http";
import { json } from "node:stream/consumers";
import {
  executorsResponse,
  mesosEvent,
  mesosExecutor,
  mesosTask,
} from "#registry/sources/mesos/mesos-messages.ts";
import { eventsOf, post } from "#test/e2e/programs/mesos/http-api.ts";
import { Marathon } from "#test/e2e/support/marathon.ts";
import { MESOS_SECRET, Mesos } from "#test/e2e/support/mesos.ts";
import { describeOnPlatforms } from "#test/e2e/support/platforms.ts";
import { ADDRESS, eventually, Hosts } from "#test/support/hosts/hosts.ts";
import { MesosMaster } from "#test/support/server/mesos-master.ts";
import { marathonApp, marathonPod } from "#test/support/server/mesos-messages.ts";

const suite = await describeOnPlatforms("the stand-in for Mesos");
const UUID = /[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}/g;

/** The fields that the server reads, without generated values. */
function comparable(message: unknown): unknown {
  const read: Record<string, (value: never) => unknown> = {
    task: (value) => mesosTask.parse(value),
    tasks: (all: unknown[]) => all.map((value) => mesosTask.parse(value)),
    executors: (all: unknown[]) => all.map((value) => mesosExecutor.parse(value)),
    resources: (all: { name: string }[]) => all.filter(({ name }) => name === "ports"),
    statuses: (all: unknown[]) => all.at(-1),
    pid: (pid: string) => pid.replace(/\d+$/, ""),
    ...Object.fromEntries(
      ["id", "agent_id", "framework_id", "hostname"].map((key) => [key, () => key]),
    ),
  };
  const text = JSON.stringify(message, (key, value) =>
    key in read ? read[key]?.(value as never) : value,
  );
  return JSON.parse(text.replace(UUID, "UUID"));
}

interface Event {
  readonly type: string;
  readonly task_updated?: { state: string; readonly status: { readonly state: string } };
}

async function readUntil(response: IncomingMessage, isLast: (event: Event) => boolean) {
  const events: unknown[] = [];
  for await (const event of eventsOf<Event>(response)) {
    // The latest state can be ahead of its status, depending on the framework's speed.
    if (event.task_updated) event.task_updated.state = event.task_updated.status.state;
    if (event.type !== "HEARTBEAT") events.push(mesosEvent.parse(event));
    if (isLast(event)) break;
  }
  return comparable(events);
}

suite("the stand-in for a Mesos master", () => {
  const standIn = new MesosMaster();
  let hosts: Hosts;
  let mesos: Mesos;
  let marathon: Marathon;

  /** Sends a call to the stand-in and to Mesos. */
  const toBoth = (type: string, more = {}, path = "/api/v1") =>
    ["stand-in", "api"].map((name) => {
      const headers = { authorization: `Basic ${btoa(`ironmesh:${MESOS_SECRET}`)}`, ...more };
      return post({ socketPath: `${mesos.directory}/${name}.sock`, path, headers }, { type });
    });
  async function expectSame(results: readonly Promise<unknown>[]): Promise<void> {
    const [ofStandIn, ofMesos] = await Promise.all(results);
    expect(ofStandIn).toEqual(ofMesos);
  }

  beforeAll(async () => {
    hosts = await Hosts.up();
    mesos = await new Mesos(hosts, "b").start();
    marathon = await new Marathon(mesos).subscribe();
    await eventually("the agent registers", async () =>
      JSON.stringify(await json(await mesos.operate("GET_AGENTS"))).includes("agent_info"),
    );
    Object.assign(standIn, { agents: [ADDRESS.b], credential: `ironmesh:${MESOS_SECRET}` });
    await standIn.listen(`${mesos.directory}/stand-in.sock`);
  });

  afterAll(async () => {
    standIn.close();
    await hosts?.down();
    mesos?.removeCgroups();
  });

  test("rejects invalid calls with the same status", async () => {
    for (const call of [
      () => toBoth("SUBSCRIBE", { authorization: `Basic ${btoa("ironmesh:wrong")}` }),
      () => toBoth("SUBSCRIBE", { "content-type": "text/plain" }),
      () => toBoth("SUBSCRIBE", { accept: "text/plain" }),
      () => toBoth("SUBSCRIBE", {}, "/api/v2"),
    ])
      await expectSame(call().map((sent) => sent.catch(({ message }) => message.slice(0, 3))));
  });

  const [ports, labels] = [[{ number: 31_001, name: "http" }], { version: "v1" }];
  const container = { name: "api", ports, labels, healthPath: "/health" };
  const common = { agent: ADDRESS.b, ports, labels, hasCheck: true };
  test.each([
    ["an app", marathonApp("/shop/api", common), () => marathon.launchApp("/shop/api", container)],
    [
      "a pod",
      marathonPod("/shop/web", [{ ...common, name: "api" }], { team: "a" })[0],
      () => marathon.launchPod("/shop/web", [container], { team: "a" }),
    ],
  ] as const)("sends the same events, snapshot and executors for %s", async (_, task, launch) => {
    if (task === undefined) throw new Error("no task");
    const streams = (await Promise.all(toBoth("SUBSCRIBE"))).map((response) =>
      readUntil(response, ({ task_updated }) => task_updated?.status.state === "TASK_KILLED"),
    );
    const id = await launch();
    await marathon.untilHealthy(id);
    for (const state of ["TASK_STAGING", "TASK_STARTING", "TASK_RUNNING"])
      standIn.put({ ...task, state });
    standIn.put({ ...task, healthy: true });
    await expectSame(toBoth("SUBSCRIBE").map(async (sent) => readUntil(await sent, () => true)));
    await expectSame(
      toBoth("GET_EXECUTORS").map(async (sent) =>
        comparable(executorsResponse.parse(await json(await sent))),
      ),
    );
    await marathon.kill(id);
    for (const state of ["TASK_KILLING", "TASK_KILLED"]) standIn.put({ ...task, state });
    await expectSame(streams);
  });
});
