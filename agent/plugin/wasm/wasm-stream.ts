// The HTTP context of one request in a proxy-wasm module. Each direction has a state:
//
//   open --event--> running --Continue--> open, or done after the last event
//                           --Pause--> paused --proxy_continue_stream--> continuing
//                           --proxy_continue_stream--> continuing, which overrides Pause
//   continuing --the calling callback ends--> open or done
//
// An event may be queued before it runs. Only its own callback can pass its data on.

import { concat } from "#agent/base/bytes.ts";
import type { Direction, StreamAction, StreamHost } from "#agent/plugin/plugin.ts";
import type { Steps } from "#agent/plugin/sandbox/executor.ts";
import { ROOT_ID, VmStream } from "#agent/plugin/vm.ts";
import type { AbiState, HttpContext } from "./abi.ts";

const CONTINUE = 0;
/** Envoy's FilterDataStatus, which the C++ SDK exposes. */
const STOP_WITHOUT_BUFFER = 3;

type Part = "headers" | "body" | "trailers";

interface Flow {
  state: "open" | "queued" | "running" | "continuing" | "paused" | "done";
  isEnd: boolean;
  hasBody: boolean;
  /** The held bytes that the module knows of. More can arrive while another callback is preempted. */
  visibleBytes: number;
}

export class WasmStream extends VmStream implements HttpContext {
  readonly #vm: AbiState;
  readonly #request: Flow = { state: "open", isEnd: false, hasBody: false, visibleBytes: 0 };
  readonly #response: Flow = { state: "open", isEnd: false, hasBody: false, visibleBytes: 0 };
  #isCreated = false;

  constructor(id: number, host: StreamHost, vm: AbiState) {
    super(id, host, vm);
    this.#vm = vm;
  }

  protected headerSteps(direction: Direction, isEnd: boolean): Steps {
    return this.#enqueue(direction, "headers", isEnd);
  }

  protected bodySteps(direction: Direction, isEnd: boolean): Steps {
    this.#flow(direction).hasBody = true;
    return this.#enqueue(direction, "body", isEnd);
  }

  protected trailerSteps(direction: Direction): Steps {
    return this.#enqueue(direction, "trailers", true);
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

  body(direction: Direction): Uint8Array | undefined {
    const { hasBody, visibleBytes } = this.#flow(direction);
    return hasBody ? this.host.body(direction).subarray(0, visibleBytes) : undefined;
  }

  replaceBody(direction: Direction, parts: readonly Uint8Array[]): void {
    const flow = this.#flow(direction);
    const queued = this.host.body(direction).subarray(flow.visibleBytes);
    this.#vm.sandbox.meter.spend(queued.length);
    const bytes = concat([...parts, queued]);
    this.setBody(direction, bytes);
    flow.visibleBytes = bytes.length - queued.length;
  }

  continue(direction: Direction): void {
    const flow = this.#flow(direction);
    if (flow.state === "running") flow.state = "continuing";
    if (flow.state !== "paused") return;
    // The callback may be preempted now, and still change or deny the message afterwards.
    this.#vm.executor.afterTask(() => {
      if (flow.state !== "continuing") return; // more of the body has arrived
      this.resume(direction, "continue");
      passOn(flow);
    });
    flow.state = "continuing";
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

  #enqueue(direction: Direction, part: Part, isEnd: boolean): Steps {
    const flow = this.#flow(direction);
    flow.state = "queued";
    flow.isEnd = isEnd;
    return this.#call(direction, part);
  }

  *#call(direction: Direction, part: Part): Steps {
    const vm = this.#vm;
    const flow = this.#flow(direction);
    // The module may have had no instance, and so no callbacks, when this task was queued.
    const callback = vm.callbacks[direction][part];
    flow.state = "running" as Flow["state"]; // a host call can change it
    vm.context = this;
    if (!this.#isCreated) {
      this.#isCreated = true;
      yield vm.executor.call(vm.callbacks.create, this.id, ROOT_ID);
    }
    if (part === "body") flow.visibleBytes = this.host.body(direction).length;
    const size = part === "body" ? flow.visibleBytes : (this.host[part](direction)?.size ?? 0);
    const result = callback
      ? yield vm.executor.call(callback, this.id, size, flow.isEnd ? 1 : 0)
      : CONTINUE;
    if (result === CONTINUE || flow.state === "continuing") passOn(flow);
    else {
      flow.state = "paused";
      if (part === "body" && result === STOP_WITHOUT_BUFFER) this.replaceBody(direction, []);
    }
  }
}

function passOn(flow: Flow): void {
  flow.state = flow.isEnd ? "done" : "open";
  flow.hasBody = false;
  flow.visibleBytes = 0;
}
