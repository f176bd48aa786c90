// Runs a script's handlers for one request, as Envoy's Lua filter does. Each is a coroutine:
//
//   new --headers--> running --return, error--> done
//                    running --respond()--> responded
//                    running <--> body | chunk | trailers | call   (suspended until that arrives)
//
// The headers stay held while a handler awaits `body` or `call`, and pass on in the other states.
import type {
  Direction,
  HttpMessage,
  PluginStream,
  StreamAction,
  StreamHost,
} from "#agent/plugin/plugin.ts";
import { type Vm, VmStream } from "#agent/plugin/vm.ts";

export type Awaited = "body" | "chunk" | "trailers" | "call" | "responded";

export class Handler {
  readonly stream: LuaStream;
  readonly direction: Direction;
  state: "new" | "running" | "done" | Awaited;
  /** The interpreter's reference to the suspended coroutine, or 0. */
  thread = 0;
  isEnd = false;
  haveHeadersPassed = false;
  hasSeenBody = false;
  /** The body's bytes, or a chunk of them, are held. */
  hasBody = false;
  isBuffered = false;
  cancelCall: (() => void) | undefined;
  /** Defined until the handler is suspended again. Undefined after a failed call. */
  callResponse: HttpMessage | undefined;

  constructor(stream: LuaStream, direction: Direction, isDefined: boolean) {
    this.stream = stream;
    this.direction = direction;
    this.state = isDefined ? "new" : "done";
  }
}

export interface Interpreter extends Vm {
  readonly hasRequestHandler: boolean;
  readonly hasResponseHandler: boolean;
  /** Starts or resumes a handler, and updates its state. */
  run(handler: Handler): void;
  /** Ends a handler, and frees its coroutine. */
  abort(handler: Handler): void;
}

export class LuaStream extends VmStream {
  readonly #vm: Interpreter;
  readonly #request: Handler;
  readonly #response: Handler;
  /** Runs the response's handler, if the VM failed while the request was at its server. */
  #successor: PluginStream | undefined;

  constructor(id: number, host: StreamHost, vm: Interpreter) {
    super(id, host, vm);
    this.#vm = vm;
    this.#request = new Handler(this, "request", vm.hasRequestHandler);
    this.#response = new Handler(this, "response", vm.hasResponseHandler);
  }

  onHeaders(direction: Direction, isEnd: boolean): StreamAction {
    const handler = this.#handler(direction);
    if (handler.state === "new" && this.#vm.sandbox.isDisposed) return this.#reopen(isEnd);
    handler.isEnd = isEnd;
    if (handler.state === "new") this.#vm.run(handler);
    return nextAction(handler);
  }

  protected deliverBody(direction: Direction, length: number, isEnd: boolean): StreamAction {
    if (this.#successor && direction === "response")
      return this.#successor.onBody(direction, length, isEnd);
    const handler = this.#handler(direction);
    const { state } = handler;
    handler.isEnd = isEnd;
    handler.hasSeenBody = true;
    handler.hasBody = true;
    if (state === "chunk" || (isEnd && (state === "body" || state === "trailers")))
      this.#vm.run(handler);
    return nextAction(handler);
  }

  onTrailers(direction: Direction): StreamAction {
    if (this.#successor && direction === "response") return this.#successor.onTrailers(direction);
    const handler = this.#handler(direction);
    const { state } = handler;
    handler.isEnd = true;
    if (state === "chunk" || state === "body" || state === "trailers") this.#vm.run(handler);
    return nextAction(handler);
  }

  onCallResponse(handler: Handler, response: HttpMessage | undefined): void {
    handler.cancelCall = undefined;
    handler.callResponse = response;
    this.#vm.run(handler);
    handler.callResponse = undefined;
    const action = nextAction(handler);
    if (action !== "wait" && !this.#vm.sandbox.isDisposed) this.resume(handler.direction, action);
  }

  wants(direction: Direction): boolean {
    return this.#handler(direction).state !== "done";
  }

  needsVm(): boolean {
    const { state } = this.#response;
    return this.#request.state !== "done" || (state !== "new" && state !== "done");
  }

  protected finish(): void {
    this.#successor?.close();
    this.#request.state = "done";
    this.#response.state = "done";
    this.#vm.abort(this.#request);
    this.#vm.abort(this.#response);
  }

  #reopen(isEnd: boolean): StreamAction {
    if (this.needsVm()) return "continue"; // the host has already received the failure
    const opened = this.#vm.deps.reopen(this.host);
    if (opened.is === "failure") {
      this.host.fail(opened);
      return "wait";
    }
    if (opened instanceof LuaStream) opened.#request.state = "done";
    this.#successor = opened;
    return opened.onHeaders("response", isEnd);
  }

  #handler(direction: Direction): Handler {
    return direction === "request" ? this.#request : this.#response;
  }
}

function nextAction(handler: Handler): StreamAction {
  if (handler.state === "body") return "buffer";
  if (handler.state === "call" || handler.state === "responded") return "wait";
  handler.haveHeadersPassed = true;
  handler.hasBody = false;
  return "continue";
}
