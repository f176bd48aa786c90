// Starts, restarts and suspends one plug-in of one workload (ADR 115).
//
//   stopped --open() or timer--> running --failure--> stopped
//                                        --repeated failures, or a failed start--> backoff --> stopped
//
// In any state, an exhausted CPU budget rejects new streams until it has refilled. That causes no
// backoff, so a suspension by load ends with the load.
import { Backoff } from "#agent/base/backoff.ts";
import type { Timer } from "#agent/base/clock.ts";
import type { LuaCode, PluginConfig, WasmCode } from "#agent/policy/plugins.ts";
import type { PluginDeps } from "./deps.ts";
import { MIB, type PluginLimits } from "./limits.ts";
import { LuaVm } from "./lua/lua-vm.ts";
import type { Plugin, PluginFailure, PluginHost, PluginStream, StreamHost } from "./plugin.ts";
import { Account, Budget } from "./sandbox/budget.ts";
import type { PreparedModule } from "./sandbox/module.ts";
import { PluginTelemetry } from "./telemetry.ts";
import type { Vm, VmDeps } from "./vm.ts";
import { CustomMetrics } from "./wasm/custom-metrics.ts";
import { WasmVm } from "./wasm/wasm-vm.ts";

export interface SupervisorDeps extends PluginDeps {
  readonly limits: PluginLimits;
  readonly host: PluginHost;
  /** The budgets of its workload and namespace. */
  readonly shared: readonly Budget[];
  moduleOf(code: LuaCode | WasmCode): PreparedModule | undefined;
  /** Called once, when the plug-in has freed everything. */
  released(): void;
}

/** Failures without a completed stream between them, before the backoff begins. */
const IMMEDIATE_RESTARTS_MAX = 3;
const BACKOFF = { baseMs: 200, maxMs: 10_000 };
/** A plug-in that has worked probably fails on some input, and a client may send that on purpose. */
const WORKING_BACKOFF_MS_MAX = 1_000;
/** Only the garbage collector frees a failed instance. This charge bounds the rate of that garbage. */
const DISPOSAL_CPU_MS = 10;
const DISPOSAL_CPU_MS_PER_MIB = 2;
/** A stopped plug-in also starts without a request, because it may depend on ticks. */
const RETRY_MS = 1_000;

const failure = (reason: PluginFailure["reason"], message: string): PluginFailure => ({
  is: "failure",
  reason,
  message,
});
const OVER_BUDGET = failure(
  "suspended",
  "the plug-in, its workload or its namespace exceeded its CPU budget",
);
const NO_MODULE = failure("unavailable", "the plug-in's module is not on this host yet");
const RELEASED = failure("unavailable", "the plug-in was removed");

export class Supervisor implements Plugin {
  readonly name: string;
  readonly account: Account;
  startCpuMs = 0;
  readonly #code: LuaCode | WasmCode;
  readonly #deps: SupervisorDeps;
  readonly #telemetry: PluginTelemetry;
  readonly #customMetrics: CustomMetrics;
  readonly #backoff: Backoff;
  #vm: Vm | undefined;
  #timer: Timer | undefined;
  #lastFailure: PluginFailure | undefined;
  #consecutiveFailures = 0;
  #backoffUntilMs = Number.NEGATIVE_INFINITY;
  #backoffMsMax = BACKOFF.maxMs;
  #isReleased = false;

  constructor({ name, code }: Pick<PluginConfig, "name" | "code">, deps: SupervisorDeps) {
    this.name = name;
    this.#code = code;
    this.#deps = deps;
    this.#telemetry = new PluginTelemetry(name, deps);
    this.#customMetrics = new CustomMetrics(name, deps.metrics);
    this.#backoff = new Backoff(BACKOFF, deps.random);
    this.account = new Account(
      new Budget(deps.limits.plugin, deps.clock),
      deps.shared,
      this.#telemetry,
    );
    if (code.is === "wasm") this.#startAfter(0);
  }

  open(host: StreamHost): PluginStream | PluginFailure {
    const obstacle = this.start();
    if (obstacle === undefined) return (this.#vm as Vm).open(host);
    if (obstacle !== this.#lastFailure) this.#telemetry.failed(obstacle.reason, obstacle.message);
    return obstacle;
  }

  /** Starts a VM unless one is running. Returns the reason if the plug-in cannot accept a stream. */
  start(): PluginFailure | undefined {
    if (this.#isReleased) return RELEASED;
    if (!this.account.hasCpu()) return OVER_BUDGET;
    if (this.#vm !== undefined) return undefined;
    if (this.#deps.clock.nowMs() < this.#backoffUntilMs)
      return failure("suspended", `the plug-in is suspended after: ${this.#lastFailure?.message}`);
    const module = this.#deps.moduleOf(this.#code);
    if (module === undefined) return NO_MODULE;
    const vm = this.#createVm();
    const cpuMs = vm.sandbox.start(() => vm.initialize(module));
    this.startCpuMs += cpuMs;
    this.#telemetry.usedCpu(cpuMs);
    // The first start is free, so that a rollout to many workloads suspends nothing.
    if (this.#lastFailure !== undefined) this.account.debit(cpuMs);
    if (vm.sandbox.isDisposed) return this.#lastFailure;
    this.#vm = vm;
    return undefined;
  }

  release(): void {
    if (this.#isReleased) return;
    this.#isReleased = true;
    this.#timer?.cancel();
    this.#stopIfDrained();
  }

  #createVm(): Vm {
    const deps: VmDeps = {
      ...this.#deps,
      name: this.name,
      account: this.account,
      telemetry: this.#telemetry,
      failed: (cause) => this.#failed(cause),
      reopen: (host) => this.open(host),
      completed: () => this.#completed(),
    };
    const code = this.#code;
    return code.is === "lua" ? new LuaVm(code, deps) : new WasmVm(code, deps, this.#customMetrics);
  }

  #completed(): void {
    this.#consecutiveFailures = 0;
    this.#backoff.reset();
    this.#backoffMsMax = WORKING_BACKOFF_MS_MAX;
    if (this.#isReleased) this.#stopIfDrained();
  }

  #failed(cause: PluginFailure): void {
    const wasRunning = this.#vm !== undefined;
    this.#vm = undefined;
    this.#lastFailure = cause;
    this.#telemetry.failed(cause.reason, cause.message);
    this.account.debit(
      DISPOSAL_CPU_MS + (this.account.memoryBytes / MIB) * DISPOSAL_CPU_MS_PER_MIB,
    );
    if (this.#isReleased) {
      if (wasRunning) this.#stopIfDrained();
      return;
    }
    if (cause.reason !== "suspended") this.#consecutiveFailures++;
    if (!wasRunning || this.#consecutiveFailures > IMMEDIATE_RESTARTS_MAX)
      this.#backoffUntilMs = this.#deps.clock.nowMs() + this.#backoff.nextMs(this.#backoffMsMax);
    if (this.#code.is === "wasm") this.#startAfter(RETRY_MS);
  }

  #startAfter(delayMs: number): void {
    this.#timer?.cancel();
    this.#timer = this.#deps.timers.after(delayMs, () => {
      this.start();
      if (this.#vm === undefined) this.#startAfter(RETRY_MS);
    });
  }

  #stopIfDrained(): void {
    const vm = this.#vm;
    if (vm !== undefined && vm.streams.size > 0) return;
    this.#vm = undefined;
    vm?.stop();
    this.#deps.released();
  }
}
