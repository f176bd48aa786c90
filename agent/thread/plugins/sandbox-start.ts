// Wires the sandbox to the operating system, for data threads, the config server and the CLI.
// Callers pass the CPU clock, because the precise one needs Linux.

import type { Timers } from "#agent/base/clock.ts";
import { type Log, SILENT_LOG } from "#agent/base/log.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { standaloneScheduler } from "#agent/base/scheduler.ts";
import type { PluginLimits } from "#agent/contracts/filters/plugin-limits.ts";
import { systemClock, systemTimers } from "#agent/os/sys/clock.ts";
import { SystemRandom } from "#agent/os/sys/system-random.ts";
import { checkPlugin } from "#agent/plugin/check.ts";
import type { PluginDeps } from "#agent/plugin/deps.ts";
import { type PreparedModule, prepareModule } from "#agent/plugin/sandbox/module.ts";
import type { SandboxCode } from "#agent/policy/plugins.ts";
import { importPublicKey } from "./public-key.ts";

const defer = (task: () => void): void => void setImmediate(task);

/** The clock is the system's, because an event loop's clock stands still during a plug-in's call. */
export const sandboxDeps = (
  threadCpuMs: () => number,
  timers: Timers,
  log: Log,
  sliceMs?: number,
): PluginDeps => ({
  clock: systemClock(),
  threadCpuMs,
  importPublicKey,
  random: new SystemRandom(),
  timers,
  scheduler: standaloneScheduler({ nowMs: () => performance.now(), defer }, sliceMs),
  defer,
  log,
});

export const startOnceWith = (threadCpuMs: () => number) => startOnce.bind(undefined, threadCpuMs);

/** Compiles the code and starts it once. `bytes` is the module of Wasm code. The error follows a field's path. */
async function startOnce(
  threadCpuMs: () => number,
  code: SandboxCode,
  bytes?: Uint8Array,
  limits?: PluginLimits,
): Promise<Result<PreparedModule, string>> {
  const timers = systemTimers();
  // Each start has its own time slice, so the event loop runs between two of them.
  await new Promise((resolve) => setImmediate(resolve));
  const prepared =
    bytes === undefined
      ? ok(await (await import("#agent/plugin/lua/interpreter.ts")).prepareLua(timers))
      : await prepareModule(bytes, timers);
  if (!prepared.ok) return err(`is not a usable module: ${prepared.error}`);
  const deps = sandboxDeps(threadCpuMs, timers, SILENT_LOG);
  const failure = await checkPlugin(code, prepared.value, deps, limits);
  if (failure === undefined) return prepared;
  if (failure.line === undefined || code.is !== "lua")
    return err(`does not start: ${failure.message}`);
  const text = code.source.split("\n")[failure.line - 1]?.trim().slice(0, 120);
  return err(
    `has an error in line ${failure.line} of the script${text ? ` (\`${text}\`)` : ""}: ${failure.message}`,
  );
}
