// The cases without load: an agent's memory and CPU when idle, the memory of idle connections, and
// start-up time.
import type { ChildProcess } from "node:child_process";
import { once } from "node:events";
import { chmodSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { availableParallelism } from "node:os";
import { fileURLToPath } from "node:url";
import { cpuMicrosOf } from "../cpu.ts";
import { BOTH_CORES, DIRECTORY, LOAD_CORE, PROXY_CORE, pin, start, until } from "../hosts.ts";
import { median, memoryOf } from "../measure.ts";
import { AGENT_UID, agentCommand, type Mesh, restart, stopAgent } from "../mesh.ts";
import { BACKEND_PORT, OPAQUE_PORT } from "../peers.ts";
import type { Row } from "../table.ts";

const CONNECTIONS = 5_000;
/**
 * An idle thread collects garbage 2 s after its last event. An agent releases clean pages 5 s after
 * its start.
 */
const SETTLE_MS = 9_000;

/** A younger agent is still JIT-compiling its periodic tasks. */
const IDLE_AGE_S = 60;
const IDLE_WINDOW_S = 20;

const wait = (ms: number): Promise<void> => new Promise((resolve) => setTimeout(resolve, ms));
const settle = (): Promise<void> => wait(SETTLE_MS);

/** Starts one of our client programs on host a. `output` reads its log. */
function startClient(
  name: string,
  ...args: readonly string[]
): { child: ChildProcess; said(): string } {
  const script = fileURLToPath(new URL(`../programs/${name}.ts`, import.meta.url));
  const log = `${DIRECTORY}/${name}.log`;
  rmSync(log, { force: true });
  const child = start("a", [process.execPath, script, ...args], { core: LOAD_CORE, log });
  return { child, said: () => readFileSync(log, "latin1") };
}

/** The memory of a newly started agent with one data thread. */
export async function idleOnceCase(mesh: Mesh): Promise<Row[]> {
  await settle();
  return memoryRows("1 data thread", memoryOf(mesh.agents.b));
}

type Memory = ReturnType<typeof memoryOf>;

function memoryRows(threads: string, found?: Memory, old?: Memory): Row[] {
  const name = `agent idle, ${threads}`;
  const [rss, anonymous] = [found?.rss ?? Number.NaN, found?.anonymous ?? Number.NaN];
  return [
    {
      name,
      measure: "RSS MB",
      ours: rss,
      must: 40,
      goal: 30,
      ...(old && { peer: old.rss, peerName: "old" }),
    },
    { name, measure: "RssAnon MB", ours: anonymous },
  ];
}

/**
 * Measures an idle agent with the default number of threads. `old` is an older executable's mesh,
 * measured at the same time.
 */
export async function idleCase(mesh: Mesh, old?: Mesh): Promise<Row[]> {
  const meshes = old === undefined ? [mesh] : [mesh, old];
  for (const each of meshes) await restart(each, "b", { workers: 0, core: BOTH_CORES });
  await restart(mesh, "a", { core: BOTH_CORES });
  await wait(IDLE_AGE_S * 1_000);
  const taken = (): number[] => meshes.map(({ site }) => cpuMicrosOf(site.b, AGENT_UID));
  const before = taken();
  await wait(IDLE_WINDOW_S * 1_000);
  const spent = taken().map((all, i) => (all - (before[i] ?? 0)) / IDLE_WINDOW_S / 1_000);
  const [many, manyOld] = meshes.map(({ agents }) => memoryOf(agents.b));
  const one = memoryOf(mesh.agents.a);
  for (const role of ["b", "a"] as const) await restart(mesh, role);
  const threads = `${availableParallelism()} data threads (default here)`;
  const age = `${IDLE_AGE_S} to ${IDLE_AGE_S + IDLE_WINDOW_S} s after its start`;
  return [
    {
      name: `agent idle, ${threads}, ${age}`,
      measure: "CPU ms/s",
      ours: spent[0] ?? 0,
      must: 1.5,
      goal: 0.5,
      ...(old && { peer: spent[1], peerName: "old" }),
    },
    ...memoryRows(threads, many, manyOld),
    ...memoryRows("1 data thread", one),
  ];
}

export async function connectionsCase(mesh: Mesh): Promise<Row[]> {
  const plain = await heldMemory(mesh, mesh.plain, BACKEND_PORT);
  const mtls = await heldMemory(mesh, mesh.backend, OPAQUE_PORT);
  const name = `each of ${CONNECTIONS} idle connections`;
  const measure = "RssAnon KB";
  return [
    { name: `${name}, plain`, measure, ours: plain.a, must: 2, goal: 1 },
    {
      name: `${name}, mTLS, caller's agent (with its plain side)`,
      measure,
      ours: mtls.a,
      must: 20,
      goal: 16,
    },
    {
      name: `${name}, mTLS, server's agent (with its plain side)`,
      measure,
      ours: mtls.b,
      must: 20,
      goal: 16,
    },
  ];
}

/** KiB of anonymous memory that each connection adds, in each agent. */
async function heldMemory(
  mesh: Mesh,
  address: string,
  port: number,
): Promise<{ a: number; b: number }> {
  await settle();
  const before = { a: memoryOf(mesh.agents.a).anonymous, b: memoryOf(mesh.agents.b).anonymous };
  const client = startClient("hold", address, `${port}`, `${CONNECTIONS}`);
  await until("all idle connections", () => client.said().includes("holding"));
  await settle();
  const each = (host: "a" | "b"): number =>
    ((memoryOf(mesh.agents[host]).anonymous - before[host]) * 1024) / CONNECTIONS;
  const held = { a: each("a"), b: each("b") };
  client.child.kill("SIGKILL");
  await settle();
  return held;
}

/**
 * Measures the time from exec to the first served request, after the agent was killed. Meanwhile
 * its rules stay and clients are refused.
 */
export async function startCase(mesh: Mesh, rounds: number): Promise<Row[]> {
  const took: number[] = [];
  for (let round = 0; round < rounds; round++) took.push(await startOnce(mesh));
  pin(mesh.agents.a, PROXY_CORE); // Restores the pinning that the other cases expect.
  const name = "exec to first request served, snapshot on disk";
  return [{ name, measure: "ms", ours: median(took), must: 150, goal: 50 }];
}

async function startOnce(mesh: Mesh): Promise<number> {
  await stopAgent(mesh, "a");
  const client = startClient("probe", mesh.plain, `${BACKEND_PORT}`);
  await until("the probe", () => client.said().includes("trying"));
  const execAt = `${DIRECTORY}/exec-at`;
  writeFileSync(execAt, "");
  chmodSync(execAt, 0o666);
  const script = `echo $EPOCHREALTIME > ${execAt}; exec "$@"`;
  const agent = start("a", ["bash", "-c", script, "agent", ...agentCommand("a", 1)], {
    core: BOTH_CORES,
    uid: AGENT_UID,
  });
  await once(client.child, "exit");
  mesh.agents.a = agent.pid ?? 0;
  const answered = Number(/answered ([\d.]+)/.exec(client.said())?.[1]);
  return answered - Number(readFileSync(execAt, "latin1").replace(",", ".")) * 1_000;
}
