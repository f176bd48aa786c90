// Measures the cost of a request at typical rates of 10 to 1,000 a second, for warm and for newly
// started agents. Agents run with their default of one data thread a core. They are compared with a
// HAProxy pair and, with `--old`, with an older executable.

import { readFileSync, writeFileSync } from "node:fs";
import { availableParallelism } from "node:os";
import { pin } from "#test/bench/hosts.ts";
import { memoryOf, wrk } from "#test/bench/measure.ts";
import { CLIENT_UID, type Mesh, restart } from "#test/bench/mesh.ts";
import { BACKEND_PORT, type Peers } from "#test/bench/peers.ts";
import {
  agentPair,
  atRate,
  DIRECT,
  haproxyPair,
  inTurns,
  mediansOf,
  type Rate,
  type RateRound,
  warm,
} from "#test/bench/programs/at-rate.ts";
import type { Row } from "#test/bench/table.ts";
import type { Pace } from "./load-cases.ts";

interface Asked {
  readonly must?: number;
  readonly goal?: number;
}

interface RateCase extends Rate {
  readonly haproxy: Asked;
  /** Targets for the added p90 and p99 latency, relative to HAProxy's. */
  readonly tail?: Asked;
}

const FEW: RateCase = {
  perSecond: 10,
  connections: 2,
  haproxy: { must: 2.2, goal: 1 },
};
const SOME: RateCase = { perSecond: 100, connections: 4, haproxy: { must: 1.2, goal: 0.9 } };
const MANY: RateCase = {
  perSecond: 1_000,
  connections: 16,
  haproxy: { must: 1, goal: 0.8 },
  tail: { must: 1, goal: 0.7 },
};
/**
 * The lowest rate comes last. An agent's background work weighs most there, and it settles as the
 * agent ages.
 */
const RATES = [MANY, SOME, FEW];

/** The fewest requests that make a round meaningful. */
const REQUESTS_MIN = 20;
const YOUNG_REQUESTS = 12_000;
/** Without an older executable there is no comparison, so one round suffices. */
const YOUNG_ROUNDS_ALONE = 1;

/** Numbers of cores that proxies may use. */
const widths = (): number[] =>
  [2, 4].filter((cores) => cores <= Math.max(2, availableParallelism()));
const listOf = (cores: number): string => `0-${cores - 1}`;

const restartBoth = async (mesh: Mesh, cores: number): Promise<void> => {
  const options = { workers: 0, core: listOf(cores) };
  for (const role of ["b", "a"] as const) await restart(mesh, role, options);
};

export async function ratesCase(mesh: Mesh, peers: Peers, pace: Pace, old?: Mesh): Promise<Row[]> {
  const rows: Row[] = [];
  const meshes = old === undefined ? [mesh] : [mesh, old];
  for (const cores of widths()) {
    for (const pid of peers.haproxyPair) pin(pid, listOf(cores));
    for (const one of meshes) await restartBoth(one, cores);
    await warm(meshes);
    for (const rate of RATES) {
      const targets = [haproxyPair(peers), ...meshes.map(agentPair)];
      if (rate.tail !== undefined) targets.push(DIRECT);
      const seconds = Math.max(Math.ceil(pace.seconds), REQUESTS_MIN / rate.perSecond);
      const found = inTurns(rate, targets, { ...pace, seconds });
      const [haproxy, ours] = found;
      const direct = rate.tail && found.at(-1);
      rows.push(...rowsOf(rate, cores, { haproxy, ours, old: old && found[2], direct }));
    }
  }
  return [...rows, ...memoryRows(mesh)];
}

const against = (
  name: string,
  measure: string,
  [ours = Number.NaN, peer = Number.NaN]: readonly (number | undefined)[],
  peerName: string,
  asked: Asked = {},
): Row => ({ name, measure, ours, peer, peerName, ratio: ours / peer, ...asked });

type Found = {
  readonly [who in "haproxy" | "ours" | "old" | "direct"]: RateRound | undefined;
};

function rowsOf(rate: RateCase, cores: number, found: Found): Row[] {
  const name = `warm mTLS pair at ${rate.perSecond} requests/s, 1 KB, ${cores} cores`;
  const { haproxy, ours, old, direct } = found;
  const cpu = "CPU us/request";
  const rows = [against(name, cpu, [ours?.cpu, haproxy?.cpu], "haproxy", rate.haproxy)];
  if (old !== undefined) rows.push(against(name, cpu, [ours?.cpu, old.cpu], "old"));
  if (rate.tail === undefined || direct === undefined) return rows;
  for (const [measure, key] of [
    ["p90 ms added", "p90Ms"],
    ["p99 ms added", "p99Ms"],
  ] as const) {
    const added = [ours, haproxy].map((one) => (one?.[key] ?? Number.NaN) - direct[key]);
    rows.push(against(name, measure, added, "haproxy", rate.tail));
  }
  return rows;
}

/**
 * Measures the first requests of newly started agents, which include the cost of JIT compilation.
 */
export async function youngCase(mesh: Mesh, old: Mesh | undefined, pace: Pace): Promise<Row[]> {
  const rows: Row[] = [];
  const meshes = old === undefined ? [mesh] : [mesh, old];
  const rounds = old === undefined ? Math.min(pace.rounds, YOUNG_ROUNDS_ALONE) : pace.rounds;
  for (const cores of widths()) {
    const found = meshes.map((): RateRound[] => []);
    for (let round = 0; round < rounds; round++) {
      for (const [i, one] of meshes.entries()) {
        await restartBoth(one, cores);
        found[i]?.push(atRate(agentPair(one), MANY, YOUNG_REQUESTS / MANY.perSecond));
      }
    }
    const name = `young mTLS pair, first ${YOUNG_REQUESTS} requests at ${MANY.perSecond}/s, ${cores} cores`;
    const [ours, other] = found.map(mediansOf);
    const young = (measure: string, key: "cpu" | "p90Ms"): Row =>
      other === undefined
        ? { name, measure, ours: ours?.[key] ?? Number.NaN }
        : against(name, measure, [ours?.[key], other[key]], "old");
    rows.push(young("CPU us/request", "cpu"), young("p90 ms", "p90Ms"));
  }
  return rows;
}

const LARGE_CONNECTIONS = 256;

function memoryRows(mesh: Mesh): Row[] {
  const rss = Math.max(...[mesh.agents.a, mesh.agents.b].map((pid) => memoryOf(pid).rss));
  const large = `agent at c${LARGE_CONNECTIONS} with bodies of 64 KB`;
  return [
    { name: "warm agent", measure: "RSS MB", ours: rss, must: 80, goal: 60 },
    { name: large, measure: "peak RSS MB", ours: peakMemory(mesh, 3), must: 100, goal: 80 },
  ];
}

/** The higher peak RSS of the two agents, in MiB. */
function peakMemory(mesh: Mesh, seconds: number): number {
  const pids = [mesh.agents.a, mesh.agents.b];
  for (const pid of pids) writeFileSync(`/proc/${pid}/clear_refs`, "5"); // Resets the peak RSS (proc(5)).
  const url = `http://${mesh.backend}:${BACKEND_PORT}/64k`;
  const load = wrk("a", CLIENT_UID, url, { connections: LARGE_CONNECTIONS, seconds });
  if (load.errors !== undefined) throw new Error(`bodies of 64 KB: ${load.errors}`);
  return Math.max(...pids.map(peakOf));
}

const peakOf = (pid: number): number =>
  Number(/^VmHWM:\s+(\d+)/m.exec(readFileSync(`/proc/${pid}/status`, "latin1"))?.[1]) / 1_024;
