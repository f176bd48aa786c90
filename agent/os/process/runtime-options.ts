// Sets the options that the runtime reads from its environment at startup, by re-executing the
// process (docs/design/threads.md). A systemd unit could set them, but an agent is also started by
// hand, by Mesos and by its predecessor. Also, a runtime exits on an unknown option, and only the
// executable knows its runtime.

import { useLateJit } from "#agent/os/sys/jit.ts";
import { isBun } from "#agent/os/sys/runtime.ts";
import { restartWithVariables } from "./restart.ts";

/** The top-tier JIT took 38 % of a server's CPU during changes, at its default of 64,000 (ADR 83). */
const SERVER_OPTIONS = { BUN_JSC_thresholdForFTLOptimizeAfterWarmUp: "1000000" };

export const RUNTIME_OPTIONS: Readonly<Record<string, string>> = {
  // The top tier takes seconds of CPU, which about 70,000 requests repay. It needs about as many
  // to compile a request's path, because this threshold grows with a function's size.
  BUN_JSC_thresholdForFTLOptimizeAfterWarmUp: "300000",
  // The middle tier begins after a third of the usual calls. With cold caches, a request takes
  // twice as long without it.
  BUN_JSC_thresholdForOptimizeAfterWarmUp: "300",
  // By default each thread collects once a second, which is half of an idle agent's CPU. The engine
  // still collects by the bytes allocated, and the agent after its own work (agent/os/sys/memory.ts).
  BUN_GC_TIMER_DISABLE: "1",
  // A heap grows by a third between collections, or to 32 MiB. By default it doubles, or
  // triples from 16 GB of RAM on. Its size includes 14 MB of shared tables that are mostly untouched.
  BUN_JSC_smallHeapGrowthFactor: "1.33",
  BUN_JSC_heapGrowthMaxIncrease: "0.33",
  BUN_JSC_largeHeapSize: `${32 << 20}`,
  // A full collection follows when survivors have added half. With the default, every second
  // collection of so small a nursery would be a full one.
  BUN_JSC_minEdenToOldGenerationRatio: "0.18",
  // A helper thread would allocate the heap's blocks ahead of their use, which keeps more resident.
  BUN_JSC_useWarmUpMarkedBlocks: "0",
  // Each thread releases its free pages before it sleeps. The scavenger thread would do so only
  // during a sleep of 100 ms in the runtime, which a data thread cannot afford.
  MIMALLOC_SCAVENGER: "0",
  MIMALLOC_PURGE_DELAY: "1000",
  // That scan skips unchanged pages, except at every 64th sleep by default. A full scan takes 5 ms.
  MIMALLOC_PURGE_HOLES_FULL_EVERY: "1024",
  // The pool has one thread for each core by default, and checks signatures besides accessing files.
  // A paused disk blocks one for each data thread, and fewer than ten for the main thread.
  UV_THREADPOOL_SIZE: `${navigator.hardwareConcurrency + 10}`,
};
/** Lists the variables that this file set. */
const SET = "IRONMESH_RUNTIME_OPTIONS";

/**
 * Restarts an agent that runs without its options. After the restart, raises the main thread's JIT
 * thresholds. Call it first.
 */
export function useRuntimeOptions(): void {
  if (!isBun) return;
  use(RUNTIME_OPTIONS);
  useLateJit();
}

/** Restarts a server that runs without its options. Call it first. */
export function useServerRuntimeOptions(): void {
  if (isBun) use(SERVER_OPTIONS);
}

function use(options: Readonly<Record<string, string>>): void {
  const { env } = process;
  const set = env[SET];
  if (set === undefined) restartWithMissing(options, env);
  // Children must not inherit them, because a successor may have another runtime.
  else for (const name of [SET, ...set.split(" ")]) delete env[name];
}

/** Returns only if no option is missing, or the restart fails. */
function restartWithMissing(
  options: Readonly<Record<string, string>>,
  env: NodeJS.ProcessEnv,
): void {
  const missing = Object.entries(options).filter(([name]) => env[name] === undefined);
  if (missing.length === 0) return;
  const names = missing.map(([name]) => name).join(" ");
  restartWithVariables({ ...Object.fromEntries(missing), [SET]: names });
}
