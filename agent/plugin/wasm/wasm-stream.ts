// The HTTP context of one request in a proxy-wasm module. Each direction has a state:
//
//   open --event--> running --Continue--> open, or done after the last event
//                           --Pause--> paused --proxy_continue_stream--> open or done
//                           --proxy_continue_stream--> continuing, which overrides Pause
import { NO_BYTES } from "#agent/base/bytes.ts";
import type { Direction, StreamAction, StreamHost } from "#agent/plugin/plugin.ts";
import type { GuestFunction } from "#agent/plugin/sandbox/sandbox.ts";
import { ROOT_ID, VmStream } from "#agent/plugin/vm.ts";
import type { AbiState, HttpContext } from "./abi.ts";

const CONTINUE = 0;
/** Envoy's FilterDataStatus, which the C++ SDK exposes. */
const STOP_WITHOUT_BUFFER = 3;

interface Flow {
  state: "open" | "running" | "continuing" | "paused" | "done";
  isEnd: boolean;
  hasBody: boolean;
}

export class WasmStream extends VmStream implements HttpContext {
  readonly #vm: AbiState;
  readonly #request: Flow = { state: "open", isEnd: false, hasBody: false };
  readonly #response: Flow = { state: "open", isEnd: false, hasBody: false };
  #isCreated = false;

  constructor(id: number, host: StreamHost, vm: AbiState) {
    super(id, host, vm);
    this.#vm = vm;
  }

  /** As in Envoy, a pause at the headers also stops the delivery of the body. */
  onHeaders(direction: Direction, isEnd: boolean): StreamAction {
    const count = this.host.headers(direction)?.size ?? 0;
    const result = this.#call(direction, this.#callbacks(direction).headers, count, isEnd);
    return result === CONTINUE ? "continue" : "wait";
  }

  protected deliverBody(direction: Direction, length: number, isEnd: boolean): StreamAction {
    this.#flow(direction).hasBody = true;
    const result = this.#call(direction, this.#callbacks(direction).body, length, isEnd);
    if (result === CONTINUE) return "continue";
    if (result === STOP_WITHOUT_BUFFER) this.setBody(direction, NO_BYTES);
    return isEnd ? "wait" : "buffer";
  }

  onTrailers(direction: Direction): StreamAction {
    const count = this.host.trailers(direction)?.size ?? 0;
    const result = this.#call(direction, this.#callbacks(direction).trailers, count, true);
    return result === CONTINUE ? "continue" : "wait";
  }

  wants(direction: Direction): boolean {
    return this.#flow(direction).state !== "done";
  }

  needsVm(): boolean {
    return this.wants("request") || this.wants("response");
  }

  hasBody(direction: Direction): boolean {
    return this.#flow(direction).hasBody;
  }

  continue(direction: Direction): void {
    const flow = this.#flow(direction);
    if (flow.state === "running") flow.state = "continuing";
    if (flow.state !== "paused") return;
    this.resume(direction, "continue");
    passOn(flow);
  }

  protected finish(): void {
    this.#request.state = "done";
    this.#response.state = "done";
    if (!this.#isCreated) return;
    const vm = this.#vm;
    vm.sandbox.run(() => {
      vm.context = this;
      vm.callbacks.done?.(this.id);
      vm.context = this;
      vm.callbacks.log?.(this.id);
      vm.callbacks.delete?.(this.id);
    });
    vm.context = undefined;
  }

  #flow(direction: Direction): Flow {
    return direction === "request" ? this.#request : this.#response;
  }

  #callbacks(direction: Direction): AbiState["callbacks"]["request"] {
    return direction === "request" ? this.#vm.callbacks.request : this.#vm.callbacks.response;
  }

  #call(
    direction: Direction,
    callback: GuestFunction | undefined,
    size: number,
    isEnd: boolean,
  ): number {
    const vm = this.#vm;
    const flow = this.#flow(direction);
    let result = CONTINUE;
    flow.isEnd = isEnd;
    vm.sandbox.run(() => {
      flow.state = "running";
      vm.context = this;
      if (!this.#isCreated) vm.callbacks.create?.(this.id, ROOT_ID);
      this.#isCreated = true;
      if (callback !== undefined) result = callback(this.id, size, isEnd ? 1 : 0);
    });
    if (flow.state === "continuing") result = CONTINUE;
    if (result === CONTINUE) passOn(flow);
    else flow.state = "paused";
    return result;
  }
}

function passOn(flow: Flow): void {
  flow.state = flow.isEnd ? "done" : "open";
  flow.hasBody = false;
}
