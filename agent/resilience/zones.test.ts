// Tests the traffic shares of zone-aware load balancing.
import { expect, test } from "bun:test";
import { sharesByZone } from "./zones.ts";

const zones = (sizes: Readonly<Record<string, number>>): Map<string, number[]> => {
  let next = 0;
  const positions = (size: number): number[] => Array.from({ length: size }, () => next++);
  return new Map(Object.entries(sizes).map(([zone, size]) => [zone, positions(size)]));
};
const callers = (sizes: Readonly<Record<string, number>>): string[] =>
  Object.entries(sizes).flatMap(([zone, size]) => Array.from({ length: size }, () => zone));

/** Returns the weights for each priority level, in zone order. */
const shares = (here: string, sizes: Record<string, number>, from: Record<string, number>) =>
  sharesByZone(here, zones(sizes), callers(from))?.map((level) =>
    level.map(({ weight }) => Math.round(100 * weight)),
  );

test("a zone with enough capacity keeps its callers, with the other zones as fallback", () => {
  expect(shares("a", { a: 2, b: 2 }, { a: 2, b: 2 })).toEqual([[100], [100]]);
  expect(shares("a", { a: 3, b: 1 }, { a: 2, b: 2 })).toEqual([[100], [100]]);
});

test("an overloaded zone spills over to other zones in proportion to their spare capacity", () => {
  expect(shares("a", { a: 1, b: 3 }, { a: 2, b: 2 })).toEqual([[50, 50]]);
  expect(shares("a", { a: 1, b: 2, c: 3 }, { a: 6 })).toEqual([[17, 33, 50]]);
  expect(shares("a", { a: 1, b: 1, c: 4 }, { a: 3, b: 3 })).toEqual([[33, 67], [100]]);
});

test("all endpoints get equal load when the callers of all zones are added up", () => {
  const sizes = { a: 2, b: 3, c: 5 };
  const from = { a: 4, b: 1, c: 5 };
  const loads = [0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
  for (const [zone, count] of Object.entries(from))
    for (const { weight, positions } of sharesByZone(zone, zones(sizes), callers(from))?.[0] ?? [])
      for (const at of positions)
        loads[at] = (loads[at] ?? 0) + (count * weight) / positions.length;
  for (const load of loads) expect(load).toBeCloseTo(1);
});

test("no shares are computed without local callers, local endpoints or another zone", () => {
  expect(shares("a", { a: 1, b: 1 }, { b: 1 })).toBeUndefined();
  expect(shares("a", { b: 1, c: 1 }, { a: 1 })).toBeUndefined();
  expect(shares("a", { a: 2 }, { a: 1 })).toBeUndefined();
});
