// Measures the server's cost of changing one route or one endpoint. The executables run alternately.

import type { ApplyResponse } from "#agent/api/operator/operator-api.ts";
import { median } from "#test/bench/measure.ts";
import { PROBED, route } from "./documents.ts";
import type { Figure } from "./figures.ts";
import type { Contender, Cost, Fleet } from "./fleet.ts";
import { askAsHost } from "./prepared-mesh.ts";

/** A result of each executable that takes part. */
export type Results<T> = Partial<Record<Contender["name"], T>>;
export type Fleets = ReadonlyMap<Contender["name"], Fleet>;

/** An executable that has spent this long on one kind of change skips its remaining rounds. */
const TURNS_MAX_MS = 15_000;

export const both = <T>({ before, now }: Results<T>, pick: (result: T) => number) => ({
  before: before === undefined ? undefined : pick(before),
  now: now === undefined ? undefined : pick(now),
});

export async function smallChanges(fleets: Fleets, rounds: number): Promise<Figure[]> {
  const routes = await inTurns(fleets, rounds, (fleet, round) => {
    const documents = [route(0, round + 1)];
    return fleet.measure(async () => {
      // The two requests of `meshctl apply`.
      const apply = (query: string) =>
        fleet.server.operate<ApplyResponse>("POST", `/v1/apply?${query}`, { documents });
      await apply(`planId=${(await apply("dryRun=1")).planId}`);
    });
  });
  const endpoints = await inTurns(fleets, rounds, (fleet, round) => {
    const [ready, unready] = round % 2 === 0 ? [[PROBED], []] : [[], [PROBED]];
    const request = {
      method: "POST",
      path: "/v1/readiness",
      body: { ready, unready, addresses: [] },
    };
    return fleet.measure(() => askAsHost(fleet.server, 0, fleet.mesh.hosts[0], request));
  });
  return Object.entries({ "one route": routes, "one endpoint": endpoints }).flatMap(
    ([name, costs]) => [
      { name, ...medians(costs, CPU) },
      { name, ...medians(costs, SENT) },
      { name, ...medians(costs, ACK) },
    ],
  );
}

interface Measure {
  readonly measure: string;
  of(cost: Cost): number;
}
const CPU: Measure = { measure: "server CPU ms", of: ({ cpuMs }) => cpuMs };
const SENT: Measure = { measure: "MB sent", of: ({ sentBytes }) => sentBytes / 1e6 };
const ACK: Measure = { measure: "last ack, p99, ms", of: ({ ackP99Ms }) => ackP99Ms };

const medians = (costs: Results<Cost[]>, { measure, of }: Measure) => ({
  measure,
  ...both(costs, (all) => median(all.map(of))),
});

async function inTurns<T>(
  fleets: Fleets,
  rounds: number,
  turn: (fleet: Fleet, round: number) => Promise<T>,
): Promise<Results<T[]>> {
  const results: Results<T[]> = {};
  const spentMs: Results<number> = {};
  for (let round = 0; round < rounds; round++)
    for (const [name, fleet] of fleets) {
      if ((spentMs[name] ?? 0) > TURNS_MAX_MS) continue;
      const startMs = performance.now();
      results[name] = [...(results[name] ?? []), await turn(fleet, round)];
      spentMs[name] = (spentMs[name] ?? 0) + performance.now() - startMs;
    }
  return results;
}
