// What the runtime reads from its environment before any code of ours runs (record 69). A unit could say it, but an agent is also started by
// hand, by Mesos and by its predecessor; and a runtime ends at once if it does not know an option: only the executable knows its runtime.

import { isBun } from "../sys/runtime.ts";
import { restartWithVariables } from "./restart.ts";

export const RUNTIME_OPTIONS: Readonly<Record<string, string>> = {
  // Functions are optimised by the top compiler after 10,800 calls instead of 4,300: it takes 1.5 s of CPU for all that serve requests.
  BUN_JSC_thresholdForFTLOptimizeAfterWarmUp: "160000",
  // Left alone, the allocator looks ten times a second for memory to give back, idle or not (record 36).
  MIMALLOC_PURGE_DELAY: "5000",
  MIMALLOC_PURGE_HOLES_MIN_INTERVAL: "10000",
};
/** The top compiler took 38 % of a server's CPU during changes. With this threshold it compiles only code that stays hot (record 83). */
const SERVER_OPTIONS = { BUN_JSC_thresholdForFTLOptimizeAfterWarmUp: "1000000" };
/** The main thread runs most of its code once, or a few times a second: its functions are compiled after so many times the usual calls. */
const MAIN_THREAD_SCALE = 10;
/** Names of those that were set here. */
const SET = "IRONMESH_RUNTIME_OPTIONS";

/** Restarts an agent that runs without its options. After the restart it tells the main thread's compilers to wait. Call it first. */
export function useRuntimeOptions(): void {
  if (!isBun) return;
  use(RUNTIME_OPTIONS);
  const { unsafe } = (globalThis as unknown as { Bun: RuntimeCompilers }).Bun;
  unsafe.setJITPolicy(MAIN_THREAD_SCALE);
}
interface RuntimeCompilers {
  /** For the calling thread. */
  readonly unsafe: { setJITPolicy(scale: number): void };
}

/** Restarts a server that runs without its options. Call it first. */
export function useServerRuntimeOptions(): void {
  if (isBun) use(SERVER_OPTIONS);
}

function use(options: Readonly<Record<string, string>>): void {
  const { env } = process;
  const set = env[SET];
  if (set === undefined) restartWithMissing(options, env);
  // Not for children: a successor may have another runtime.
  else for (const name of [SET, ...set.split(" ")]) delete env[name];
}

/** Returns only if none is missing, or if it cannot be done. */
function restartWithMissing(
  options: Readonly<Record<string, string>>,
  env: NodeJS.ProcessEnv,
): void {
  const missing = Object.entries(options).filter(([name]) => env[name] === undefined);
  if (missing.length === 0) return;
  const names = missing.map(([name]) => name).join(" ");
  restartWithVariables({ ...Object.fromEntries(missing), [SET]: names });
}
