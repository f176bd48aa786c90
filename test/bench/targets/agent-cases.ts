// The memory of idle TCP connections, and the time from an agent's start to its first request.
import { hold, settle, startOnce } from "#test/bench/cases/idle-cases.ts";
import type { Contender, Pace } from "#test/bench/cases/load-cases.ts";
import type { Lab } from "#test/bench/lab.ts";
import { memoryOf } from "#test/bench/measure.ts";
import { OPAQUE_PORT } from "#test/bench/peers.ts";
import type { Row } from "#test/bench/table.ts";
import { contendersOf, NGINX } from "./apps.ts";
import { alternate, compare, type Figures } from "./turns.ts";

const CONNECTIONS = 900;
/** More connections would exceed the `maxconn` of HAProxy. */
const ROUNDS_MAX = 7;
const MEMORY = "RssAnon KB";

const kilobytesOf = ({ pids }: Contender): number =>
  pids.reduce((sum, pid) => sum + memoryOf(pid).anonymous * 1_024, 0);

/**
 * Each round adds connections that carry one request and then stay idle. The first round includes
 * the agents' compiled code, so it has a row of its own too.
 */
export async function memoryCase(lab: Lab, pace: Pace): Promise<Row[]> {
  const all = (await contendersOf(lab, NGINX, pace)).map((who) => ({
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
    ...compare("idle TCP connection", all, { measure: MEMORY, must: 0.25, goal: 0.1 }),
    ...compare(`idle TCP connection, the first ${CONNECTIONS}`, first),
  ];
}

export async function startCase(lab: Lab, pace: Pace): Promise<Row[]> {
  const [ours, old] = await lab.meshes();
  const contenders = await contendersOf(lab, NGINX, { ...pace, isBrief: true });
  const series = await alternate(contenders, { ...pace, warmUpSeconds: 0 }, async ({ host }) => ({
    ms: await startOnce(host === ours.site.a ? ours : old),
  }));
  return compare("start to first request", series, { measure: "ms", must: 0.8, goal: 0.5 });
}
