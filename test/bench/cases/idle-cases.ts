// The cases without load: an idle agent, and idle connections.
import type { ChildProcess } from "node:child_process";
import { readFileSync, rmSync } from "node:fs";
import { contendersOf, NGINX } from "#test/bench/apps.ts";
import { cpuMicrosOf } from "#test/bench/cpu.ts";
import { BOTH_CORES, DIRECTORY, LOAD_CORE, start, until } from "#test/bench/hosts.ts";
import { agentsOf, type Lab } from "#test/bench/lab.ts";
import { memoryOf } from "#test/bench/measure.ts";
import { AGENT_UID, restart } from "#test/bench/mesh.ts";
import { OPAQUE_PORT } from "#test/bench/peers.ts";
import { program } from "#test/bench/programs.ts";
import type { Row } from "#test/bench/table.ts";
import {
  type Contender,
  clientHost,
  compare,
  type Figures,
  type Pace,
  RSS,
  rssOf,
  type Series,
} from "#test/bench/turns.ts";

const CONNECTIONS = 900;
/** More connections would exceed the `maxconn` of HAProxy. */
const ROUNDS_MAX = 7;
const MEMORY = "RssAnon KB";

/** An idle thread collects garbage after 2 s. An agent releases clean pages 5 s after its start. */
export const settle = (): Promise<void> => Bun.sleep(9_000);

/** Waits for three warm-ups, in which a new agent compiles its periodic tasks, and measures for a fourth. */
export async function measureIdle(
  who: Contender,
  { warmUpSeconds }: Pace,
  readMicros: (who: Contender) => number,
): Promise<Series> {
  await Bun.sleep(3_000 * warmUpSeconds);
  const before = readMicros(who);
  await Bun.sleep(1_000 * warmUpSeconds);
  const cpu = (readMicros(who) - before) / warmUpSeconds / 1_000;
  return { name: who.name, rounds: [{ "CPU ms/s": cpu, [RSS]: rssOf(who) }] };
}

export async function idleCase({ meshes }: Lab, pace: Pace): Promise<Row[]> {
  for (const mesh of meshes) await restart(mesh, "b", { workers: 0, core: BOTH_CORES });
  const series = meshes.map((mesh) =>
    measureIdle({ ...agentsOf(mesh), pids: [mesh.agents.b] }, pace, () =>
      cpuMicrosOf(mesh.site.b, AGENT_UID),
    ),
  );
  return compare("One idle agent, 2 data threads", await Promise.all(series));
}

const kilobytesOf = ({ pids }: Contender): number =>
  pids.reduce((sum, pid) => sum + memoryOf(pid).anonymous * 1_024, 0);

/**
 * Each round adds connections that carry one request and then stay idle. The first round includes
 * the agents' compiled code, so it has a row of its own too.
 */
export async function idleConnectionsCase(lab: Lab, pace: Pace): Promise<Row[]> {
  const all = (await contendersOf(lab, NGINX)).map((who) => ({
    ...who,
    port: who.port === NGINX.port ? OPAQUE_PORT : who.port,
    rounds: [] as Figures[],
  }));
  const clients = [];
  for (const who of all) clients.push(await hold(who, 1));
  await settle();
  for (let round = 0; round < Math.min(pace.rounds, ROUNDS_MAX); round++) {
    const before = all.map(kilobytesOf);
    for (const who of all) clients.push(await hold(who, CONNECTIONS));
    await settle();
    for (const [i, who] of all.entries())
      who.rounds.push({ [MEMORY]: (kilobytesOf(who) - (before[i] ?? 0)) / CONNECTIONS });
  }
  if (clients.some(({ exitCode }) => exitCode !== null))
    throw new Error("a proxy closed an idle connection");
  for (const client of clients) client.kill("SIGKILL");
  const first = all.map(({ name, rounds }) => ({ name, rounds: rounds.slice(0, 1) }));
  return [
    ...compare("An idle TCP connection", all),
    ...compare(`Each of the first ${CONNECTIONS}`, first),
  ];
}

/** Opens connections, and sends one request on each. Returns the process that holds them. */
async function hold(who: Contender, count: number): Promise<ChildProcess> {
  const log = `${DIRECTORY}/hold.log`;
  rmSync(log, { force: true });
  const command = program("hold", who.address, `${who.port}`, `${count}`);
  const child = start(clientHost(who), command, { core: LOAD_CORE, log });
  const output = () => readFileSync(log, "latin1");
  await until(
    "all idle connections",
    () => child.exitCode !== null || output().includes("holding"),
  );
  if (child.exitCode !== null) throw new Error(`a connection to ${who.name} failed: ${output()}`);
  return child;
}
