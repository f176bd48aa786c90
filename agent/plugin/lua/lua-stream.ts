// Runs a script's handlers for one request, as Envoy's Lua filter does. Each is a coroutine:
//
//   new --headers--> running --return, error--> done
//                    running --respond()--> responded
//                    running <--> body | chunk | trailers | call   (suspended until that arrives)
//
// The headers stay held while a handler awaits `body` or `call`, and pass on in the other states.
import type { Direction, HttpMessage, StreamAction, StreamHost } from "../plugin.ts";
import { type Vm, VmStream } from "../vm.ts";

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

  constructor(id: number, host: StreamHost, vm: Interpreter) {
    super(id, host, vm);
    this.#vm = vm;
    this.#request = new Handler(this, "request", vm.hasRequestHandler);
    this.#response = new Handler(this, "response", vm.hasResponseHandler);
  }

  onHeaders(direction: Direction, isEnd: boolean): StreamAction {
    const handler = this.#handler(direction);
    handler.isEnd = isEnd;
    if (handler.state === "new") this.#vm.run(handler);
    return nextAction(handler);
  }

  protected deliverBody(direction: Direction, _length: number, isEnd: boolean): StreamAction {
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

  protected finish(): void {
    this.#request.state = "done";
    this.#response.state = "done";
    this.#vm.abort(this.#request);
    this.#vm.abort(this.#response);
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
