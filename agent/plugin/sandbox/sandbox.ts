// One instance of an instrumented module, with its memory. All of its code runs in the tasks of its
// executor. After a failure it never runs again.

import { NO_BYTES } from "#agent/base/bytes.ts";
import { messageOf } from "#agent/base/errors.ts";
import type { PluginLimits } from "#agent/contracts/filters/plugin-limits.ts";
import type { PluginFailure } from "#agent/plugin/plugin.ts";
import { type GuestFunction, suspendingElement, tableElement } from "./adapters.ts";
import { HOST_FUNCTIONS } from "./appended.ts";
import type { CpuMeter } from "./cpu-meter.ts";
import { Executor, type ExecutorDeps, type Steps } from "./executor.ts";
import { GuestMemory } from "./guest-memory.ts";
import { EXPORTS, PAGE_BYTES } from "./instrument.ts";
import type { PreparedModule } from "./module.ts";
import { OUT_OF_MEMORY, Trap } from "./trap.ts";

/** An i64 argument arrives as a bigint. */
export type HostFunctions = Record<string, (...args: number[]) => unknown>;

export interface SandboxDeps extends Omit<ExecutorDeps, "thrown"> {
  /** Called once, after the module's stack has unwound. */
  failed(failure: PluginFailure): void;
}

const GROW_FUEL = 10_000;
const MESSAGE_LENGTH_MAX = 1_024;

export class Sandbox {
  readonly meter: CpuMeter;
  readonly memory: GuestMemory;
  readonly executor: Executor;
  readonly #deps: SandboxDeps;
  #reservedBytes = 0;
  /** Allocators abort after a denied memory.grow. This identifies the cause of that trap. */
  #growthDenial: string | undefined;

  constructor(limits: PluginLimits, deps: SandboxDeps) {
    this.#deps = deps;
    this.executor = new Executor(limits, { ...deps, thrown: (error) => this.#fail(error) });
    this.meter = this.executor.meter;
    this.memory = new GuestMemory(
      this.meter,
      Math.max(limits.bufferedBodyBytes, limits.callResponseBytes),
    );
  }

  get isDisposed(): boolean {
    return this.executor.isStopped;
  }

  /** Returns the exported functions. */
  *instantiate(
    { module, initialBytes, sliceFuel }: PreparedModule,
    imports: Record<string, HostFunctions>,
  ): Steps<Record<string, GuestFunction | undefined>> {
    const { executor, meter } = this;
    meter.measureExactly();
    this.reserve(initialBytes);
    const { exports } = new WebAssembly.Instance(module, imports);
    const memory = exports[EXPORTS.memory] as WebAssembly.Memory;
    const table = exports[EXPORTS.table] as WebAssembly.Table;
    this.memory.attach(memory.buffer);
    const refuel = (rest: number): number => {
      const fuel = meter.refuel(rest, sliceFuel);
      return executor.mustSuspend ? 0 : fuel;
    };
    const grow = (pages: number): number => this.#grow(memory, pages >>> 0);
    const suspend = () => executor.suspend();
    table.set(HOST_FUNCTIONS.refuel, tableElement(refuel));
    table.set(HOST_FUNCTIONS.grow, tableElement(grow));
    table.set(HOST_FUNCTIONS.suspend, suspendingElement(suspend));
    const functions = exports as Record<string, GuestFunction | undefined>;
    executor.drainFuel = functions[EXPORTS.drainFuel];
    yield executor.call(functions[EXPORTS.start]);
    return functions;
  }

  /** Charges memory until dispose(), or traps. A negative amount frees memory. */
  reserve(bytes: number): void {
    const denial = this.tryReserve(bytes);
    if (denial !== undefined) throw new Trap("memory_limit", denial);
  }

  /** Like reserve(), but returns the message in place of a trap. */
  tryReserve(bytes: number): string | undefined {
    if (bytes === 0 || this.isDisposed) return undefined;
    const denial = this.#deps.account.reserve(bytes);
    if (denial === undefined) this.#reservedBytes += bytes;
    return denial;
  }

  dispose(): void {
    this.reserve(-this.#reservedBytes);
    this.executor.stop();
    this.memory.attach(NO_BYTES.buffer);
  }

  #fail(thrown: unknown): void {
    const isDeadline = thrown instanceof Trap && thrown.reason === "cpu_limit";
    const error =
      this.#growthDenial === undefined || isDeadline
        ? thrown
        : new Trap("memory_limit", this.#growthDenial);
    const text = messageOf(error).slice(0, MESSAGE_LENGTH_MAX);
    // JavaScriptCore appends the host's source text.
    const message = text.replace(/ \((?:evaluating|near) '.*/s, "");
    this.#deps.failed({
      is: "failure",
      reason: error instanceof Trap ? error.reason : "trap",
      message,
    });
    this.dispose();
  }

  /** Replaces the instruction memory.grow. */
  #grow(memory: WebAssembly.Memory, pages: number): number {
    this.meter.spend(GROW_FUEL);
    this.#growthDenial = this.tryReserve(pages * PAGE_BYTES);
    if (this.#growthDenial !== undefined) return -1;
    // Beyond the module's own maximum this throws, which ends the instance.
    this.#growthDenial = OUT_OF_MEMORY;
    const before = memory.grow(pages);
    this.#growthDenial = undefined;
    this.memory.attach(memory.buffer);
    return before;
  }
}
