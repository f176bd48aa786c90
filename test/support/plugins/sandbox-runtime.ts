// The real sandbox for a data plane in a test.

import { standaloneScheduler } from "#agent/base/scheduler.ts";
import { PLUGIN_LIMITS } from "#agent/contracts/filters/plugin-limits.ts";
import { systemTimers } from "#agent/os/sys/clock.ts";
import type { PluginDeps } from "#agent/plugin/deps.ts";
import { prepareLua } from "#agent/plugin/lua/interpreter.ts";
import { SandboxRuntime } from "#agent/plugin/runtime.ts";
import { Harness, NO_CPU_LIMITS, prepared } from "./harness.ts";

/** Runs any script, and these modules. A plug-in names its module by the SHA-256. */
export async function sandboxRuntime(
  timers: PluginDeps["timers"],
  modules: readonly Uint8Array[] = [],
  callbackCpuMs = NO_CPU_LIMITS.callbackCpuMs,
): Promise<SandboxRuntime> {
  const lua = await prepareLua(systemTimers());
  const entries = modules.map(
    async (bytes) => [Bun.SHA256.hash(bytes, "hex"), await prepared(bytes)] as const,
  );
  const byHash = new Map(await Promise.all(entries));
  return new SandboxRuntime(
    { ...NO_CPU_LIMITS, callbackCpuMs },
    {
      ...new Harness().deps,
      timers,
      moduleOf: (code) => (code.is === "lua" ? lua : byHash.get(code.sha256)),
    },
  );
}

/** Runs a module, or else scripts, with the real time slice. Each slice of fuel takes 0.25 ms. */
export async function preemptingRuntime(timers: PluginDeps["timers"], bytes?: Uint8Array) {
  const module = await (bytes ? prepared(bytes) : prepareLua(systemTimers()));
  const { deps, logs } = new Harness();
  let readings = 0;
  const runtime = new SandboxRuntime(PLUGIN_LIMITS, {
    ...deps,
    timers,
    clock: { nowMs: () => readings++ / 4, wallMs: () => 0 },
    threadCpuMs: () => readings / 4,
    scheduler: standaloneScheduler({ nowMs: () => readings / 4, defer: deps.defer }),
    moduleOf: () => module,
  });
  return { runtime, logs };
}
