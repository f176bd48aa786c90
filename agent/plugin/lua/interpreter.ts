// The embedded Lua interpreter. interpreter/build.sh generates it.
import { assert } from "#agent/base/assert.ts";
import type { Timers } from "#agent/base/clock.ts";
import { fromBinaryString } from "#agent/plugin/sandbox/guest-memory.ts";
import { type PreparedModule, prepareModule } from "#agent/plugin/sandbox/module.ts";
import interpreter from "./interpreter/interpreter.json" with { type: "json" };

/** About 10 us. A script cannot choose the instructions between two fuel checks, as a module can. */
const SLICE_FUEL = 50_000;

/** Compiles the module that runs all scripts. Its code is freed with the result. */
export async function loadLua(timers: Timers): Promise<PreparedModule> {
  const result = await prepareModule(fromBinaryString(atob(interpreter.base64)), timers);
  assert(result.ok, "the embedded interpreter is a valid module");
  return { ...result.value, sliceFuel: SLICE_FUEL };
}

let prepared: Promise<PreparedModule> | undefined;

/** Like loadLua(), but the thread caches the module until it ends. */
export function prepareLua(timers: Timers): Promise<PreparedModule> {
  prepared ??= loadLua(timers);
  return prepared;
}
