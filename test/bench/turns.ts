// Runs contenders in turns, and compares them round by round, because a machine's speed drifts.
import { cpuMicros, cpuMicrosOf } from "./cpu.ts";
import type { Site } from "./hosts.ts";
import { median, memoryOf } from "./measure.ts";
import { AGENT_UID } from "./mesh.ts";
import type { Row } from "./table.ts";

export const CPU = "CPU µs/request";
export const P99 = "p99 ms";
export const RATE = "requests/s";
export const RSS = "RSS MB";

export interface Pace {
  readonly rounds: number;
  /** The duration of a turn at full load. */
  readonly seconds: number;
  /** The warm-up of a mesh, whose agents compile their hot code. Idle periods are multiples of it. */
  readonly warmUpSeconds: number;
}

/** The proxies to measure, and the address at which clients reach the app through them. */
export interface Contender {
  readonly name: string;
  readonly address: string;
  readonly port: number;
  readonly pids: readonly number[];
  /** The hosts of a mesh. Absent for a peer, which runs on a and b. */
  readonly site?: Site;
}

export const clientHost = ({ site }: Contender): string => site?.a ?? "a";

/** MiB. */
export const rssOf = ({ pids }: Contender): number =>
  pids.reduce((sum, pid) => sum + memoryOf(pid).rss, 0);

/** CPU microseconds so far. Includes the agents' helper processes, which matter at low rates. */
export const totalCpuMicros = ({ site, pids }: Contender): number =>
  site === undefined
    ? cpuMicros(pids)
    : cpuMicrosOf(site.a, AGENT_UID) + cpuMicrosOf(site.b, AGENT_UID);

/** The figures of one turn, by the name of their measure. */
export type Figures = { readonly [measure: string]: number };
export type Turn = (contender: Contender, seconds: number) => Figures | Promise<Figures>;

export interface Series {
  readonly name: string;
  readonly rounds: Figures[];
}

/** Every second round runs in reverse order. Each contender has at least one turn to warm up. */
export async function alternate(
  contenders: readonly Contender[],
  pace: Pace,
  turn: Turn,
): Promise<Series[]> {
  const { rounds, seconds } = pace;
  for (const contender of contenders) {
    const untilMs = performance.now() + (contender.site ? pace.warmUpSeconds * 1_000 : 0);
    do await turn(contender, seconds);
    while (performance.now() < untilMs);
  }
  const all = contenders.map((contender) => ({ ...contender, rounds: [] as Figures[] }));
  for (let round = 0; round < rounds; round++)
    for (const one of round % 2 === 0 ? all : all.toReversed())
      one.rounds.push(await turn(one, seconds));
  return all;
}

/**
 * Adapts a load generator that takes a count instead of a duration. A contender's first turn has
 * the count `least`. Later counts follow from the rate of its previous turn.
 */
export function counted(least: number, run: (who: Contender, count: number) => Figures): Turn {
  const rates = new Map<string, number>();
  return (contender, seconds) => {
    const count = Math.max(least, Math.round((rates.get(contender.name) ?? 0) * seconds));
    const startedMs = performance.now();
    const figures = run(contender, count);
    rates.set(contender.name, (count * 1_000) / (performance.now() - startedMs));
    return figures;
  };
}

/** Returns the result of `load`, and the CPU microseconds that the contender used meanwhile. */
export function withCpu<T>({ pids }: Contender, load: () => T): readonly [T, number] {
  const before = cpuMicros(pids);
  return [load(), cpuMicros(pids) - before];
}

/** Compares the first series with each other one, in every measure. */
export function compare(name: string, [first, ...peers]: readonly Series[]): Row[] {
  return Object.keys(first?.rounds[0] ?? {}).flatMap((measure): Row[] => {
    const values = (series?: Series) =>
      series?.rounds.map((figures) => figures[measure] ?? Number.NaN) ?? [];
    const row = { name, measure, ours: median(values(first)) };
    if (peers.length === 0) return [row];
    return peers.map((peer) => {
      const ratios = values(first).map(
        (value, round) => value / (values(peer)[round] ?? Number.NaN),
      );
      return { ...row, peer: { name: peer.name, value: median(values(peer)), ratios } };
    });
  });
}
