// Turns a module's bytes into code that the sandbox can run, without stalling the calling thread.

import { sleep, type Timers } from "#agent/base/clock.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { LIMIT_FIELDS, MIB } from "#agent/contracts/filters/plugin-limits.ts";
import { UnsupportedModule } from "./binary.ts";
import { instrument } from "./instrument.ts";

/** `apply` checks the configured limit, so that a lower one stops no running plug-in. */
export const MODULE_BYTES_MAX = LIMIT_FIELDS.moduleBytes.max;

/** Can be posted to another thread. */
export interface PreparedModule {
  readonly module: WebAssembly.Module;
  /** The memory of a new instance. */
  readonly initialBytes: number;
  /** The fuel between two checks of the clock. The default assumes the slowest instructions. */
  readonly sliceFuel?: number;
}

/** Validates, instruments and compiles a module. `bytes` must not change meanwhile. */
export async function prepareModule(
  bytes: Uint8Array,
  timers: Timers,
): Promise<Result<PreparedModule, string>> {
  if (bytes.length > MODULE_BYTES_MAX)
    return err(`the module exceeds ${MODULE_BYTES_MAX / MIB} MiB; build it in release mode`);
  try {
    // Unlike validate(), compile() runs on the engine's own threads.
    await WebAssembly.compile(bytes as Uint8Array<ArrayBuffer>);
    const steps = instrument(bytes);
    let step = steps.next();
    for (; !step.done; step = steps.next()) await sleep(timers, 0);
    const module = await WebAssembly.compile(step.value.bytes);
    return ok({ module, initialBytes: step.value.initialBytes });
  } catch (error) {
    if (error instanceof UnsupportedModule) return err(error.message);
    if (!(error instanceof WebAssembly.CompileError || error instanceof RangeError)) throw error;
    return err(`the module is not valid WebAssembly: ${error.message.slice(0, 300)}`);
  }
}
