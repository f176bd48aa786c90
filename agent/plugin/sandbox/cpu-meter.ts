// Measures a callback's CPU time and enforces its deadline. Short callbacks read only the monotonic
// clock. Long ones switch to the thread's CPU clock, which excludes waits for a core.
import type { PluginDeps } from "#agent/plugin/deps.ts";
import { Trap } from "./trap.ts";

/** The fuel between two checks of the clock: a few microseconds of ordinary code. */
const SLICE_FUEL = 10_000;
const SAMPLE_INTERVAL_MS = 0.2;
/** A single operation of this size is always measured by the CPU clock. */
const LARGE_FUEL = 100_000;
/** One slice cannot take longer than this. Any further time is a pause of the thread. */
const UNSAMPLED_MS_MAX = 1;
/**
 * The engine's compiler and garbage collector also use the thread's CPU time, but no fuel. A
 * callback that has used less fuel than this gets ENGINE_GRACE_MS more.
 */
const BUSY_FUEL = 1_000_000;
const ENGINE_GRACE_MS = 40;

export class CpuMeter {
  readonly #deps: Pick<PluginDeps, "clock" | "threadCpuMs">;
  #limitMs = 0;
  #usedMs = 0;
  #usedFuel = 0;
  #hostFuel = SLICE_FUEL;
  /** The longest time between two samples. The deadline excludes it, as a possible pause. */
  #longestStepMs = 0;
  #sampledAtMs = 0;
  /** Negative until the callback's first sample. */
  #sampledCpuMs = -1;

  constructor(deps: Pick<PluginDeps, "clock" | "threadCpuMs">) {
    this.#deps = deps;
  }

  begin(limitMs: number): void {
    this.#limitMs = limitMs;
    this.#usedMs = 0;
    this.#usedFuel = 0;
    this.#longestStepMs = 0;
    this.#sampledCpuMs = -1;
    this.#sampledAtMs = this.#deps.clock.nowMs();
  }

  /** Returns the CPU time since begin(). */
  end(): number {
    const nowMs = this.#deps.clock.nowMs();
    if (this.#sampledCpuMs < 0) return Math.min(nowMs - this.#sampledAtMs, UNSAMPLED_MS_MAX);
    this.#sample(nowMs);
    return this.#usedMs;
  }

  /** Charges work that the host is about to do. Traps after the deadline. */
  spend(fuel: number): void {
    this.#hostFuel -= fuel;
    if (this.#hostFuel < 0) this.#hostFuel = this.refuel(this.#hostFuel);
  }

  /** Takes the negative rest of a slice, and returns the next slice. Traps after the deadline. */
  refuel(rest: number, sliceFuel = SLICE_FUEL): number {
    this.#usedFuel += sliceFuel - rest;
    const nowMs = this.#deps.clock.nowMs();
    if (nowMs - this.#sampledAtMs < SAMPLE_INTERVAL_MS && -rest < LARGE_FUEL) return sliceFuel;
    this.#sample(nowMs);
    const graceMs = this.#usedFuel < BUSY_FUEL ? ENGINE_GRACE_MS : 0;
    if (this.#usedMs - this.#longestStepMs > this.#limitMs + graceMs)
      throw new Trap("cpu_limit", `a callback exceeded ${this.#limitMs} ms of CPU time`);
    return sliceFuel;
  }

  /** Switches to the CPU clock, before long work that uses no fuel. */
  measureExactly(): void {
    this.#sample(this.#deps.clock.nowMs());
  }

  #sample(nowMs: number): void {
    const cpuMs = this.#deps.threadCpuMs();
    const stepMs =
      this.#sampledCpuMs < 0
        ? Math.min(nowMs - this.#sampledAtMs, UNSAMPLED_MS_MAX)
        : cpuMs - this.#sampledCpuMs;
    this.#usedMs += stepMs;
    this.#longestStepMs = Math.max(this.#longestStepMs, stepMs);
    this.#sampledCpuMs = cpuMs;
    this.#sampledAtMs = nowMs;
  }
}
