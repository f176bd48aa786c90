// What a tier runs of a file that several tiers load. test/runner/tiers.ts decides which files those
// are, so a file that the fast tier does not load needs none of this, except `withRepeats`.
import { test } from "bun:test";

type Register = (name: string, run: () => Promise<void> | void, timeoutMs?: number) => void;

const TIER = process.env["IRONMESH_TIER"] ?? "fast";

/** True in every tier but `npm test`. */
export const isFullTier = TIER !== "fast";

/** The variants of a suite, such as backends or runtimes. Only the large tier repeats it for the others. */
export const withRepeats = <const T extends readonly unknown[]>(...variants: T): T[number][] =>
  variants.slice(0, TIER === "large" ? undefined : 1);

/** `test.skipIf(!canRun)` in the full tier. The fast tier registers nothing, because CI counts skipped tests as failed. */
export const fullTierTest = (canRun = true): Register =>
  isFullTier ? test.skipIf(!canRun) : () => {};

/** The number of random cases: `count` in the full tier, and a fifth in the fast tier. */
export const sampleSize = (count: number): number => (isFullTier ? count : Math.ceil(count / 5));

/** Parameters of fast-check. The fast tier fixes the seed, because a small sample can miss a kind of case. */
export const propertyRuns = (count: number) => ({
  numRuns: sampleSize(count),
  ...(!isFullTier && { seed: 1 }),
});

/** The fast tier injects a fault only at every FAULT_STRIDE-th step, from another step for each fault. */
export const FAULT_STRIDE = isFullTier ? 1 : 7;
