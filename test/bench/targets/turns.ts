// Runs contenders in turns, and compares them round by round, because a machine's speed drifts.
import type { Contender, Pace } from "#test/bench/cases/load-cases.ts";
import { cpuMicros } from "#test/bench/cpu.ts";
import { median } from "#test/bench/measure.ts";
import type { Row } from "#test/bench/table.ts";
import { warmUpTurns } from "#test/bench/warm-up.ts";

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
  for (const contender of contenders)
    for (const _ of warmUpTurns(contender.pids, pace.warmUpSeconds)) await turn(contender, seconds);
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

export type Target = Pick<Row, "measure" | "must" | "goal" | "isMoreBetter">;

/**
 * Compares the first series with each other one, in every measure. The target applies against the
 * second series. A ratio is the median of the rounds' ratios.
 */
export function compare(name: string, [ours, ...peers]: readonly Series[], target?: Target): Row[] {
  return Object.keys(ours?.rounds[0] ?? {}).flatMap((measure) =>
    peers.map((peer, i): Row => {
      const [own = [], other = []] = [ours, peer].map((series) =>
        series?.rounds.map((figures) => figures[measure] ?? Number.NaN),
      );
      const ratios = own.map((value, round) => value / (other[round] ?? Number.NaN));
      return {
        name,
        measure,
        ours: median(own),
        peer: median(other),
        peerName: peer.name,
        ratio: median(ratios),
        ratios,
        ...(i === 0 && measure === target?.measure ? target : {}),
      };
    }),
  );
}
