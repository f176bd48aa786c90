// Tests which steps of an adoption run at once.
import { expect, test } from "bun:test";
import { canonicalJson, refOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { fleetOf } from "#test/bench/adoption/fleet.ts";
import { planSteps } from "./plan.ts";
import { planWaves, type Wave } from "./waves.ts";

const { documents, addresses } = fleetOf(40);
const TIMING = { withinMs: 60_000, watchMs: 1_000, ignoresTraffic: false };
const plan = (stored: readonly ResourceDocument[] = []) =>
  planSteps(documents, stored, addresses, TIMING);
const waves = planWaves(plan(), 10);

function after(some: readonly Wave[], stored: readonly ResourceDocument[] = []) {
  const mesh = new Map(stored.map((one) => [refOf(one), one]));
  for (const { put, remove } of some.flat()) {
    for (const name of remove) mesh.delete(`ironmesh.dev/Workload/default/${name}`);
    for (const document of put as ResourceDocument[]) mesh.set(refOf(document), document);
  }
  return [...mesh.values()];
}

test("waves start with one step, grow to their limit, and change a host at most once", () => {
  const firstService = waves.findIndex(([step]) => step.services.length > 0);
  for (const part of [waves.slice(0, firstService), waves.slice(firstService)])
    expect(part.slice(0, 3).map(({ length }) => length)).toEqual([1, 2, 4]);
  expect(Math.max(...waves.map(({ length }) => length))).toBe(10);
  expect(
    waves
      .slice(firstService)
      .flat()
      .filter(({ services }) => services.length === 0),
  ).toEqual([]);
  for (const wave of waves) expect(new Set(wave.map(({ host }) => host)).size).toBe(wave.length);
  expect(planWaves(plan(), 1).flat()).toEqual([...plan()]);
});

test("a service's first host runs alone, and no wave has more of its hosts than the earlier ones", () => {
  const done = new Map<string, number>();
  for (const wave of waves)
    for (const [name, { length }] of Map.groupBy(
      wave.flatMap(({ services }) => services),
      String,
    )) {
      expect(length).toBeLessThanOrEqual(done.get(name) ?? 1);
      done.set(name, (done.get(name) ?? 0) + length);
    }
  expect(done.get("exporter")).toBe(40);
});

test("after any wave, only the hosts of its steps have changed, and a new run reaches the file", () => {
  const contentOf = (all: readonly ResourceDocument[]) => all.map(canonicalJson).sort();
  for (const count of [1, 5, waves.length - 6, waves.length - 1, waves.length]) {
    const stored = after(waves.slice(0, count));
    const changed = new Set(waves.slice(0, count).flatMap((wave) => wave.map(({ host }) => host)));
    expect(
      new Set(stored.flatMap(({ spec }) => (spec as { hosts?: string[] }).hosts ?? [])),
    ).toEqual(changed);
    expect(contentOf(after(planWaves(plan(stored), 10), stored))).toEqual(contentOf(documents));
  }
});
