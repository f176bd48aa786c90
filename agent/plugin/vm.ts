// The parts that Wasm and Lua plug-ins share: a sandbox, its open streams, its HTTP calls, and the
// accounting of memory that the host holds for them. As in Envoy, one running instance is a VM.
import type { PluginDeps } from "./deps.ts";
import { ENTRY_BYTES, type PluginLimits } from "./limits.ts";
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
} from "./plugin.ts";
import type { Account } from "./sandbox/budget.ts";
import type { PreparedModule } from "./sandbox/module.ts";
import { Sandbox } from "./sandbox/sandbox.ts";
import { requireStack, Trap } from "./sandbox/trap.ts";
import type { PluginTelemetry } from "./telemetry.ts";

export interface VmDeps extends PluginDeps {
  readonly name: string;
  readonly limits: PluginLimits;
  readonly host: PluginHost;
  readonly account: Account;
  readonly telemetry: PluginTelemetry;
  /** Called once, before the VM frees its memory and fails its streams. */
  failed(failure: PluginFailure): void;
  /** Called when a stream has closed without a failure. */
  completed(): void;
  /** Opens a stream in the VM that replaces a failed one. */
  reopen(host: StreamHost): PluginStream | PluginFailure;
}

/** The proxy's work for an HTTP call runs outside the callback, so an estimate is charged. */
const HTTP_CALL_CPU_MS = 0.05;
const HTTP_CALL_FUEL = 10_000;
const STREAM_ID_MAX = 0x3fff_ffff;
export const ROOT_ID = 1;

export abstract class Vm<Stream extends VmStream = VmStream> {
  readonly deps: VmDeps;
  readonly sandbox: Sandbox;
  readonly streams = new Map<number, Stream>();
  readonly #calls = new Set<() => void>();
  #lastId = ROOT_ID;

  constructor(deps: VmDeps) {
    this.deps = deps;
    this.sandbox = new Sandbox(deps.limits, { ...deps, failed: (failure) => this.#fail(failure) });
  }

  /** Instantiates and configures the module, or throws. Runs within Sandbox.start(). */
  abstract initialize(module: PreparedModule): void;
  protected abstract createStream(id: number, host: StreamHost): Stream;
  /** Drops timers and every reference to the instance, because a stream may outlive its VM. */
  protected abstract detach(): void;

  open(host: StreamHost): Stream {
    do this.#lastId = (this.#lastId === STREAM_ID_MAX ? ROOT_ID : this.#lastId) + 1;
    while (this.streams.has(this.#lastId));
    const stream = this.createStream(this.#lastId, host);
    this.streams.set(stream.id, stream);
    this.allow(this.deps.limits.requestCpuMs);
    return stream;
  }

  /** Grants CPU time for traffic. */
  allow(cpuMs: number): void {
    this.deps.account.allow(cpuMs, this.streams.size * this.deps.limits.requestCpuMs);
  }

  /** Ends a VM that has no streams. */
  stop(): void {
    this.#dispose();
  }

  /** Like PluginHost.httpCall(). The end of the VM cancels the call. */
  httpCall(
    call: HttpCall,
    done: (response: HttpMessage | undefined) => void,
  ): ReturnType<PluginHost["httpCall"]> {
    requireStack();
    const bytes = sizeOf(call) + sizeOf({ headers: call.trailers });
    this.sandbox.meter.spend(HTTP_CALL_FUEL);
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
    this.deps.account.debit(HTTP_CALL_CPU_MS);
    return cancel;
  }

  #dispose(): void {
    this.sandbox.dispose();
    this.detach();
    for (const cancel of this.#calls) cancel();
  }

  #fail(failure: PluginFailure): void {
    this.deps.failed(failure);
    this.#dispose();
    const lost = [...this.streams.values()];
    this.streams.clear();
    for (const stream of lost) if (stream.needsVm()) stream.host.fail(failure);
  }
}

function sizeOf({ headers, body }: Pick<HttpMessage, "headers"> & { body?: Uint8Array }): number {
  let bytes = body?.length ?? 0;
  for (const [name, value] of headers) bytes += ENTRY_BYTES + name.length + value.length;
  return bytes;
}

/** The allowance for body data, in addition to PluginLimits.requestCpuMs. */
const CHUNK_CPU_MS = 0.02;
const BYTE_CPU_MS = 0.01 / 1_024;
const METADATA_BYTES_MAX = 256 * 1_024;

export abstract class VmStream implements PluginStream {
  readonly is = "stream";
  readonly id: number;
  readonly host: StreamHost;
  readonly #vm: Vm;
  #reservedBytes = 0;
  /** Of each held body: its last known length, and the bytes that the plug-in has added. */
  #held: Record<Direction, { length: number; addedBytes: number }> | undefined;

  constructor(id: number, host: StreamHost, vm: Vm) {
    this.id = id;
    this.host = host;
    this.#vm = vm;
  }

  abstract onHeaders(direction: Direction, isEnd: boolean): StreamAction;
  abstract onTrailers(direction: Direction): StreamAction;
  /** Whether the stream is lost if its VM fails now. */
  abstract needsVm(): boolean;
  abstract wants(direction: Direction): boolean;
  protected abstract deliverBody(
    direction: Direction,
    length: number,
    isEnd: boolean,
  ): StreamAction;
  /** Frees the stream's state in the module. */
  protected abstract finish(): void;

  onBody(direction: Direction, length: number, isEnd: boolean): StreamAction {
    const held = this.#heldBody(direction);
    this.#vm.allow(CHUNK_CPU_MS + Math.max(0, length - held.length) * BYTE_CPU_MS);
    held.length = length;
    const action = this.deliverBody(direction, length, isEnd);
    if (action === "continue") this.#releaseBody(direction);
    return action;
  }

  close(): void {
    this.finish();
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
    if (total > METADATA_BYTES_MAX)
      throw new Trap("memory_limit", `a request's metadata exceeds ${METADATA_BYTES_MAX} bytes`);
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
