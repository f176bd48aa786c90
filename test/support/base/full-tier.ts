// Registers full-tier tests in files that the fast tier also loads.
import { test } from "bun:test";

type Register = (name: string, run: () => Promise<void> | void, timeoutMs?: number) => void;

/** True in `npm run test:full` and `npm run test:large`. */
export const isFullTier = process.env["IRONMESH_TIER"] === "full";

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
