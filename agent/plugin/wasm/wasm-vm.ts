// Runs a proxy-wasm module: linking, start-up, and the root context's ticks and queue events.
import { bytesOf } from "#agent/base/bytes.ts";
import type { Timer } from "#agent/base/clock.ts";
import type { HttpMessage, StreamHost } from "#agent/plugin/plugin.ts";
import type { PreparedModule } from "#agent/plugin/sandbox/module.ts";
import type { HostFunctions } from "#agent/plugin/sandbox/sandbox.ts";
import { requireStack, Trap } from "#agent/plugin/sandbox/trap.ts";
import { ROOT_ID, Vm, type VmDeps } from "#agent/plugin/vm.ts";
import { ERRNO, wasiCalls } from "#agent/plugin/wasi.ts";
import type { WasmCode } from "#agent/policy/plugins.ts";
import { type AbiState, callbacksOf, type HttpContext, STATUS } from "./abi.ts";
import type { CustomMetrics } from "./custom-metrics.ts";
import { headerCalls } from "./header-calls.ts";
import { propertyCalls } from "./property-calls.ts";
import { rootCalls } from "./root-calls.ts";
import { queueCalls, sharedDataCalls } from "./shared-calls.ts";
import { bufferCalls, streamCalls } from "./stream-calls.ts";
import { WasmStream } from "./wasm-stream.ts";

/** The pause after a tick is at least this multiple of its cost, so ticks use at most 5 % of a thread. */
const TICK_PAUSE_FACTOR = 19;
const BUDGET_RETRY_MS = 50;
/** Queue events run for about this long before the thread serves other work. */
const QUEUE_BATCH_MS = 1;
/** More than an event needs, so that the memory limit also keeps the list of events short. */
const QUEUE_EVENT_BYTES = 1_024;

export class WasmVm extends Vm<HttpContext> implements AbiState {
  readonly code: WasmCode;
  callbacks = callbacksOf({});
  context: HttpContext | undefined;
  callResponse: HttpMessage | undefined;
  readonly #metrics: CustomMetrics;
  #tickPeriodMs = 0;
  #tickNotBeforeMs = 0;
  #tickTimer: Timer | undefined;
  #queueEvents: number[] = [];
  #queueTimer: Timer | undefined;

  constructor(code: WasmCode, deps: VmDeps, metrics: CustomMetrics) {
    super(deps);
    this.code = code;
    this.#metrics = metrics;
  }

  initialize(prepared: PreparedModule): void {
    const exports = this.sandbox.instantiate(prepared, this.#link(prepared.module));
    this.callbacks = callbacksOf(exports);
    if (!("proxy_abi_version_0_2_1" in exports || "proxy_abi_version_0_2_0" in exports))
      throw rejected(
        "does not export proxy_abi_version_0_2_1; build it with a current proxy-wasm SDK",
      );
    if (this.callbacks.allocate === undefined)
      throw rejected("exports neither proxy_on_memory_allocate nor malloc");
    if (exports["_initialize"] === undefined) exports["_start"]?.();
    else {
      exports["_initialize"]();
      exports["main"]?.(0, 0);
    }
    this.callbacks.create?.(ROOT_ID, 0);
    if (exports["proxy_on_vm_start"]?.(ROOT_ID, bytesOf(this.code.vmConfiguration).length) === 0)
      throw rejected("failed to start: proxy_on_vm_start returned false");
    if (exports["proxy_on_configure"]?.(ROOT_ID, bytesOf(this.code.configuration).length) === 0)
      throw rejected("rejected its configuration: proxy_on_configure returned false");
  }

  override stop(): void {
    this.runInRoot(() => {
      if (this.callbacks.done?.(ROOT_ID) !== 0) this.callbacks.delete?.(ROOT_ID);
    });
    super.stop();
  }

  output(data: string | Uint8Array, pointerOut: number, lengthOut: number): number {
    const { memory } = this.sandbox;
    // The allocator can make host calls, so each level of such a recursion would retain its data.
    // It could also overwrite `data`, because serialized header maps share one buffer.
    const { allocate } = this.callbacks;
    if (allocate === undefined) throw new Trap("trap", "a host call cannot allocate at this point");
    this.callbacks.allocate = undefined;
    const at = data.length === 0 ? 0 : allocate(data.length);
    this.callbacks.allocate = allocate;
    if (at === 0 && data.length > 0)
      throw new Trap("memory_limit", "the module's allocator failed");
    memory.write(at, data);
    memory.setU32(pointerOut, at);
    memory.setU32(lengthOut, data.length);
    return STATUS.ok;
  }

  runInRoot(task: () => void): void {
    this.context = undefined;
    this.sandbox.run(task);
  }

  setTickPeriod(periodMs: number): void {
    requireStack();
    this.#tickPeriodMs = periodMs;
    this.#scheduleTick();
  }

  notifyQueue(id: number): void {
    this.sandbox.reserve(QUEUE_EVENT_BYTES);
    this.#queueEvents.push(id);
    this.#scheduleQueueEvents(1);
  }

  protected createStream(id: number, host: StreamHost): HttpContext {
    return new WasmStream(id, host, this);
  }

  protected detach(): void {
    this.callbacks = callbacksOf({});
    this.#queueEvents = [];
    this.#queueTimer?.cancel();
    this.setTickPeriod(0);
    this.#metrics.resetGauges();
  }

  #scheduleTick(): void {
    this.#tickTimer?.cancel();
    if (this.#tickPeriodMs === 0) return;
    const { account, clock, timers } = this.deps;
    const delayMs = Math.max(this.#tickPeriodMs, this.#tickNotBeforeMs - clock.nowMs());
    this.#tickTimer = timers.after(delayMs, () => {
      const beforeMs = account.cpuMs;
      const hasCpu = account.hasCpu();
      if (hasCpu) this.runInRoot(() => this.callbacks.tick?.(ROOT_ID));
      const pauseMs = hasCpu ? (account.cpuMs - beforeMs) * TICK_PAUSE_FACTOR : BUDGET_RETRY_MS;
      this.#tickNotBeforeMs = clock.nowMs() + pauseMs;
      this.#scheduleTick();
    });
  }

  #scheduleQueueEvents(delayMs: number): void {
    if (this.#queueTimer !== undefined || this.#queueEvents.length === 0) return;
    requireStack();
    const { account, timers } = this.deps;
    this.#queueTimer = timers.after(delayMs, () => {
      const untilMs = account.cpuMs + QUEUE_BATCH_MS;
      const events = this.#queueEvents;
      const count = events.length;
      let done = 0;
      for (; done < count && account.cpuMs < untilMs && account.hasCpu(); done++)
        this.runInRoot(() => this.callbacks.queueReady?.(ROOT_ID, events[done] as number));
      events.splice(0, done);
      this.sandbox.reserve(-done * QUEUE_EVENT_BYTES);
      this.#queueTimer = undefined;
      this.#scheduleQueueEvents(done === 0 ? BUDGET_RETRY_MS : 1);
    });
  }

  /** SDKs import functions that they never call, so an unsupported one fails only when called. */
  #link(module: WebAssembly.Module): Record<string, HostFunctions> {
    const wasi: HostFunctions = Object.assign(Object.create(null), wasiCalls(this, this.code.env));
    const groups = [
      headerCalls,
      bufferCalls,
      streamCalls,
      propertyCalls,
      rootCalls,
      sharedDataCalls,
      queueCalls,
    ];
    const env: HostFunctions = Object.assign(
      Object.create(null),
      ...groups.map((calls) => calls(this)),
      this.#metrics.calls(this.sandbox.memory),
    );
    const stub = (name: string, status: number) => () => {
      this.deps.telemetry.unsupported(name);
      return status;
    };
    for (const { module: from, name } of WebAssembly.Module.imports(module)) {
      if (from === "wasi_snapshot_preview1" || from === "wasi_unstable")
        wasi[name] ??= stub(name, ERRNO.nosys);
      else if (from === "env" && name.startsWith("proxy_"))
        env[name] ??= stub(name, STATUS.unimplemented);
      else if (from !== "env" || !(name in env))
        throw rejected(`imports ${from}.${name}, which is not part of proxy-wasm or WASI`);
    }
    return { env, wasi_snapshot_preview1: wasi, wasi_unstable: wasi };
  }
}

const rejected = (problem: string): Trap => new Trap("unavailable", `the module ${problem}`);
