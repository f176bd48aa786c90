// Runs one scenario: it starts the mesh, runs the steps, waits for the mesh to heal, and checks it at rest.

import type { MeshStatus } from "#agent/api/operator/operator-api.ts";
import type { ThreadConfig } from "#agent/control/supervisor/thread-messages.ts";
import { EPOLLRDHUP } from "#agent/os/sys/libc.ts";
import { ACTIONS } from "./actions.ts";
import { PORTS } from "./calls.ts";
import { findLaggingHost } from "./convergence.ts";
import { ejectionMsMax, recoveredMs } from "./excuses.ts";
import { FAULTS } from "./faults.ts";
import { describeCall } from "./invariants.ts";
import type { Machine } from "./kernel/machine.ts";
import { TcpSocket } from "./kernel/tcp.ts";
import { documentOf, isAbsent, kindOf, metadataOf, workloads } from "./resources.ts";
import { workerScopes } from "./runtime/workers.ts";
import { type Scenario, STEP_KINDS } from "./scenario.ts";
import { type Violation, World } from "./world.ts";

const WARM_UP_MS = 3_000;
/** Traffic continues this long in the healed mesh. */
const HEALED_MS = 8_000;
/** No action, call or cleanup takes longer. */
const PATIENCE_MS = 600_000;

export interface Outcome {
  readonly violation: Violation | undefined;
  /** Equal for equal scenarios. */
  readonly digest: string;
  /** Without the time of blackouts. */
  readonly simulatedMs: number;
  readonly calls: number;
  readonly failedCalls: number;
  /** The number of calls that each excuse has covered. */
  readonly excused: Readonly<Record<string, number>>;
}

/** The product must be loaded (bundle.ts). Only one scenario can run at a time in a process. */
export async function runScenario(
  scenario: Scenario,
  onLine: (line: string) => void = () => {},
): Promise<Outcome> {
  const world = new World(scenario, onLine);
  const { mesh, model, invariants, onUncaught } = world;
  process.on("uncaughtException", onUncaught).on("unhandledRejection", onUncaught);
  const passed = play(world, scenario).then(
    () => undefined,
    (error): Violation => ({ invariant: "bug", message: error.stack }),
  );
  const violation = await mesh.scheduler.run(Promise.race([world.violation.promise, passed]));
  process.off("uncaughtException", onUncaught).off("unhandledRejection", onUncaught);
  const offMs = model.disruptions
    .filter(({ machines }) => machines.includes(mesh.outside))
    .reduce((sum, { fromMs, untilMs }) => sum + Math.min(untilMs, world.nowMs) - fromMs, 0);
  const { calls, failed } = invariants;
  const { digest } = mesh;
  mesh.shutDown();
  return {
    violation,
    digest,
    simulatedMs: world.nowMs - offMs,
    calls: calls.length,
    failedCalls: failed.length,
    excused: invariants.excuses.counts,
  };
}

async function play(world: World, scenario: Scenario): Promise<void> {
  const { mesh, model, invariants } = world;
  await world.start();
  await world.sleep(WARM_UP_MS);
  await runSteps(world, scenario);
  const healedMs = Math.max(0, ...model.disruptions.map((one) => recoveredMs(one)));
  await world.sleep(healedMs - world.nowMs);
  const faultyMs = Math.min(
    world.nowMs - (model.disruptions[0]?.fromMs ?? world.nowMs),
    PATIENCE_MS,
  );
  if (model.mayHold(world.nowMs, ({ ejects }) => ejects))
    await world.sleep(ejectionMsMax(faultyMs));
  await eventually(world, "healing", () => findLaggingHost(world));
  model.onConverged();
  await world.sleep(HEALED_MS);
  await eventually(world, "healing", () => findReportedProblem(world));
  world.areClientsStopped = true;
  await checkStored(world);
  await world.appliances.checkAtRest();
  for (const check of world.finalChecks.values()) await check();
  await eventually(
    world,
    "healing",
    async () => [...invariants.open].map((call) => `${describeCall(call)} hangs`)[0],
  );
  await Promise.all(
    mesh.hosts
      .filter((host) => !model.removed.has(host))
      .map((host) => eventually(world, "leak", () => findLeak(world, host))),
  );
  // That closes the pooled connections, and leaves the mesh to the trials.
  const kinds = new Map(
    model.held.flatMap(({ name }) => (isAbsent(name) ? [] : [[kindOf(name), name]])),
  );
  const all = [...workloads(), ...kinds.values().map((name) => documentOf(name))];
  await mesh.require(`delete -f ${world.write("all", all)} --ignore-not-found --now --yes`);
  resetPoolsOfRemovedHosts(world);
  await Promise.all([world.trials.run(scenario.trials ?? []), checkCertificates(world)]);
  await eventually(world, "leak", async () => findHeldSlot(world));
}

/** A removed host gets no deletion, so it keeps its idle connections to the external app. */
function resetPoolsOfRemovedHosts({ mesh, model }: World): void {
  for (const { address } of model.removed.keys())
    for (const port of [PORTS.http, PORTS.grpc])
      for (const socket of [...(mesh.outside.sockets.get(port) ?? [])])
        if (socket instanceof TcpSocket && socket.remote?.address === address) socket.reset();
}

async function runSteps(world: World, { steps }: Scenario): Promise<void> {
  let actions: Promise<unknown> = Promise.resolve();
  for (const { afterMs, is, ...args } of steps) {
    const run = async (): Promise<unknown> => {
      const kind = STEP_KINDS[is];
      if (kind === undefined)
        throw new Error(`no step is named ${is}: use one of ${Object.keys(STEP_KINDS)}`);
      world.mesh.trace("step", `${is} ${JSON.stringify(args)}`);
      return kind.run(world, { ...args, is });
    };
    // The faults after an action can then meet it.
    await Promise.all([world.sleep(afterMs), is in FAULTS || actions]);
    if (is in FAULTS) world.faults.push(run());
    else if (is in ACTIONS)
      actions = actions.then(() => {
        const limit = world.mesh.scheduler.after(PATIENCE_MS, () =>
          world.fail("healing", `${is} does not end`),
        );
        return run().then(() => limit.cancel());
      });
    else await Promise.all([actions, world.untilFaultsEnd()]).then(run);
  }
  await Promise.all([actions, world.untilFaultsEnd()]);
}

async function eventually(
  world: World,
  invariant: Violation["invariant"],
  findProblem: () => Promise<string | undefined>,
): Promise<void> {
  for (let waitMs = 1_000; ; waitMs *= 1.4) {
    const problem = await findProblem();
    if (problem === undefined) return;
    if (waitMs > PATIENCE_MS / 8) world.fail(invariant, problem);
    await world.sleep(waitMs);
  }
}

/** A step that deletes the users' gateway, or replaces a CUSTOM policy, ends those calls for good. */
const ENDED_BY_STEP =
  /steady traffic has stopped; .*after Gateway default\/console was deleted|^error: default\/authorizer: .*steady traffic has stopped; .*after AuthorizationPolicy/;

/** docs/reference/status.md#traffic: a problem describes the calls of this time. */
const PROBLEM_WINDOW_MS = 60_000;

/** An error about a client's calls is right only while a policy or the app fails that client's calls. */
async function findReportedProblem({
  mesh,
  invariants,
  nowMs,
}: World): Promise<string | undefined> {
  const { out, err } = await mesh.meshctl("status");
  const failing = invariants.failed
    .filter(({ endMs = 0 }) => endMs > nowMs - PROBLEM_WINDOW_MS)
    .map(({ flow }) => flow.client.as);
  const isRight = (line: string): boolean => {
    const clients = line.match(/(?<=default\/)(alice|bob)\b/g);
    return (
      line.includes(": calls ") &&
      failing.some((as) => !clients || clients.some((one) => one === as))
    );
  };
  return `${out}${err}`
    .split("\n")
    .find((line) => line.startsWith("error:") && !ENDED_BY_STEP.test(line) && !isRight(line));
}

async function checkStored(world: World): Promise<void> {
  const { mesh, model, setup } = world;
  for (const [kind, expected] of model.stored) {
    if (model.held.filter(({ name }) => kindOf(name) === kind).length === 1) continue;
    const context = `--context server${Math.floor(mesh.scheduler.between(0, 3))}`;
    const listed = await mesh.require(
      `get ${kind} -n ${metadataOf(kind).namespace} -o json ${context}`,
    );
    const found = /"variant": *"([\w-]+)"/.exec(listed)?.[1] ?? "none";
    if (!expected.has(`${kind}/${found}`))
      world.fail(
        "durability",
        `the servers store ${kind}/${found}, not ${[...expected].join(" or ")}`,
      );
  }
  const hasAppErrors = world.invariants.failed.some(({ isAppError }) => isAppError);
  if (setup.v2Status === 200 || !hasAppErrors || !model.stored.get("Rollout")?.has("Rollout/v2"))
    return;
  if (/promoted/.test((await mesh.meshctl("rollout status")).out))
    world.fail(
      "false-success",
      `a Rollout promoted a version that responds with ${setup.v2Status}`,
    );
}

/** docs/reference/limits.md#certificates-and-tokens: agents renew at 60 % of the lifetime at the latest. */
async function checkCertificates(world: World): Promise<void> {
  const { mesh, setup } = world;
  const minutes = Number(/--certificate-lifetime=(\d+)m/.exec(`${setup.serverOptions}`)?.[1] ?? 0);
  if (minutes === 0) return;
  for (let i = 0; i < 4; i++) {
    await world.sleep(10_000);
    // A trial may have stopped the servers, and so have delayed a renewal.
    const { withoutServer }: MeshStatus = JSON.parse(
      (await mesh.meshctl("status -o json")).out || "{}",
    );
    if (withoutServer === undefined) return;
    const left = (withoutServer.untilMs - mesh.outside.wallMs) / (minutes * 60_000);
    if (left < 0.25 || left > 1)
      world.fail(
        "healing",
        `${withoutServer.place} has ${left.toFixed(2)} of a certificate's lifetime left`,
      );
  }
}

/** A thread at rest has fewer, and one timer for each call or reconnect would exceed it. */
const TIMERS_MAX = 40;

/** Agents keep idle HTTP connections to apps and idle UDP sessions, and nothing else. */
async function findLeak(
  { mesh, endpoints, setup }: World,
  host: Machine,
): Promise<string | undefined> {
  const processes = mesh.services.get(host)?.processes ?? [];
  const timers = Math.max(
    ...processes.flatMap(({ threads }) => [...threads].map((one) => one.timers.size)),
  );
  if (processes.length !== 1) return `${host.name} has ${processes.length} agent processes at rest`;
  if (timers > TIMERS_MAX) return `${host.name} has ${timers} timers at rest`;
  const ended = processes[0]?.files.filter(
    (one) => one instanceof TcpSocket && one.poll() & EPOLLRDHUP,
  ).length;
  if (ended !== 0) return `${host.name} holds ${ended} ended sockets at rest`;
  const connections =
    endpoints.includes(host) || setup.clients.some(({ protocol }) => protocol === "udp")
      ? [...(host.sockets.get(PORTS.tcp) ?? [])].filter(({ remote }) => remote).length
      : JSON.parse((await mesh.meshctl("status --agent -o json", host)).out).openConnections;
  return connections === 0 ? undefined : `${host.name} has ${connections} open connections at rest`;
}

/** An idle data thread holds no share of any limit (agent/base/slots.ts). */
function findHeldSlot({ mesh }: World): string | undefined {
  for (const host of mesh.hosts)
    for (const thread of mesh.services.get(host)?.main?.threads ?? []) {
      const start = workerScopes.get(thread)?.first as { config?: ThreadConfig } | undefined;
      const held = new Int32Array(start?.config?.slotUsage ?? new ArrayBuffer());
      const slot = held.findIndex((count) => count !== 0);
      if (slot >= 0) return `a thread of ${host.name} holds ${held[slot]} in slot ${slot} at rest`;
    }
  return undefined;
}
