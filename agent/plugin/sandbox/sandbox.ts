// One instance of an instrumented module. All of its code runs within start() or run(), which
// enforce the deadline and charge the account. After a failure it never runs again.
import { assert } from "#agent/base/assert.ts";
import { NO_BYTES } from "#agent/base/bytes.ts";
import { messageOf } from "#agent/base/errors.ts";
import type { PluginDeps } from "#agent/plugin/deps.ts";
import type { PluginLimits } from "#agent/plugin/limits.ts";
import type { PluginFailure } from "#agent/plugin/plugin.ts";
import { HOST_FUNCTIONS } from "./appended.ts";
import { encodeName, I32_TO_I32, KIND, PREAMBLE, SECTION, sized } from "./binary.ts";
import type { Account } from "./budget.ts";
import { CpuMeter } from "./cpu-meter.ts";
import { GuestMemory } from "./guest-memory.ts";
import { EXPORTS, PAGE_BYTES } from "./instrument.ts";
import type { PreparedModule } from "./module.ts";
import { OUT_OF_MEMORY, Trap } from "./trap.ts";

export type GuestFunction = (...args: number[]) => number;
/** An i64 argument arrives as a bigint. */
export type HostFunctions = Record<string, (...args: number[]) => unknown>;

export interface SandboxDeps extends Pick<PluginDeps, "clock" | "threadCpuMs"> {
  readonly account: Account;
  /** Called once, after the module's stack has unwound. */
  failed(failure: PluginFailure): void;
}

const GROW_FUEL = 10_000;
const MESSAGE_LENGTH_MAX = 1_024;

export class Sandbox {
  readonly meter: CpuMeter;
  readonly memory: GuestMemory;
  readonly #limits: PluginLimits;
  readonly #deps: SandboxDeps;
  #state: "idle" | "running" | "disposed" = "idle";
  #reservedBytes = 0;
  /** Allocators abort after a denied memory.grow. This identifies the cause of that trap. */
  #wasGrowthDenied = false;

  constructor(limits: PluginLimits, deps: SandboxDeps) {
    this.#limits = limits;
    this.#deps = deps;
    this.meter = new CpuMeter(deps);
    this.memory = new GuestMemory(this.meter);
  }

  get isDisposed(): boolean {
    return this.#state === "disposed";
  }

  /** Runs `task`, which calls instantiate(). Returns its CPU time, which is not charged. */
  start(task: () => void): number {
    this.meter.begin(this.#limits.startCpuMs);
    this.meter.measureExactly();
    const failure = this.#attempt(task);
    const cpuMs = this.meter.end();
    if (failure !== undefined) this.#fail(failure);
    return cpuMs;
  }

  /** Runs `task`, which calls the module. Does nothing after dispose(). */
  run(task: () => void): void {
    if (this.#state === "disposed") return;
    assert(this.#state === "idle", "a host call never calls its plug-in");
    this.meter.begin(this.#limits.callbackCpuMs);
    const failure = this.#attempt(task);
    const isWithinBudget = this.#deps.account.charge(this.meter.end());
    if (failure !== undefined) this.#fail(failure);
    else if (!isWithinBudget)
      this.#fail({
        is: "failure",
        reason: "suspended",
        message: "open requests exceeded the CPU budget",
      });
  }

  /** Returns the exported functions. */
  instantiate(
    { module, initialBytes, sliceFuel }: PreparedModule,
    imports: Record<string, HostFunctions>,
  ): Record<string, GuestFunction | undefined> {
    this.reserve(initialBytes);
    const { exports } = new WebAssembly.Instance(module, imports);
    const memory = exports[EXPORTS.memory] as WebAssembly.Memory;
    const table = exports[EXPORTS.table] as WebAssembly.Table;
    this.memory.attach(memory.buffer);
    table.set(
      HOST_FUNCTIONS.refuel,
      asTableElement((rest) => this.meter.refuel(rest, sliceFuel)),
    );
    table.set(
      HOST_FUNCTIONS.grow,
      asTableElement((pages) => this.#grow(memory, pages >>> 0)),
    );
    const functions = exports as Record<string, GuestFunction | undefined>;
    functions[EXPORTS.start]?.();
    return functions;
  }

  /** Charges memory until dispose(), or traps. A negative amount frees memory. */
  reserve(bytes: number): void {
    if (!this.#tryReserve(bytes)) throw new Trap("memory_limit", OUT_OF_MEMORY);
  }

  dispose(): void {
    this.reserve(-this.#reservedBytes);
    this.#state = "disposed";
    this.memory.attach(NO_BYTES.buffer);
  }

  #tryReserve(bytes: number): boolean {
    if (bytes === 0 || this.#state === "disposed") return true;
    if (!this.#deps.account.reserve(bytes)) return false;
    this.#reservedBytes += bytes;
    return true;
  }

  #attempt(task: () => void): PluginFailure | undefined {
    this.#state = "running";
    this.#wasGrowthDenied = false;
    try {
      task();
      if (this.#state === "running") this.#state = "idle";
      return undefined;
    } catch (error) {
      if (this.#wasGrowthDenied)
        return { is: "failure", reason: "memory_limit", message: OUT_OF_MEMORY };
      const text = messageOf(error).slice(0, MESSAGE_LENGTH_MAX);
      // JavaScriptCore appends the host's source text.
      const message = text.replace(/ \((?:evaluating|near) '.*/s, "");
      return { is: "failure", reason: error instanceof Trap ? error.reason : "trap", message };
    }
  }

  #fail(failure: PluginFailure): void {
    this.#deps.failed(failure);
    this.dispose();
  }

  /** Replaces the instruction memory.grow. */
  #grow(memory: WebAssembly.Memory, pages: number): number {
    this.meter.spend(GROW_FUEL);
    this.#wasGrowthDenied = true;
    if (!this.#tryReserve(pages * PAGE_BYTES)) return -1;
    // Beyond the module's own maximum this throws, which ends the instance.
    const before = memory.grow(pages);
    this.#wasGrowthDenied = false;
    this.memory.attach(memory.buffer);
    return before;
  }
}

let reexporter: WebAssembly.Module | undefined;

/** A table accepts only a module's functions, so a minimal module imports and exports `f`. */
function asTableElement(f: (argument: number) => number): GuestFunction {
  const name = encodeName("f");
  reexporter ??= new WebAssembly.Module(
    Uint8Array.from(
      [
        PREAMBLE,
        [SECTION.type, ...sized([1, ...I32_TO_I32])],
        [SECTION.import, ...sized([1, ...name, ...name, KIND.function, 0])],
        [SECTION.export, ...sized([1, ...name, KIND.function, 0])],
      ].flat(),
    ),
  );
  return new WebAssembly.Instance(reexporter, { f: { f } }).exports["f"] as GuestFunction;
}
