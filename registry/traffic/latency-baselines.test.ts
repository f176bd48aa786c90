// Tests when an edge counts as slow.
import { expect, test } from "bun:test";
import { LATENCY_BOUNDS } from "#agent/api/session/edges.ts";
import { SeededRandom } from "#agent/base/clock.ts";
import { bucketIndex } from "#agent/base/quantile.ts";
import { SLOWDOWNS, Slowdown } from "#registry/traffic/outages/slowdown.ts";
import { addTo } from "./edge-graph.ts";
import { FIELD, FIELDS } from "./edge-record.ts";
import { LatencyBaselines, SLOW_MINUTES_MAX } from "./latency-baselines.ts";

const SLOTS = 12;

/** Returns a function that runs some minutes of one edge, and counts those that end as slow. */
function newEdge(protocol = "http") {
  const baselines = new LatencyBaselines();
  const slowdowns = SLOWDOWNS.map((config) => new Slowdown(config));
  return (
    minutes: number,
    requests: number,
    latencyMs: (i: number) => number,
    refused = 0,
    blockingReads = 0,
  ): number => {
    const slotAt = (at: number): Float64Array => {
      const slot = new Float64Array(FIELDS);
      slot[FIELD.denied] = refused / SLOTS;
      slot[FIELD.responses] = protocol === "tcp" ? requests / SLOTS : 0;
      for (let i = Math.ceil((at * requests) / SLOTS); i < ((at + 1) * requests) / SLOTS; i++) {
        const field = FIELD.latencies + bucketIndex(LATENCY_BOUNDS, latencyMs(i));
        slot[field] = (slot[field] as number) + 1;
        slot[FIELD.blockingReads] =
          (slot[FIELD.blockingReads] as number) + Number(i < blockingReads);
      }
      return slot;
    };
    const endsAsSlow = (): boolean => {
      const sum = new Float64Array(FIELDS);
      for (let at = 0; at < SLOTS; at++) {
        const slot = slotAt(at);
        for (const slowdown of slowdowns) slowdown.add(slot, baselines.usualLatency("edge"));
        addTo(sum, slot);
      }
      baselines.learn(baselines.minute + 1, [["edge", sum]]);
      return slowdowns.some(({ isProven }) => isProven);
    };
    return Array.from({ length: minutes }, endsAsSlow).filter(Boolean).length;
  };
}

test("a delay stays slow for six hours, wherever in a minute it begins after one good minute", () => {
  for (let second = 0; second < 60; second += 10) {
    const run = newEdge();
    run(1, 60, () => 12);
    run(1, 60, (i) => (i < second ? 12 : 800));
    expect(run(SLOW_MINUTES_MAX - 1, 60, () => 800)).toBe(SLOW_MINUTES_MAX - 1);
    expect(run(10, 60, () => 800)).toBeLessThan(2);
  }
});

test("few requests, a few outliers, a small increase and a recovery are not slow", () => {
  const run = newEdge();
  run(30, 600, () => 2);
  expect(run(1, 600, () => 800)).toBe(1);
  expect(run(1, 600, () => 2)).toBe(0);
  expect(run(5, 12, () => 800)).toBe(0);
  expect(run(5, 30, (i) => (i < 4 ? 800 : 2))).toBe(0);
  expect(run(5, 600, () => 40)).toBe(0);
});

test("an edge is not slow after a period of immediate denials, or for crossing a bucket's bound", () => {
  const run = newEdge();
  run(30, 600, () => 1, 600);
  expect(run(30, 600, () => 249) + run(5, 600, () => 251)).toBe(0);
});

test("steady traffic with a heavy tail or two modes is never slow", () => {
  const random = new SeededRandom(1);
  const pareto = (): number => Math.min(60_000, 10 / random.unit());
  const bimodal = [0.01, 0.04, 0.05, 0.07, 0.2].map(
    (share) => () => (random.unit() < share ? 900 : 8),
  );
  for (const latency of [pareto, ...bimodal])
    for (const requests of [20, 60, 600]) expect(newEdge()(300, requests, latency)).toBe(0);
});

test("a TCP edge is slow if its calls are, and not for blocking reads", () => {
  const learned = (latencyMs = (_i: number) => 2) => {
    const run = newEdge("tcp");
    run(30, 600, latencyMs);
    return run;
  };
  expect(learned()(3, 200, () => 300)).toBe(3);
  expect(learned()(3, 200, () => 1_050, 0, 200)).toBe(0);
  // The agent has recognised neither the workers that start, nor those that remain at night.
  expect(learned()(3, 900, (i) => (i % 18 < 11 ? 2 : 700))).toBe(0);
  expect(learned((i) => (i % 24 === 0 ? 2_500 : 2))(3, 25, () => 2_500)).toBe(0);
});
