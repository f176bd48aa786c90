// Builds the jobs of a tier from test files, and chooses the runtime's options for them.
import { globSync } from "node:fs";
import type { Job, Queue } from "./runner.ts";

export const queue = (concurrency: number, jobs: readonly Job[]): Queue => ({ concurrency, jobs });

/** Test files, in the order of the patterns. A pattern omits `.test.ts`. Throws if one matches nothing. */
export function files(...patterns: readonly string[]): string[] {
  const found = patterns.flatMap((pattern) => {
    const matches = globSync(`${pattern}.test.ts`).sort();
    if (matches.length === 0)
      throw new Error(`no test file matches ${pattern}: correct it in test/runner/`);
    return matches;
  });
  return [...new Set(found)];
}

export const without = (paths: readonly string[], excluded: readonly string[]): string[] =>
  paths.filter((path) => !excluded.includes(path));
/** The files share one process, so each module loads once. */
export const suite = (name: string, paths: readonly string[]): Job => ({
  name,
  tests: paths.map((path) => `./${path}`),
});
export const eachFile = (paths: readonly string[]): Job[] =>
  paths.map((path) => suite(path, [path]));
export const tool = (name: string, line: string): Job => ({
  name,
  command: ["sh", "-c", `node_modules/.bin/${line}`],
});

/** Most code of a short test runs too briefly to repay the optimizing compilers or frequent collections. */
const SHORT_RUN_ENV = {
  BUN_JSC_thresholdForOptimizeAfterWarmUp: "10000",
  BUN_JSC_thresholdForOptimizeAfterLongWarmUp: "10000",
  BUN_JSC_thresholdForOptimizeSoon: "10000",
  BUN_JSC_thresholdForFTLOptimizeAfterWarmUp: "1000000",
  // The jobs already use the cores, so helper threads only add work.
  BUN_JSC_useConcurrentJIT: "0",
  BUN_JSC_useConcurrentGC: "0",
  BUN_JSC_useWarmUpMarkedBlocks: "0",
  BUN_JSC_numberOfGCMarkers: "1",
  BUN_JSC_smallHeapSize: `${2 ** 28}`,
  BUN_JSC_largeHeapSize: `${2 ** 28}`,
  BUN_GC_TIMER_DISABLE: "1",
  // Each Wasm instance beyond this number forces a full collection. The default is 8.
  BUN_JSC_maxNumWasmFastMemories: "1000",
  MIMALLOC_PURGE_DELAY: "10000",
};
export const shortRun = (job: Job): Job => ({ ...job, env: { ...SHORT_RUN_ENV, ...job.env } });

/** Simulations repeat the same code often enough to repay the first optimizing compiler early. */
const SIMULATION_ENV = {
  BUN_JSC_thresholdForOptimizeAfterWarmUp: "2000",
  BUN_JSC_thresholdForOptimizeAfterLongWarmUp: "2000",
  BUN_JSC_thresholdForOptimizeSoon: "2000",
};
export const simulated = (job: Job): Job => ({ ...job, env: SIMULATION_ENV });

/** Tests on hosts start hundreds of processes that run most code once. */
const SHORT_PROCESS_ENV = {
  ...SHORT_RUN_ENV,
  BUN_JSC_thresholdForJITAfterWarmUp: "3000",
};
export const shortProcesses = (job: Job): Job => ({
  ...job,
  env: { ...SHORT_PROCESS_ENV, ...job.env },
});
