// Measures the server's cost of changes: one route, one endpoint, one host, and a roll-out of many
// hosts. The executables run alternately.

import { median } from "#test/bench/measure.ts";
import type { Credentials } from "#test/support/server/config-server-client.ts";
import { PROBED, route, type Sizes } from "./documents.ts";
import type { Figure } from "./figures.ts";
import { type Contender, type Cost, Fleet } from "./fleet.ts";
import { askAsHost, inLanes, join, type PreparedMesh } from "./prepared-mesh.ts";

/** A result of each executable that takes part. */
export type Results<T> = Partial<Record<Contender["name"], T>>;
export type Fleets = ReadonlyMap<Contender["name"], Fleet>;

/** How many hosts of a roll-out join and load their first version at the same time. */
const ROLLOUT_AT_ONCE = 10;
const JOIN_TRIES_MAX = 6;
/** No more hosts start after this time. The executable's figures are then lower bounds. */
const ROLLOUT_MAX_MS = 300_000;
/** An executable that has spent this long on one kind of change skips its remaining rounds. */
const TURNS_MAX_MS = 15_000;

export const titleOf = ({ agents, services }: Sizes): string => `${agents} x ${services}`;

export const both = <T>({ before, now }: Results<T>, pick: (result: T) => number) => ({
  before: before === undefined ? undefined : pick(before),
  now: now === undefined ? undefined : pick(now),
});

export async function smallChanges(fleets: Fleets, rounds: number): Promise<Figure[]> {
  const routes = await inTurns(fleets, rounds, (fleet, round) => {
    const documents = [route(0, round + 1)];
    return fleet.measure(() => fleet.server.operate("POST", "/v1/apply", { documents }));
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
      { name, ...medians(costs, CPU), must: 1_300, goal: 260 },
      { name, ...medians(costs, SENT), must: 6.2, goal: 3.1 },
      { name, ...medians(costs, ACK), must: 1_000, goal: 500 },
    ],
  );
}

/** The host joins a scaling group, so a service gains an endpoint. Its first version counts too. */
export async function oneHost(fleets: Fleets, rounds: number): Promise<Figure[]> {
  const turns = await inTurns(fleets, rounds, async (fleet, round) => {
    const { server, mesh, standIns } = fleet;
    const index = mesh.sizes.agents + round;
    let credentials = mesh.hosts[0];
    const joins = await fleet.measure(async () => {
      credentials = await join(server, mesh.secrets, index);
      await fleet.add(index, credentials);
    });
    const leaves = await fleet.measure(() => {
      for (const one of standIns) if (one.index === index) fleet.remove(one);
      return askAsHost(server, index, credentials, { method: "DELETE", path: "/v1/self" });
    });
    return { joins, leaves };
  });
  return (["joins", "leaves"] as const).flatMap((event) =>
    [
      { ...CPU, must: event === "joins" ? 200 : 550 },
      { ...BYTES, must: 18.9 },
    ].map(({ measure, of, must }) => ({
      name: `one host ${event}`,
      measure,
      must,
      goal: must / 5,
      ...both(turns, (all) => median(all.map((turn) => of(turn[event])))),
    })),
  );
}

/** Each prepared mesh has all resources and no hosts. */
export async function rollout(
  contenders: readonly Contender[],
  sizes: PreparedMesh["sizes"],
  prepare: (contender: Contender) => Promise<PreparedMesh>,
): Promise<Figure[]> {
  const costs: Results<Cost[]> = {};
  const hosts: Results<number> = {};
  for (const contender of contenders) {
    const fleet = await Fleet.start(contender, await prepare(contender));
    const untilMs = performance.now() + ROLLOUT_MAX_MS;
    const arrive = async (i: number): Promise<void> => {
      if (performance.now() > untilMs) return;
      await fleet.add(i, await joinPatiently(fleet, i));
    };
    const all = () => inLanes(sizes.agents, ROLLOUT_AT_ONCE, arrive);
    costs[contender.name] = [await fleet.measure(all)];
    hosts[contender.name] = fleet.standIns.size;
    await fleet.stop();
  }
  const name = `roll-out, ${titleOf(sizes)}`;
  return [
    { name, measure: `hosts started within ${ROLLOUT_MAX_MS / 1_000} s`, ...both(hosts, (n) => n) },
    { name, ...medians(costs, BYTES), must: 290, goal: 74 },
    { name, ...medians(costs, CPU) },
    { name, ...medians(costs, ACK) },
  ];
}

/** An overloaded server resets handshakes. `meshctl join` then tries again too. */
async function joinPatiently({ server, mesh }: Fleet, index: number): Promise<Credentials> {
  for (let tries = 1; ; tries++) {
    try {
      return await join(server, mesh.secrets, index);
    } catch (cause) {
      const isReset = (cause as NodeJS.ErrnoException).code === "ECONNRESET";
      if (!isReset || tries === JOIN_TRIES_MAX) throw cause;
    }
  }
}

interface Measure {
  readonly measure: string;
  of(cost: Cost): number;
}
const CPU: Measure = { measure: "server CPU ms", of: ({ cpuMs }) => cpuMs };
const SENT: Measure = { measure: "MB sent", of: ({ sentBytes }) => sentBytes / 1e6 };
const BYTES: Measure = { measure: "MB, both ways", of: ({ bytes }) => bytes / 1e6 };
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
