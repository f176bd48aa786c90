// Measures a callback's CPU time. Short callbacks read only the monotonic clock.
// Long ones switch to the thread's CPU clock, which excludes waits for a core.
import type { PluginDeps } from "#agent/plugin/deps.ts";

/** The fuel between two checks of the clock: a few microseconds of ordinary code. */
const SLICE_FUEL = 10_000;
const SAMPLE_INTERVAL_MS = 0.2;
/** A single operation of this size is always measured by the CPU clock. */
const LARGE_FUEL = 100_000;
/** One slice cannot take longer than this. Any further time is a pause of the thread. */
const UNSAMPLED_MS_MAX = 1;

export class CpuMeter {
  readonly #deps: Pick<PluginDeps, "clock" | "threadCpuMs">;
  readonly #onSample: (usedMs: number) => void;
  #usedMs = 0;
  #hostFuel = SLICE_FUEL;
  #sampledAtMs = 0;
  /** Negative until the callback's first sample. */
  #sampledCpuMs = -1;

  /** `onSample` receives the CPU time since begin(), about five times a millisecond. It may trap. */
  constructor(deps: Pick<PluginDeps, "clock" | "threadCpuMs">, onSample: (usedMs: number) => void) {
    this.#deps = deps;
    this.#onSample = onSample;
  }

  begin(): void {
    this.#usedMs = 0;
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
    const nowMs = this.#deps.clock.nowMs();
    if (nowMs - this.#sampledAtMs < SAMPLE_INTERVAL_MS && -rest < LARGE_FUEL) return sliceFuel;
    this.#sample(nowMs);
    this.#onSample(this.#usedMs);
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
    this.#sampledCpuMs = cpuMs;
    this.#sampledAtMs = nowMs;
  }
}
