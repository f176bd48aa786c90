// Decides whether a figure of a long run stays flat.
import { median } from "#test/bench/measure.ts";
import type { Row } from "#test/bench/table.ts";

/**
 * Compares the last quarter of the samples with the second, because caches fill during the first.
 * Medians ignore the swings of garbage collection.
 */
export function flatnessRow(name: string, measure: string, samples: readonly number[]): Row {
  const quarter = Math.floor(samples.length / 4);
  const early = median(samples.slice(quarter, 2 * quarter));
  const late = median(samples.slice(-quarter));
  return {
    name,
    measure,
    ours: late,
    peer: early,
    peerName: "second quarter",
    ratio: late / early,
    must: 1.05,
  };
}
