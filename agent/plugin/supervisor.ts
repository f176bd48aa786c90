// Starts, restarts and suspends one plug-in of one workload (ADR 115).
//
//   stopped --open() or timer--> starting --> running --failure--> stopped
//                                --a failed start, or repeated failures--> backoff --> stopped
//
// A starting VM accepts streams. Their callbacks wait in its queue.

import { Backoff } from "#agent/base/backoff.ts";
import type { Timer } from "#agent/base/clock.ts";
import { limitExceeded, MIB, type PluginLimits } from "#agent/contracts/filters/plugin-limits.ts";
import type { LuaCode, SandboxConfig, WasmCode } from "#agent/policy/plugins.ts";
import type { PluginDeps } from "./deps.ts";
import { LuaVm } from "./lua/lua-vm.ts";
import type { Plugin, PluginFailure, PluginHost, PluginStream, StreamHost } from "./plugin.ts";
import { Account, type Budget } from "./sandbox/budget.ts";
import type { PreparedModule } from "./sandbox/module.ts";
import { PluginTelemetry } from "./telemetry.ts";
import type { Vm, VmDeps } from "./vm.ts";
import { CustomMetrics } from "./wasm/custom-metrics.ts";
import { WasmVm } from "./wasm/wasm-vm.ts";

export interface SupervisorDeps extends PluginDeps {
  readonly limits: PluginLimits;
  readonly host: PluginHost;
  /** Called after each successful start. */
  started?(): void;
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
/** Only the garbage collector frees a failed instance. A leaky bucket bounds the rate of that garbage. */
const DISPOSAL = { instanceMs: 50, mibMs: 4, burstMs: 2_500 };
/** The backoff grows by this multiple of a failed start's CPU time. */
const FAILED_START_FACTOR = 4;
/** A stopped plug-in also starts without a request, because it may depend on ticks. */
const RETRY_MS = 1_000;

const failure = (reason: PluginFailure["reason"], message: string): PluginFailure => ({
  is: "failure",
  reason,
  message,
});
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
  #disposedAtMs = Number.NEGATIVE_INFINITY;
  #backoffMsMax = BACKOFF.maxMs;
  #isReleased = false;

  constructor({ name, code }: Pick<SandboxConfig, "name" | "code">, deps: SupervisorDeps) {
    this.name = name;
    this.#code = code;
    this.#deps = deps;
    this.#telemetry = new PluginTelemetry(name, deps.limits, deps);
    this.#customMetrics = new CustomMetrics(name, deps.limits.metricNames, deps.metrics);
    this.#backoff = new Backoff(BACKOFF, deps.random);
    this.account = new Account(deps.limits, deps.shared, this.#telemetry);
    if (code.is === "wasm") this.#startAfter(0);
  }

  open(host: StreamHost): PluginStream | PluginFailure {
    const obstacle = this.start() ?? this.#overload();
    if (obstacle === undefined) return (this.#vm as Vm).open(host);
    if (obstacle !== this.#lastFailure) this.#telemetry.failed(obstacle.reason, obstacle.message);
    this.#deps.host.onUnavailable?.(obstacle);
    return obstacle;
  }

  #overload(): PluginFailure | undefined {
    const { queuedCallbacks } = this.#deps.limits;
    if ((this.#vm as Vm).executor.queuedTasks < queuedCallbacks) return undefined;
    return failure(
      "overloaded",
      limitExceeded("the plug-in's queue", "queuedCallbacks", queuedCallbacks),
    );
  }

  /** Begins to start a VM unless one exists. Returns the reason if the plug-in cannot accept a stream. */
  start(): PluginFailure | undefined {
    if (this.#isReleased) return RELEASED;
    if (this.#vm !== undefined) return undefined;
    if (this.#deps.clock.nowMs() < this.#backoffUntilMs)
      return failure("suspended", `the plug-in is suspended after: ${this.#lastFailure?.message}`);
    const module = this.#deps.moduleOf(this.#code);
    if (module === undefined) return NO_MODULE;
    const vm = this.#createVm();
    const started = (): void => {
      vm.hasStarted = true;
      this.startCpuMs += vm.executor.taskCpuMs;
      this.#deps.started?.();
    };
    this.#vm = vm;
    if (vm.executor.run({ steps: vm.initialize(module), finishedLater: started, isStart: true }))
      started();
    return vm.sandbox.isDisposed ? this.#lastFailure : undefined;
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
      group: this.#deps.scheduler.groupOf(this.#deps.host.workload),
      account: this.account,
      telemetry: this.#telemetry,
      failed: (cause) => this.#failed(cause),
      reopen: (host) => this.open(host),
      completed: () => this.#completed(),
    };
    const code = this.#code;
    return code.is === "lua"
      ? new LuaVm(code, deps, this.#customMetrics)
      : new WasmVm(code, deps, this.#customMetrics);
  }

  #completed(): void {
    if (this.#vm?.hasStarted === true) {
      this.#consecutiveFailures = 0;
      this.#backoff.reset();
      this.#backoffMsMax = WORKING_BACKOFF_MS_MAX;
    }
    if (this.#isReleased) this.#stopIfDrained();
  }

  #failed(cause: PluginFailure): void {
    const { hasStarted, executor } = this.#vm as Vm;
    this.#vm = undefined;
    this.#lastFailure = cause;
    this.#telemetry.failed(cause.reason, cause.message);
    if (this.#isReleased) {
      this.#deps.released();
      return;
    }
    const nowMs = this.#deps.clock.nowMs();
    const disposalMs = DISPOSAL.instanceMs + (this.account.memoryBytes / MIB) * DISPOSAL.mibMs;
    this.#disposedAtMs = Math.max(nowMs, this.#disposedAtMs) + disposalMs;
    const isRepeated = ++this.#consecutiveFailures > IMMEDIATE_RESTARTS_MAX;
    let backoffMs = isRepeated || !hasStarted ? this.#backoff.nextMs(this.#backoffMsMax) : 0;
    if (!hasStarted) backoffMs += executor.taskCpuMs * FAILED_START_FACTOR;
    this.#backoffUntilMs = Math.max(nowMs + backoffMs, this.#disposedAtMs - DISPOSAL.burstMs);
    if (this.#code.is === "wasm") this.#startAfter(RETRY_MS);
    if (!hasStarted) this.#deps.host.onUnavailable?.(cause);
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
    if (vm?.hasStarted === true) vm.stop(() => this.#deps.released());
    else {
      vm?.dispose();
      this.#deps.released();
    }
  }
}
