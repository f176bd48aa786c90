// Runs a script's handlers for one request, as Envoy's Lua filter does. Each is a coroutine:
//
//   new --headers--> running --return, error--> done
//                    running --respond()--> responded
//                    running <--> body | chunk | trailers | call   (suspended until that arrives)
//
// The headers stay held while a handler awaits `body` or `call`, and pass on in the other states.

import type { Direction, HttpMessage, StreamAction, StreamHost } from "#agent/plugin/plugin.ts";
import type { Steps } from "#agent/plugin/sandbox/executor.ts";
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
  resume(handler: Handler): Steps;
  /** Ends a handler, and frees its coroutine. */
  abort(handler: Handler): Steps;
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

  protected headerSteps(direction: Direction, isEnd: boolean): Steps | undefined {
    const handler = this.#handler(direction);
    handler.isEnd = isEnd;
    return handler.state === "new" ? this.#vm.resume(handler) : undefined;
  }

  protected bodySteps(direction: Direction, isEnd: boolean): Steps | undefined {
    const handler = this.#handler(direction);
    const { state } = handler;
    handler.isEnd = isEnd;
    handler.hasSeenBody = true;
    handler.hasBody = true;
    const isAwaited = state === "chunk" || (isEnd && (state === "body" || state === "trailers"));
    return isAwaited ? this.#vm.resume(handler) : undefined;
  }

  protected trailerSteps(direction: Direction): Steps | undefined {
    const handler = this.#handler(direction);
    const { state } = handler;
    handler.isEnd = true;
    const isAwaited = state === "chunk" || state === "body" || state === "trailers";
    return isAwaited ? this.#vm.resume(handler) : undefined;
  }

  onCallResponse(handler: Handler, response: HttpMessage | undefined): void {
    handler.cancelCall = undefined;
    this.#vm.runWithResponse(
      response,
      (kept) => this.#returnFromCall(handler, kept),
      () => this.resumeAfterCallback(handler.direction),
    );
  }

  protected nextAction(direction: Direction): StreamAction {
    const handler = this.#handler(direction);
    if (handler.state === "body") return "buffer";
    if (handler.state === "call" || handler.state === "responded") return "wait";
    handler.haveHeadersPassed = true;
    handler.hasBody = false;
    return "continue";
  }

  protected isDone(direction: Direction): boolean {
    return this.#handler(direction).state === "done";
  }

  protected needsVm(): boolean {
    return isActive(this.#request) || isActive(this.#response);
  }

  protected closeSteps(): Steps | undefined {
    return this.needsVm() ? this.#abort() : undefined;
  }

  *#returnFromCall(handler: Handler, response: HttpMessage | undefined): Steps {
    if (handler.state !== "call") return; // it has ended while the response was queued
    handler.callResponse = response;
    yield* this.#vm.resume(handler);
    handler.callResponse = undefined;
  }

  *#abort(): Steps {
    for (const handler of [this.#request, this.#response]) {
      handler.state = "done";
      yield* this.#vm.abort(handler);
    }
  }

  #handler(direction: Direction): Handler {
    return direction === "request" ? this.#request : this.#response;
  }
}

const isActive = ({ state }: Handler): boolean => state !== "new" && state !== "done";
