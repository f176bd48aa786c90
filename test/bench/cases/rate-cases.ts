// Measures the cost of a request at typical rates of 10 to 1,000 a second, for warm and for newly
// started agents. Agents run with their default of one data thread a core. They are compared with a
// HAProxy pair and, with `--old`, with an older executable.
import { availableParallelism } from "node:os";
import { PROXY_CORE, pin } from "../hosts.ts";
import { type Mesh, restart } from "../mesh.ts";
import type { Peers } from "../peers.ts";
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
} from "../programs/at-rate.ts";
import type { Row } from "../table.ts";
import type { Pace } from "./load-cases.ts";

interface Asked {
  readonly must?: number;
  readonly goal?: number;
}

interface RateCase extends Rate {
  readonly haproxy: Asked;
  readonly old?: Asked;
  /** Targets for the added p90 and p99 latency, relative to HAProxy's. */
  readonly tail?: Asked;
}

const FEW: RateCase = {
  perSecond: 10,
  connections: 2,
  haproxy: { must: 2.2, goal: 1 },
  old: { must: 0.65, goal: 0.3 },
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
export const RATE_CASES = { rates1000: MANY, rates100: SOME, rates10: FEW };

/** The fewest requests that make a round meaningful. */
const REQUESTS_MIN = 50;
const YOUNG_REQUESTS = 12_000;
/** Without an older executable there is no comparison, so fewer rounds suffice. */
const YOUNG_ROUNDS_ALONE = 3;

interface Contenders {
  readonly mesh: Mesh;
  /** The mesh of an older executable. */
  readonly old: Mesh | undefined;
  readonly peers: Peers;
}

/** Numbers of cores that proxies may use. */
const widths = (): number[] =>
  [2, 4].filter((cores) => cores <= Math.max(2, availableParallelism()));
const listOf = (cores: number): string => `0-${cores - 1}`;

const restartBoth = async (mesh: Mesh, cores?: number): Promise<void> => {
  const options = cores === undefined ? {} : { workers: 0, core: listOf(cores) };
  for (const role of ["b", "a"] as const) await restart(mesh, role, options);
};

export async function ratesCase(
  rates: readonly RateCase[],
  { mesh, old, peers }: Contenders,
  pace: Pace,
): Promise<Row[]> {
  const rows: Row[] = [];
  const meshes = old === undefined ? [mesh] : [mesh, old];
  for (const cores of widths()) {
    for (const pid of peers.haproxyPair) pin(pid, listOf(cores));
    for (const one of meshes) await restartBoth(one, cores);
    await warm(meshes);
    for (const rate of rates) {
      const targets = [haproxyPair(peers), ...meshes.map(agentPair)];
      if (rate.tail !== undefined) targets.push(DIRECT);
      const seconds = Math.max(pace.seconds, REQUESTS_MIN / rate.perSecond);
      const found = inTurns(rate, targets, { ...pace, seconds });
      const [haproxy, ours] = found;
      const direct = rate.tail && found.at(-1);
      rows.push(...rowsOf(rate, cores, { haproxy, ours, old: old && found[2], direct }));
    }
  }
  for (const pid of peers.haproxyPair) pin(pid, PROXY_CORE);
  await restartBoth(mesh);
  return rows;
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
  if (old !== undefined) rows.push(against(name, cpu, [ours?.cpu, old.cpu], "old", rate.old));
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
    const young = (measure: string, key: "cpu" | "p90Ms", asked?: Asked): Row =>
      other === undefined
        ? { name, measure, ours: ours?.[key] ?? Number.NaN }
        : against(name, measure, [ours?.[key], other[key]], "old", asked);
    rows.push(young("CPU us/request", "cpu", { must: 0.77, goal: 0.5 }), young("p90 ms", "p90Ms"));
  }
  await restartBoth(mesh);
  return rows;
}
