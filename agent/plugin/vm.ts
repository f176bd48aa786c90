// The parts that Wasm and Lua plug-ins share: a sandbox, its open streams, its HTTP calls, and the
// accounting of memory that the host holds for them. As in Envoy, one running instance is a VM.

import { limitExceeded, type PluginLimits } from "#agent/contracts/filters/plugin-limits.ts";
import { WORKLOAD_VARIABLES } from "#agent/contracts/filters/plugin-variables.ts";
import { CoarseClock } from "./coarse-clock.ts";
import type { PluginDeps } from "./deps.ts";
import type {
  Direction,
  HttpCall,
  HttpMessage,
  PluginFailure,
  PluginHost,
  PluginReply,
  PluginStream,
  StreamAction,
  StreamHost,
  Struct,
} from "./plugin.ts";
import { ENTRY_BYTES } from "./sandbox/budget.ts";
import type { Executor, Steps, Task } from "./sandbox/executor.ts";
import type { PreparedModule } from "./sandbox/module.ts";
import { Sandbox, type SandboxDeps } from "./sandbox/sandbox.ts";
import { requireStack, Trap } from "./sandbox/trap.ts";
import { StreamTable } from "./stream-table.ts";
import type { PluginTelemetry } from "./telemetry.ts";

export interface VmDeps extends PluginDeps, SandboxDeps {
  readonly name: string;
  readonly limits: PluginLimits;
  readonly host: PluginHost;
  readonly telemetry: PluginTelemetry;
  /** Called once, before the VM frees its memory and fails its streams. */
  failed(failure: PluginFailure): void;
  /** Called when a stream has closed without a failure. */
  completed(): void;
  /** Opens a stream in the VM that replaces a failed one. */
  reopen(host: StreamHost): PluginStream | PluginFailure;
}

/** The proxy's work for a call or a gRPC message runs outside the callback, so an estimate is charged. */
const CALL_CPU_MS = 0.05;
const CALL_FUEL = 10_000;
export const ROOT_ID = 1;

export abstract class Vm<Stream extends VmStream = VmStream> {
  readonly deps: VmDeps;
  readonly sandbox: Sandbox;
  readonly executor: Executor;
  readonly wallClock: CoarseClock;
  readonly monotonicClock: CoarseClock;
  readonly streams = new StreamTable<Stream>(ROOT_ID + 1);
  hasStarted = false;
  readonly #calls = new Set<() => void>();

  constructor(deps: VmDeps) {
    this.deps = deps;
    this.wallClock = new CoarseClock(() => deps.clock.wallMs(), deps.random);
    this.monotonicClock = new CoarseClock(() => deps.clock.nowMs(), deps.random);
    this.sandbox = new Sandbox(deps.limits, { ...deps, failed: (failure) => this.#fail(failure) });
    this.executor = this.sandbox.executor;
  }

  /** Instantiates and configures the module, or throws. */
  abstract initialize(module: PreparedModule): Steps;
  protected abstract createStream(id: number, host: StreamHost): Stream;
  /** Drops timers and every reference to the instance, because a stream may outlive its VM. */
  protected abstract detach(): void;

  open(host: StreamHost): Stream {
    const stream = this.createStream(this.streams.nextId(), host);
    this.streams.add(stream);
    return stream;
  }

  /** Returns one of WORKLOAD_VARIABLES, which always has a value, or undefined for another name. */
  workloadVariable(name: string): string | undefined {
    const field = WORKLOAD_VARIABLES.get(name);
    if (field === undefined) return undefined;
    const metadata = this.deps.host.property("node.metadata") as Struct | undefined;
    return String(metadata?.[field] ?? "unknown").split(",")[0]; // the first of several addresses
  }

  /** Runs a task, and then `done`, unless the VM fails. */
  run(steps: Steps, done: () => void): void {
    if (this.executor.run({ steps, finishedLater: done })) done();
  }

  /** Like run(), for the response to an HTTP call. Without memory for its wait, the call fails. */
  runWithResponse(
    response: HttpMessage | undefined,
    stepsFor: (response: HttpMessage | undefined) => Steps,
    done?: () => void,
  ): void {
    const bytes = response === undefined ? 0 : sizeOf(response);
    const denial = this.sandbox.tryReserve(bytes);
    if (denial !== undefined) this.deps.telemetry.failed("memory_limit", denial);
    this.run(stepsFor(denial === undefined ? response : undefined), () => {
      if (denial === undefined) this.sandbox.reserve(-bytes);
      done?.();
    });
  }

  /** Ends a VM that has started and has no streams. Calls `done`, unless the VM fails meanwhile. */
  stop(done: () => void): void {
    this.dispose();
    done();
  }

  /** Call it before the proxy gets a call or a gRPC message. */
  chargeCall(): void {
    requireStack();
    this.sandbox.meter.spend(CALL_FUEL);
    this.deps.scheduler.prepay(this.deps.group, CALL_CPU_MS);
  }

  /** Like PluginHost.httpCall(). The end of the VM cancels the call. */
  httpCall(
    call: HttpCall,
    done: (response: HttpMessage | undefined) => void,
  ): ReturnType<PluginHost["httpCall"]> {
    this.chargeCall();
    const bytes = sizeOf(call) + sizeOf({ headers: call.trailers });
    this.sandbox.reserve(bytes);
    const forget = (): boolean => {
      if (!this.#calls.delete(cancel)) return false;
      this.sandbox.reserve(-bytes);
      return true;
    };
    const cancel = (): void => {
      if (forget() && typeof started === "function") started();
    };
    const started = this.deps.host.httpCall(call, (response) => {
      if (forget()) done(response);
    });
    if (typeof started === "string") {
      this.sandbox.reserve(-bytes);
      return started;
    }
    this.#calls.add(cancel);
    return cancel;
  }

  dispose(): void {
    this.sandbox.dispose();
    this.detach();
    for (const cancel of this.#calls) cancel();
  }

  #fail(failure: PluginFailure): void {
    this.deps.failed(failure);
    this.dispose();
    for (const stream of this.streams.takeAll()) stream.onVmFailed(failure);
  }
}

/** The bytes that a message counts against the memory limits. */
export function sizeOf({
  headers,
  body,
}: Pick<HttpMessage, "headers"> & { body?: Uint8Array }): number {
  let bytes = body?.length ?? 0;
  for (const [name, value] of headers) bytes += ENTRY_BYTES + name.length + value.length;
  return bytes;
}

/** A callback for a part of a message. */
interface Delivery extends Task {
  readonly direction: Direction;
}

export abstract class VmStream implements PluginStream {
  readonly is = "stream";
  readonly id: number;
  readonly host: StreamHost;
  readonly #vm: Vm;
  #reservedBytes = 0;
  /** Queued or preempted. At most one for each direction. */
  #pending: Delivery[] | undefined;
  /** Continues the stream, if the VM failed while it had no state of this stream. */
  #successor: PluginStream | undefined;
  #hasRequestBody = false;
  #hasResponseBody = false;
  #isOver = false;
  /** Of each held body: its last known length, and the bytes that the plug-in has added. */
  #held: Record<Direction, { length: number; addedBytes: number }> | undefined;

  constructor(id: number, host: StreamHost, vm: Vm) {
    this.id = id;
    this.host = host;
    this.#vm = vm;
  }

  /** Whether the stream is lost if its VM fails now. */
  protected abstract needsVm(): boolean;
  protected abstract isDone(direction: Direction): boolean;
  /** These three return the callback for a part, or undefined if it needs none. */
  protected abstract headerSteps(direction: Direction, isEnd: boolean): Steps | undefined;
  protected abstract bodySteps(direction: Direction, isEnd: boolean): Steps | undefined;
  protected abstract trailerSteps(direction: Direction): Steps | undefined;
  /** Called once after each part and its callback. */
  protected abstract nextAction(direction: Direction): StreamAction;
  /** Frees the stream's state in the module. Undefined if it has none. */
  protected abstract closeSteps(): Steps | undefined;

  wants(direction: Direction): boolean {
    return this.#successor?.wants(direction) ?? !this.isDone(direction);
  }

  onHeaders(direction: Direction, isEnd: boolean): StreamAction {
    if (direction === "request") this.#hasRequestBody = !isEnd;
    else this.#hasResponseBody = !isEnd;
    if (this.#vm.sandbox.isDisposed && !this.isDone(direction)) this.#reopen();
    return (
      this.#successor?.onHeaders(direction, isEnd) ??
      this.#deliver(direction, this.headerSteps(direction, isEnd))
    );
  }

  onBody(direction: Direction, length: number, isEnd: boolean): StreamAction {
    this.#heldBody(direction).length = length;
    return (
      this.#successor?.onBody(direction, length, isEnd) ??
      this.#deliver(direction, this.bodySteps(direction, isEnd))
    );
  }

  onTrailers(direction: Direction): StreamAction {
    return (
      this.#successor?.onTrailers(direction) ??
      this.#deliver(direction, this.trailerSteps(direction))
    );
  }

  close(): "pending" | undefined {
    const vm = this.#vm;
    this.#isOver = true;
    if (vm.sandbox.isDisposed) return this.#successor?.close();
    if (this.#pending) for (const delivery of this.#pending) vm.executor.cancel(delivery);
    const steps = this.closeSteps();
    if (steps && !vm.executor.run({ steps, finishedLater: () => this.#forget() })) return "pending";
    this.#forget();
    return undefined;
  }

  /** Fails the stream, or passes the heads that were only queued to the next VM. */
  onVmFailed(failure: PluginFailure): void {
    const queued = this.#pending?.splice(0) ?? [];
    if (this.#isOver) return;
    if (this.needsVm() || !this.#vm.hasStarted) this.#fail(failure);
    else
      for (const { direction } of queued) {
        const hasBody = direction === "request" ? this.#hasRequestBody : this.#hasResponseBody;
        const action = this.onHeaders(direction, !hasBody);
        if (action !== "wait") this.host.resume(direction, action);
      }
  }

  /** Passes on the result of a callback that ended outside a call by the host. */
  protected resumeAfterCallback(direction: Direction): void {
    const action = this.nextAction(direction);
    if (action !== "wait") this.resume(direction, action);
  }

  #deliver(direction: Direction, steps: Steps | undefined): StreamAction {
    if (steps !== undefined) {
      const finishedLater = (): void => {
        this.#pending = this.#pending?.filter((other) => other !== delivery);
        this.resumeAfterCallback(direction);
      };
      const delivery: Delivery = { steps, finishedLater, direction };
      if (!this.#vm.executor.run(delivery)) {
        this.#pending = [...(this.#pending ?? []), delivery];
        return "wait";
      }
    }
    const action = this.nextAction(direction);
    if (action === "continue") this.#releaseBody(direction);
    return action;
  }

  #reopen(): void {
    if (this.#isOver || this.#successor !== undefined) return;
    const opened = this.#vm.deps.reopen(this.host);
    if (opened.is === "failure") this.#fail(opened);
    else this.#successor = opened;
  }

  #fail(failure: PluginFailure): void {
    this.#isOver = true;
    this.host.fail(failure);
  }

  #forget(): void {
    if (!this.#vm.streams.delete(this.id)) return;
    this.#reserve(-this.#reservedBytes);
    this.#vm.deps.completed();
  }

  resume(direction: Direction, action: "continue" | "buffer"): void {
    requireStack();
    if (action === "continue") this.#releaseBody(direction);
    this.host.resume(direction, action);
  }

  respond(reply: PluginReply): void {
    requireStack();
    this.#reserve(sizeOf(reply));
    this.host.respond(reply);
  }

  setBody(direction: Direction, bytes: Uint8Array): void {
    requireStack();
    const held = this.#heldBody(direction);
    const change = Math.max(bytes.length - held.length, -held.addedBytes);
    this.#reserve(change);
    held.addedBytes += change;
    held.length = bytes.length;
    this.host.setBody(direction, bytes);
  }

  setMetadata(key: string, value: Uint8Array): void {
    const { metadata } = this.host;
    const bytes = ENTRY_BYTES + key.length + value.length;
    let total = bytes;
    for (const [other, { length }] of metadata)
      if (other !== key) total += ENTRY_BYTES + other.length + length;
    this.#vm.sandbox.meter.spend(metadata.size * 20);
    const { metadataBytes } = this.#vm.deps.limits;
    if (total > metadataBytes)
      throw new Trap(
        "memory_limit",
        limitExceeded("a request's metadata", "metadataBytes", metadataBytes),
      );
    const old = metadata.get(key);
    this.#reserve(old === undefined ? bytes : Math.max(0, value.length - old.length));
    metadata.set(key, value);
  }

  #heldBody(direction: Direction): { length: number; addedBytes: number } {
    this.#held ??= {
      request: { length: 0, addedBytes: 0 },
      response: { length: 0, addedBytes: 0 },
    };
    return this.#held[direction];
  }

  #releaseBody(direction: Direction): void {
    if (this.#held === undefined) return;
    const held = this.#heldBody(direction);
    this.#reserve(-held.addedBytes);
    held.addedBytes = 0;
    held.length = 0;
  }

  #reserve(bytes: number): void {
    if (bytes === 0) return;
    this.#vm.sandbox.reserve(bytes);
    this.#reservedBytes += bytes;
  }
}
