// Runs plug-ins in the real sandbox, with in-memory requests and virtual timers.

import { bytesOf, concat } from "#agent/base/bytes.ts";
import { SeededRandom } from "#agent/base/clock.ts";
import { LineLog } from "#agent/base/log.ts";
import { standaloneScheduler } from "#agent/base/scheduler.ts";
import { PLUGIN_LIMITS, type PluginLimits } from "#agent/contracts/filters/plugin-limits.ts";
import { systemTimers } from "#agent/os/sys/clock.ts";
import { threadCpuMs } from "#agent/os/sys/thread-cpu.ts";
import type { PluginDeps } from "#agent/plugin/deps.ts";
import { writePairs } from "#agent/plugin/header-pairs.ts";
import { prepareLua } from "#agent/plugin/lua/interpreter.ts";
import type {
  Direction,
  HeaderMap,
  HttpCall,
  HttpMessage,
  Plugin,
  PluginFailure,
  PluginHost,
  PluginReply,
  PluginStream,
  PropertyValue,
  StreamAction,
  StreamHost,
} from "#agent/plugin/plugin.ts";
import { SandboxRuntime } from "#agent/plugin/runtime.ts";
import { type PreparedModule, prepareModule } from "#agent/plugin/sandbox/module.ts";
import type { LuaCode, WasmCode } from "#agent/policy/plugins.ts";
import type { HeaderField } from "#agent/policy/routing.ts";
import { importPublicKey } from "#agent/thread/plugins/public-key.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";

export const WASM_CODE: WasmCode = {
  is: "wasm",
  sha256: "",
  rootId: "",
  configuration: "",
  vmConfiguration: "",
  env: {},
};

/** Limits for tests that must not depend on the machine's speed. */
export const NO_CPU_LIMITS: PluginLimits = {
  ...PLUGIN_LIMITS,
  callbackCpuMs: 20_000,
  startCpuMs: 20_000,
};

/** Lets deferred tasks and promises run, at least once. A trap is reported through a promise. */
export async function turnsUntil(isDone = () => true): Promise<void> {
  for (let turn = 0; turn < 20_000; turn++) {
    await new Promise((resolve) => setImmediate(resolve));
    if (isDone()) return;
  }
  throw new Error("the plug-ins did not finish");
}

export async function prepared(bytes: Uint8Array): Promise<PreparedModule> {
  const result = await prepareModule(bytes, systemTimers());
  if (!result.ok) throw new Error(result.error);
  return result.value;
}

export class Harness implements PluginHost {
  /** The workload of the plug-ins that are loaded next. */
  workload: PluginHost["workload"];
  readonly clock = new VirtualClock();
  readonly logs: Record<string, string>[] = [];
  /** By name and label values, separated by spaces. */
  readonly metrics = new Map<string, number>();
  readonly calls: { call: HttpCall; isCancelled: boolean; done(response?: HttpMessage): void }[] =
    [];
  readonly deps: PluginDeps;
  readonly runtime: SandboxRuntime;
  readonly #modules = new Map<LuaCode | WasmCode, PreparedModule>();
  #burntMs = 0;

  /** With `virtual` time, only burn() uses CPU time. An endless loop then never ends. By default nothing is preempted. */
  constructor(
    limits = NO_CPU_LIMITS,
    time: "real" | "virtual" = "real",
    sliceMs = Number.POSITIVE_INFINITY,
  ) {
    const series = (name: string, labels: Readonly<Record<string, string>>) => {
      const key = [name, ...Object.values(labels)].join(" ");
      const add = (amount: number) =>
        void this.metrics.set(key, (this.metrics.get(key) ?? 0) + amount);
      add(0);
      return { add, observe: add };
    };
    const wallMs = () => this.clock.wallMs();
    const defer = (task: () => void) => void setImmediate(task);
    const cpuMs = time === "real" ? () => performance.now() : () => this.#burntMs;
    this.deps = {
      clock:
        time === "real"
          ? { nowMs: () => this.clock.nowMs() + performance.now(), wallMs }
          : this.clock,
      threadCpuMs: time === "real" ? threadCpuMs : () => this.#burntMs,
      timers: this.clock,
      scheduler: standaloneScheduler({ nowMs: cpuMs, defer }, sliceMs),
      defer,
      importPublicKey,
      random: new SeededRandom(1),
      log: new LineLog("info", { write: (line) => this.logs.push(JSON.parse(line)), wallMs }),
      metrics: { counter: series, gauge: series, histogram: series },
    };
    this.runtime = new SandboxRuntime(limits, {
      ...this.deps,
      moduleOf: (code) => this.#modules.get(code),
    });
  }

  async lua(source: string, name = "shop/test"): Promise<Plugin> {
    return this.#load(name, { is: "lua", source }, await prepareLua(systemTimers()));
  }

  async wasm(bytes: Uint8Array, code: Partial<WasmCode> = {}, name = "shop/test"): Promise<Plugin> {
    return this.#load(name, { ...WASM_CODE, ...code }, await prepared(bytes));
  }

  httpCall(call: HttpCall, done: (response: HttpMessage | undefined) => void) {
    if (call.cluster === "full") return "too_many_calls";
    if (call.cluster !== "auth") return "unknown_cluster";
    const pending = { call, done, isCancelled: false };
    this.calls.push(pending);
    return () => {
      pending.isCancelled = true;
    };
  }

  /** Reading the property `burn` takes 0.1 ms of virtual CPU time. */
  property(name: string): PropertyValue | undefined {
    if (name === "burn") this.burn(0.1);
    return name === "node.metadata" ? { NAMESPACE: "shop" } : undefined;
  }

  burn(cpuMs: number): void {
    this.#burntMs += cpuMs;
    this.clock.stall(cpuMs);
  }

  #load(name: string, code: LuaCode | WasmCode, module: PreparedModule): Plugin {
    this.#modules.set(code, module);
    const namespace = name.split("/")[0] as string;
    const match = [{ listener: "inbound" as const }];
    return this.runtime.load(
      {
        name,
        namespace,
        code,
        match,
        revision: "1",
        phase: "router",
        failStrategy: "close",
        clusters: {},
      },
      this,
    );
  }
}

class Fields implements HeaderMap {
  #fields: HeaderField[];

  constructor(fields: Record<string, string>) {
    this.#fields = Object.entries(fields);
  }
  get size(): number {
    return this.#fields.length;
  }
  values(wanted: string): string[] {
    return this.#fields.filter(([name]) => name === wanted).map(([, value]) => value);
  }
  entries(): readonly HeaderField[] {
    return this.#fields;
  }
  serialize(): Uint8Array {
    return writePairs(this.#fields);
  }
  add(name: string, value: string): boolean {
    return this.size < 100 && !value.includes("\n") && this.#fields.push([name, value]) > 0;
  }
  set(name: string, value: string): boolean {
    return this.remove(name) && this.add(name, value);
  }
  remove(unwanted: string): boolean {
    this.#fields = this.#fields.filter(([name]) => name !== unwanted);
    return true;
  }
}

class Message {
  headers: Fields | undefined;
  trailers: Fields | undefined;
  held: Uint8Array = new Uint8Array(0);
  /** The body that has passed on. */
  passed = "";
  action: StreamAction | undefined;

  header(name: string): string | undefined {
    return this.headers?.values(name)[0];
  }
}

const PROPERTIES: Record<string, PropertyValue> = {
  "source.address": "10.0.0.1:258",
  "source.port": 258,
  "connection.mtls": true,
  "connection.uri_san_peer_certificate": "spiffe://mesh/ns/shop/sa/web",
};

/** One request and its response. The constructor sends the request's headers. */
export class Exchange implements StreamHost {
  readonly request = new Message();
  readonly response = new Message();
  readonly metadata = new Map<string, Uint8Array>();
  reply: (Omit<PluginReply, "body"> & { body: string }) | undefined;
  failure: PluginFailure | undefined;
  isReset = false;
  readonly #stream: PluginStream | undefined;

  constructor(plugin: Plugin, headers: Record<string, string> = {}, isEnd = true) {
    const opened = plugin.open(this);
    if (opened.is === "failure") this.failure = opened;
    else this.#stream = opened;
    this.sendHeaders("request", { ":method": "GET", ":path": "/", ...headers }, isEnd);
  }

  sendHeaders(direction: Direction, headers: Record<string, string>, isEnd = true): this {
    this[direction].headers = new Fields(headers);
    return this.resume(direction, this.#stream?.onHeaders(direction, isEnd));
  }
  sendBody(direction: Direction, text: string, isEnd = true): this {
    this.setBody(direction, concat([this.body(direction), bytesOf(text)]));
    return this.resume(
      direction,
      this.#stream?.onBody(direction, this.body(direction).length, isEnd),
    );
  }
  sendTrailers(direction: Direction, trailers: Record<string, string>): this {
    this[direction].trailers = new Fields(trailers);
    return this.resume(direction, this.#stream?.onTrailers(direction));
  }
  /** Closes the exchange once the request has continued or failed. Returns the failure. */
  async outcome(): Promise<PluginFailure | undefined> {
    await turnsUntil(() => this.failure !== undefined || this.request.action === "continue");
    return this.close().failure;
  }
  close(): this {
    this.#stream?.close();
    return this;
  }

  headers(direction: Direction): HeaderMap | undefined {
    return this[direction].headers;
  }
  trailers(direction: Direction): HeaderMap | undefined {
    return this[direction].trailers;
  }
  body(direction: Direction): Uint8Array {
    return this[direction].held;
  }
  setBody(direction: Direction, bytes: Uint8Array): void {
    this[direction].held = bytes;
  }
  resume(direction: Direction, action: StreamAction | undefined): this {
    const message = this[direction];
    message.action = action;
    if (action !== "continue") return this;
    message.passed += new TextDecoder().decode(message.held);
    message.held = new Uint8Array(0);
    return this;
  }
  respond(reply: PluginReply): void {
    this.reply = { ...reply, body: new TextDecoder().decode(reply.body) };
  }
  reset(): void {
    this.isReset = true;
  }
  fail(failure: PluginFailure): void {
    this.failure = failure;
  }
  property(name: string): PropertyValue | undefined {
    return PROPERTIES[name];
  }
}
