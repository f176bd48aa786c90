// Hosts the Lua interpreter of interpreter/main.c, with one script.

import { bytesOf, readText } from "#agent/base/bytes.ts";
import type { StreamHost } from "#agent/plugin/plugin.ts";
import { catching, type GuestFunction, longJump } from "#agent/plugin/sandbox/adapters.ts";
import type { Steps } from "#agent/plugin/sandbox/executor.ts";
import type { PreparedModule } from "#agent/plugin/sandbox/module.ts";
import type { HostFunctions } from "#agent/plugin/sandbox/sandbox.ts";
import { OUT_OF_MEMORY, Trap } from "#agent/plugin/sandbox/trap.ts";
import { Vm, type VmDeps } from "#agent/plugin/vm.ts";
import { wasiCalls } from "#agent/plugin/wasi.ts";
import type { CustomMetrics } from "#agent/plugin/wasm/custom-metrics.ts";
import type { LuaCode } from "#agent/policy/plugins.ts";
import { UNSUPPORTED } from "./api.ts";
import { type Handler, type Interpreter, LuaStream } from "./lua-stream.ts";
import { GLOBAL_OPERATIONS, type Outcome, STREAM_OPERATIONS, YIELD } from "./operations.ts";

/** As in main.c. */
const RESULT = { noValue: -1, yield: -2, error: -3 } as const;
const SCRATCH_BYTES = 4_096;

const LONG_JUMP_FUEL = 10_000;
const OPERATION_FUEL = 300;
const MESSAGE_BYTES_MAX = 1_024;

const GLOBAL = Object.values(GLOBAL_OPERATIONS);
const STREAM = Object.values(STREAM_OPERATIONS);
/** An operation's number is its position here. */
const NAMES = ["resolve", ...Object.keys(GLOBAL_OPERATIONS), ...Object.keys(STREAM_OPERATIONS)];

type Exports = Record<
  "_initialize" | "allocate" | "scratch" | "load" | "invoke" | "run" | "release",
  GuestFunction
>;

export class LuaVm extends Vm<LuaStream> implements Interpreter {
  /** Both are true during the start, so that the requests of that time wait. */
  hasRequestHandler = true;
  hasResponseHandler = true;
  /** The first arguments of httpCall(), because an operation has only two. */
  callTarget = { cluster: "", timeoutMs: 0 };
  readonly metrics: CustomMetrics;
  readonly #source: string;
  #exports: Exports | undefined;
  #scratchAt = 0;
  #running: Handler | undefined;
  #longResult: string | Uint8Array = "";
  #error: string | undefined;

  constructor(code: LuaCode, deps: VmDeps, metrics: CustomMetrics) {
    super(deps);
    this.metrics = metrics;
    this.#source = code.source;
  }

  *initialize(module: PreparedModule): Steps {
    const invoke = new WebAssembly.Table({ element: "anyfunc", initial: 1 });
    const imports = { lua: this.#imports(invoke), wasi_snapshot_preview1: wasiCalls(this, {}) };
    const exports = (yield* this.sandbox.instantiate(module, imports)) as Exports;
    this.#exports = exports;
    invoke.set(0, exports.invoke);
    yield this.executor.call(exports._initialize);
    this.#scratchAt = yield this.executor.call(exports.scratch);
    const source = bytesOf(this.#source);
    const at = yield this.executor.call(exports.allocate, source.length + 1);
    if (at === 0) throw new Trap("memory_limit", OUT_OF_MEMORY);
    this.sandbox.memory.write(at, source);
    const handlers = yield this.executor.call(exports.load, at, source.length);
    if (handlers === 0)
      throw new Trap(
        "unavailable",
        this.#error ??
          "the script must define envoy_on_request or envoy_on_response as a global function",
      );
    this.hasRequestHandler = (handlers & 1) !== 0;
    this.hasResponseHandler = (handlers & 2) !== 0;
  }

  *resume(handler: Handler): Steps {
    const isRequest = handler.direction === "request";
    const isDefined = isRequest ? this.hasRequestHandler : this.hasResponseHandler;
    handler.state = (isDefined ? "running" : "done") as Handler["state"]; // host calls change it
    if (!isDefined) return;
    this.#running = handler;
    this.#error = undefined;
    handler.thread = yield this.executor.call(
      this.#exports?.run,
      handler.thread,
      isRequest ? 0 : 1,
    );
    this.#running = undefined;
    if (handler.thread !== 0 && handler.state !== "running") return;
    const error = handler.thread === 0 ? this.#error : "script performed an unexpected yield";
    if (error !== undefined || handler.cancelCall !== undefined) yield* this.abort(handler);
    if (handler.state !== "responded") handler.state = "done";
    if (error !== undefined) this.#scriptFailed(handler, error);
  }

  *abort(handler: Handler): Steps {
    const { thread } = handler;
    handler.thread = 0;
    handler.cancelCall?.();
    if (thread !== 0) yield this.executor.call(this.#exports?.release, thread);
  }

  protected createStream(id: number, host: StreamHost): LuaStream {
    return new LuaStream(id, host, this);
  }

  protected detach(): void {
    this.#exports = undefined;
    this.metrics.resetGauges();
  }

  /** The request continues, as in Envoy, unless Envoy would have run the rest of the script. */
  #scriptFailed(handler: Handler, message: string): void {
    this.deps.telemetry.failed("script_error", message);
    if (!message.includes(UNSUPPORTED)) return;
    handler.state = "responded";
    handler.stream.host.fail({ is: "failure", reason: "trap", message });
  }

  #imports(invoke: WebAssembly.Table): HostFunctions {
    const { memory, meter } = this.sandbox;
    return {
      try: catching(invoke),
      throw() {
        meter.spend(LONG_JUMP_FUEL);
        throw longJump();
      },
      out_of_memory() {
        throw new Trap("memory_limit", OUT_OF_MEMORY);
      },
      script_error: (at, length) => {
        const bytes = memory.view(at, Math.min(length, MESSAGE_BYTES_MAX));
        this.#error = readText(bytes, 0, bytes.length);
      },
      call: (operation, target, a, aLength, b, bLength) => {
        meter.spend(OPERATION_FUEL);
        if (operation === 0) return NAMES.indexOf(memory.string(a, aLength));
        if (operation <= GLOBAL.length)
          return this.#result(GLOBAL[operation - 1]?.(this, target, a, aLength));
        const handler = this.#running;
        if (handler?.state !== "running")
          return this.#result({ error: "object used outside of proper scope" });
        const call = { vm: this, memory, handler, target, a, aLength, b, bLength };
        return this.#result(STREAM[operation - 1 - GLOBAL.length]?.(call));
      },
      take: (at) => {
        memory.write(at, this.#longResult);
        this.#longResult = "";
      },
    };
  }

  #result(outcome: Outcome): number {
    if (outcome === undefined) return RESULT.noValue;
    if (outcome === YIELD) return RESULT.yield;
    if (typeof outcome !== "string" && "error" in outcome)
      return RESULT.error - this.#result(outcome.error);
    // The script may be preempted before it takes the bytes, which may then belong to another request.
    if (outcome.length > SCRATCH_BYTES)
      this.#longResult = typeof outcome === "string" ? outcome : new Uint8Array(outcome);
    else this.sandbox.memory.write(this.#scratchAt, outcome);
    return outcome.length;
  }
}
