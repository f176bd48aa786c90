// The cases without load: an agent's memory and CPU when idle, the memory of idle connections, and
// start-up time.
import type { ChildProcess } from "node:child_process";
import { once } from "node:events";
import { chmodSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { availableParallelism } from "node:os";
import { fileURLToPath } from "node:url";
import { cpuMicrosOf } from "#test/bench/cpu.ts";
import { BOTH_CORES, DIRECTORY, LOAD_CORE, start, until } from "#test/bench/hosts.ts";
import { memoryOf } from "#test/bench/measure.ts";
import {
  AGENT_UID,
  agentCommand,
  type Mesh,
  restart,
  serving,
  stopAgent,
} from "#test/bench/mesh.ts";
import { BACKEND_PORT } from "#test/bench/peers.ts";
import type { Row } from "#test/bench/table.ts";
import type { Contender } from "./load-cases.ts";

const CONNECTIONS = 5_000;
/**
 * An idle thread collects garbage 2 s after its last event. An agent releases clean pages 5 s after
 * its start.
 */
const SETTLE_MS = 9_000;

/** A younger agent is still JIT-compiling its periodic tasks. */
const IDLE_AGE_S = 60;
const IDLE_WINDOW_S = 20;

const START_MS_MAX = 30_000;
/** The rest of a start must not compete with the next measurement. */
const AFTER_START_MS = 400;

const wait = (ms: number): Promise<void> => new Promise((resolve) => setTimeout(resolve, ms));
export const settle = (): Promise<void> => wait(SETTLE_MS);

/** Starts one of our client programs on a host. `said` reads its log. */
function startClient(
  host: string,
  name: string,
  ...args: readonly string[]
): { child: ChildProcess; said(): string } {
  const script = fileURLToPath(new URL(`../programs/${name}.ts`, import.meta.url));
  const log = `${DIRECTORY}/${name}.log`;
  rmSync(log, { force: true });
  const child = start(host, [process.execPath, script, ...args], { core: LOAD_CORE, log });
  return { child, said: () => readFileSync(log, "latin1") };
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

/** Measures the anonymous memory that each idle HTTP connection of a client adds to its agent. */
export async function connectionsCase(mesh: Mesh): Promise<Row[]> {
  await settle();
  const before = memoryOf(mesh.agents.a).anonymous;
  await hold({ address: mesh.plain, port: BACKEND_PORT }, CONNECTIONS);
  await settle();
  const ours = ((memoryOf(mesh.agents.a).anonymous - before) * 1_024) / CONNECTIONS;
  const name = `each of ${CONNECTIONS} idle HTTP connections`;
  return [{ name, measure: "RssAnon KB", ours, must: 2, goal: 1 }];
}

/** Opens connections, and sends one request on each. Returns the process that holds them. */
export async function hold(
  { host = "a", address, port }: Pick<Contender, "host" | "address" | "port">,
  count: number,
): Promise<ChildProcess> {
  const { child, said } = startClient(host, "hold", address, `${port}`, `${count}`);
  await until("all idle connections", () => child.exitCode !== null || said().includes("holding"));
  if (child.exitCode !== null) throw new Error(`a connection to ${address} failed: ${said()}`);
  return child;
}

/**
 * Measures the milliseconds from exec to the first served request, after the agent was killed. Meanwhile
 * its rules stay and clients are refused.
 */
export async function startOnce(mesh: Mesh): Promise<number> {
  await stopAgent(mesh, "a");
  const client = startClient(mesh.site.a, "probe", mesh.plain, `${BACKEND_PORT}`);
  await until("the probe", () => client.said().includes("trying"));
  const execAt = `${DIRECTORY}/exec-at`;
  writeFileSync(execAt, "");
  chmodSync(execAt, 0o666);
  const script = `echo $EPOCHREALTIME > ${execAt}; exec "$@"`;
  const agent = start(
    mesh.site.a,
    ["bash", "-c", script, "agent", ...agentCommand(mesh.site.a, 1)],
    {
      core: BOTH_CORES,
      uid: AGENT_UID,
    },
  );
  await once(client.child, "exit", { signal: AbortSignal.timeout(START_MS_MAX) });
  mesh.agents.a = agent.pid ?? 0;
  await serving(mesh.site.a);
  await wait(AFTER_START_MS);
  const answered = Number(/answered ([\d.]+)/.exec(client.said())?.[1]);
  return answered - Number(readFileSync(execAt, "latin1").replace(",", ".")) * 1_000;
}
