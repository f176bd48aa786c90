// The embedded Lua interpreter. interpreter/build.sh generates it.
import { assert } from "#agent/base/assert.ts";
import type { Timers } from "#agent/base/clock.ts";
import { fromBinaryString } from "#agent/plugin/sandbox/guest-memory.ts";
import { type PreparedModule, prepareModule } from "#agent/plugin/sandbox/module.ts";
import interpreter from "./interpreter/interpreter.json" with { type: "json" };

let prepared: Promise<PreparedModule> | undefined;

/** Returns the module that runs all scripts. Only a thread's first call compiles it. */
export function prepareLua(timers: Timers): Promise<PreparedModule> {
  prepared ??= prepareModule(fromBinaryString(atob(interpreter.base64)), timers).then((result) => {
    assert(result.ok, "the embedded interpreter is a valid module");
    return result.value;
  });
  return prepared;
}
