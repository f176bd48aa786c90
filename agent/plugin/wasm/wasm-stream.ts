// The HTTP context of one request in a proxy-wasm module. Each direction has a state:
//
//   open --event--> running --Continue--> open, or done after the last event
//                           --Pause--> paused --proxy_continue_stream--> open or done
//                           --proxy_continue_stream--> continuing, which overrides Pause
//
// An event may be queued before it runs. Only its own callback can pass its data on.

import { NO_BYTES } from "#agent/base/bytes.ts";
import type { Direction, StreamAction, StreamHost } from "#agent/plugin/plugin.ts";
import type { GuestFunction } from "#agent/plugin/sandbox/adapters.ts";
import type { Steps } from "#agent/plugin/sandbox/executor.ts";
import { ROOT_ID, VmStream } from "#agent/plugin/vm.ts";
import type { AbiState, HttpContext } from "./abi.ts";

const CONTINUE = 0;
/** Envoy's FilterDataStatus, which the C++ SDK exposes. */
const STOP_WITHOUT_BUFFER = 3;

interface Flow {
  state: "open" | "queued" | "running" | "continuing" | "paused" | "done";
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

  protected headerSteps(direction: Direction, isEnd: boolean): Steps {
    const count = this.host.headers(direction)?.size ?? 0;
    return this.#call(this.#enqueue(direction, isEnd), this.#callbacks(direction).headers, count);
  }

  protected bodySteps(direction: Direction, length: number, isEnd: boolean): Steps {
    const flow = this.#enqueue(direction, isEnd);
    flow.hasBody = true;
    return this.#call(flow, this.#callbacks(direction).body, length, direction);
  }

  protected trailerSteps(direction: Direction): Steps {
    const count = this.host.trailers(direction)?.size ?? 0;
    return this.#call(this.#enqueue(direction, true), this.#callbacks(direction).trailers, count);
  }

  /** As in Envoy, a pause at the headers also stops the delivery of the body. */
  protected nextAction(direction: Direction): StreamAction {
    const { state, hasBody, isEnd } = this.#flow(direction);
    if (state !== "paused") return "continue";
    return hasBody && !isEnd ? "buffer" : "wait";
  }

  protected isDone(direction: Direction): boolean {
    return this.#flow(direction).state === "done";
  }

  protected needsVm(): boolean {
    return this.#isCreated && !(this.isDone("request") && this.isDone("response"));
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

  protected closeSteps(): Steps | undefined {
    return this.#isCreated ? this.#delete() : undefined;
  }

  *#delete(): Steps {
    const vm = this.#vm;
    this.#request.state = "done";
    this.#response.state = "done";
    vm.context = this;
    yield vm.executor.call(vm.callbacks.done, this.id);
    vm.context = this;
    yield vm.executor.call(vm.callbacks.log, this.id);
    yield vm.executor.call(vm.callbacks.delete, this.id);
    vm.context = undefined;
  }

  #flow(direction: Direction): Flow {
    return direction === "request" ? this.#request : this.#response;
  }

  #callbacks(direction: Direction): AbiState["callbacks"]["request"] {
    return direction === "request" ? this.#vm.callbacks.request : this.#vm.callbacks.response;
  }

  #enqueue(direction: Direction, isEnd: boolean): Flow {
    const flow = this.#flow(direction);
    flow.state = "queued";
    flow.isEnd = isEnd;
    return flow;
  }

  /** `body` is the direction of a callback for body data. */
  *#call(flow: Flow, callback: GuestFunction | undefined, size: number, body?: Direction): Steps {
    const vm = this.#vm;
    flow.state = "running" as Flow["state"]; // a host call can change it
    vm.context = this;
    if (!this.#isCreated) {
      this.#isCreated = true;
      yield vm.executor.call(vm.callbacks.create, this.id, ROOT_ID);
    }
    const result = callback
      ? yield vm.executor.call(callback, this.id, size, flow.isEnd ? 1 : 0)
      : CONTINUE;
    if (result === CONTINUE || flow.state === "continuing") passOn(flow);
    else {
      flow.state = "paused";
      if (body !== undefined && result === STOP_WITHOUT_BUFFER) this.setBody(body, NO_BYTES);
    }
  }
}

function passOn(flow: Flow): void {
  flow.state = flow.isEnd ? "done" : "open";
  flow.hasBody = false;
}
