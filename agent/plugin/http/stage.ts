// One plug-in's part in one request. A stage delivers the head, the body and the trailers of each
// direction to the plug-in, and holds them until the plug-in continues.

import { NO_BYTES } from "#agent/base/bytes.ts";
import type {
  Direction,
  HeaderMap,
  Plugin,
  PluginFailure,
  PluginReply,
  PluginStream,
  PropertyValue,
  StreamAction,
  StreamHost,
} from "#agent/plugin/plugin.ts";
import { limitOf, type PluginConfig } from "#agent/policy/plugins.ts";
import { BodyBuffer, joinBodies } from "./body-buffer.ts";
import { type MessageHeaders, readOnly } from "./message-headers.ts";

/** A plug-in's own body may be this many times as large as one that it buffers. */
const REPLACED_FACTOR = 4;

export interface LoadedPlugin {
  readonly config: PluginConfig;
  readonly plugin: Plugin;
}

/** The reason why a plug-in has stopped a message. */
export type Interruption = { readonly by: PluginConfig } & (
  | { readonly is: "reply"; readonly reply: PluginReply }
  | { readonly is: "failure"; readonly failure: PluginFailure }
  | { readonly is: "too_large"; readonly direction: Direction }
  | { readonly is: "reset" | "invalid_header" }
);

/** The parts of a message that have arrived at a stage, or have left the last one. */
export interface Input {
  hasHead: boolean;
  body: BodyBuffer | undefined;
  /** True if no more body follows `body`. */
  isEnded: boolean;
}

/** One direction of the request. As an Input, it receives the output of the last stage. */
export interface Message extends Input {
  readonly direction: Direction;
  headers: MessageHeaders | undefined;
  trailers: MessageHeaders | undefined;
  /** The body bytes that have entered the pipeline. */
  receivedBytes: number;
  /** The last plug-in that has changed the body's length. */
  resizedBy: PluginConfig | undefined;
}

/** The pipeline that a stage belongs to. */
export interface StageOwner {
  readonly request: Message;
  readonly response: Message;
  readonly metadata: Map<string, Uint8Array>;
  readonly interruption: Interruption | undefined;
  interrupt(interruption: Interruption): void;
  wake(): void;
  onSkipped(plugin: PluginConfig, failure: PluginFailure): void;
  property(name: string): PropertyValue | undefined;
}

/** One direction at one stage. */
export class Flow implements Input {
  hasHead = false;
  body: BodyBuffer | undefined;
  isEnded = false;
  /** The last part that the plug-in has received. */
  delivered: "nothing" | "head" | "end" = "nothing";
  /** The last part that the plug-in has passed on. */
  passed: "nothing" | "head" | "end" = "nothing";
  action: StreamAction = "continue";
  /** The body that the plug-in has received and not passed on. */
  held: BodyBuffer | undefined;
  /** The plug-in's own bytes, which pass on with the head while the rest stays held. */
  injected: BodyBuffer | undefined;
  /** The bytes injected since the last input. Only input shows that the receiver has room. */
  injectedBytes = 0;
  /** True if the plug-in has taken over the body, so that the original can no longer pass on. */
  isConsumed = false;
  /** True once the plug-in needs no more of this direction. */
  isBypassed = false;
  /** When the proxy ends the current wait. Each callback clears it. */
  dueMs: number | undefined;

  /** True if only the plug-in itself can move the message on. */
  get isWaiting(): boolean {
    return this.action === "wait" || (this.action === "buffer" && this.delivered === "end");
  }
}

export class Stage implements StreamHost {
  readonly request = new Flow();
  readonly response = new Flow();
  readonly config: PluginConfig;
  readonly #plugin: Plugin;
  readonly #owner: StageOwner;
  #stream: PluginStream | undefined;
  #hasFailed = false;

  constructor({ config, plugin }: LoadedPlugin, owner: StageOwner) {
    this.config = config;
    this.#plugin = plugin;
    this.#owner = owner;
  }

  flowOf(direction: Direction): Flow {
    return direction === "request" ? this.request : this.response;
  }

  #messageOf(direction: Direction): Message {
    return direction === "request" ? this.#owner.request : this.#owner.response;
  }

  /** Delivers the input that has arrived, and moves the parts that the plug-in passes to `next`. */
  run(message: Message, next: Input): void {
    const flow = this.flowOf(message.direction);
    if (!flow.hasHead) return;
    this.#passInjected(flow, message, next);
    while (this.#owner.interruption === undefined && flow.action !== "wait") {
      if (flow.action === "continue" && !this.#pass(flow, message, next)) return;
      const action = this.#deliver(flow, message);
      if (action === undefined) return;
      flow.action = this.#hasFailed ? "continue" : action;
      flow.dueMs = undefined;
      if (flow.action === "continue" && !flow.isBypassed)
        flow.isBypassed = this.#stream?.wants(message.direction) !== true;
    }
  }

  #passInjected(flow: Flow, { headers }: Message, next: Input): void {
    if (flow.injected === undefined) return;
    if (headers?.isInvalid) this.#owner.interrupt({ is: "invalid_header", by: this.config });
    if (this.#owner.interruption !== undefined) return;
    flow.passed = "head";
    next.hasHead = true;
    if (flow.injected.length > 0) next.body = joinBodies(next.body, flow.injected);
    flow.injected = undefined;
  }

  /** Returns false if the plug-in has made the message invalid. */
  #pass(flow: Flow, { headers, trailers }: Message, next: Input): boolean {
    if (flow.delivered === "nothing") return true;
    const isInvalid = headers?.isInvalid === true || trailers?.isInvalid === true;
    if (isInvalid && flow.passed !== flow.delivered) {
      this.#owner.interrupt({ is: "invalid_header", by: this.config });
      return false;
    }
    flow.passed = flow.delivered;
    next.hasHead = true;
    next.body = joinBodies(next.body, flow.held);
    next.isEnded = flow.delivered === "end";
    flow.held = undefined;
    return true;
  }

  /** Delivers the next part. Returns undefined if there is none. */
  #deliver(flow: Flow, { direction, trailers }: Message): StreamAction | undefined {
    if (flow.delivered === "end") return undefined;
    const isEnd = flow.isEnded && trailers === undefined;
    if (flow.delivered === "nothing") {
      flow.delivered = isEnd && flow.body === undefined ? "end" : "head";
      return this.#open(direction)?.onHeaders(direction, flow.delivered === "end") ?? "continue";
    }
    if (flow.body !== undefined || isEnd) return this.#deliverBody(flow, direction, isEnd);
    if (!flow.isEnded) return undefined;
    flow.delivered = "end";
    return this.#receiverOf(flow)?.onTrailers(direction) ?? "continue";
  }

  #deliverBody(flow: Flow, direction: Direction, isEnd: boolean): StreamAction | undefined {
    flow.held = joinBodies(flow.held, flow.body);
    flow.body = undefined;
    flow.injectedBytes = 0;
    const length = flow.held?.length ?? 0;
    const isFull = flow.action === "buffer" && length > limitOf(this.config, "bufferedBodyBytes");
    if (isFull && !this.#stream?.limitsBody?.(direction)) {
      // FAIL_OPEN does not apply, because a client could then skip the plug-in with a large body.
      this.#owner.interrupt({ is: "too_large", direction, by: this.config });
      return undefined;
    }
    if (isEnd) flow.delivered = "end";
    return this.#receiverOf(flow)?.onBody(direction, length, isEnd) ?? "continue";
  }

  #receiverOf(flow: Flow): PluginStream | undefined {
    return flow.isBypassed || this.#hasFailed ? undefined : this.#stream;
  }

  #open(direction: Direction): PluginStream | undefined {
    if (this.#hasFailed) return undefined;
    // As in Envoy, only a script sees the reply to a request that has not reached it.
    if (this.#stream !== undefined || (direction === "response" && this.config.code.is !== "lua"))
      return this.#stream;
    const opened = this.#plugin.open(this);
    if (opened.is === "stream") this.#stream = opened;
    else if (direction === "request") this.fail(opened);
    return this.#stream;
  }

  /** See PluginStream.close(). */
  close(): "pending" | undefined {
    const stream = this.#stream;
    this.#stream = undefined;
    return stream?.close();
  }

  // ---- StreamHost, used by the plug-in

  get metadata(): Map<string, Uint8Array> {
    return this.#owner.metadata;
  }

  headers(direction: Direction): HeaderMap | undefined {
    const { delivered, passed } = this.flowOf(direction);
    const { headers } = this.#messageOf(direction);
    return delivered !== "nothing" && passed === "nothing" ? headers : headers && readOnly(headers);
  }

  trailers(direction: Direction): HeaderMap | undefined {
    const { delivered, passed } = this.flowOf(direction);
    const { trailers } = this.#messageOf(direction);
    if (trailers === undefined || delivered !== "end") return undefined;
    return passed === "end" ? readOnly(trailers) : trailers;
  }

  body(direction: Direction): Uint8Array {
    return this.flowOf(direction).held?.content ?? NO_BYTES;
  }

  setBody(direction: Direction, bytes: Uint8Array): void {
    const flow = this.flowOf(direction);
    if (flow.delivered === "nothing" || flow.passed === "end" || this.#hasFailed) return;
    if (bytes.length > REPLACED_FACTOR * limitOf(this.config, "bufferedBodyBytes")) {
      this.#owner.interrupt({ is: "too_large", direction, by: this.config });
      return;
    }
    const message = this.#messageOf(direction);
    if (bytes.length !== (flow.held?.length ?? 0)) message.resizedBy = this.config;
    flow.held = bytes.length === 0 ? undefined : new BodyBuffer(bytes);
    if (flow.passed === "nothing" && flow.delivered === "end" && message.trailers === undefined)
      message.headers?.set("content-length", `${bytes.length}`);
    this.#owner.wake();
  }

  /** Removes the held body bytes. They are valid until the current call of the plug-in returns. */
  consumeBody(direction: Direction): Uint8Array {
    const bytes = this.body(direction);
    const flow = this.flowOf(direction);
    flow.held = undefined;
    flow.isConsumed = true;
    return bytes;
  }

  /** Passes on the head and `bytes`, as Envoy's injectDataToFilterChain() does. Keeps `bytes`. */
  inject(direction: Direction, bytes: Uint8Array): void {
    if (this.#hasFailed) return;
    const flow = this.flowOf(direction);
    flow.injected = joinBodies(flow.injected, new BodyBuffer(bytes));
    flow.injectedBytes += bytes.length;
    flow.isConsumed ||= bytes.length > 0;
    flow.dueMs = undefined;
    this.#messageOf(direction).resizedBy = this.config;
    this.#owner.wake();
  }

  resume(direction: Direction, action: StreamAction): void {
    const flow = this.flowOf(direction);
    if (flow.action === "continue") return;
    flow.action = action;
    if (action === "continue") flow.isBypassed = this.#stream?.wants(direction) !== true;
    this.#owner.wake();
  }

  respond(reply: PluginReply): void {
    if (!this.#hasFailed) this.#owner.interrupt({ is: "reply", reply, by: this.config });
  }

  reset(): void {
    if (!this.#hasFailed) this.#owner.interrupt({ is: "reset", by: this.config });
  }

  fail(failure: PluginFailure): void {
    const flows = [this.request, this.response];
    if (this.#hasFailed) return;
    this.#hasFailed = true;
    // A long download survives the failure of a plug-in that has finished with it.
    if (flows.every((flow) => flow.isBypassed || flow.passed === "end")) return;
    // Without the plug-in, the receiver would take a part of the body for the whole.
    const isCut = flows.some(
      ({ isConsumed, delivered, action }) =>
        isConsumed && (delivered !== "end" || action !== "continue"),
    );
    const isSkipped = this.config.failStrategy === "open" && !isCut && !failure.failsClosed;
    if (isSkipped) this.#owner.onSkipped(this.config, failure);
    else this.#owner.interrupt({ is: "failure", failure, by: this.config });
    for (const flow of flows) flow.action = "continue";
    this.#owner.wake();
  }

  property(name: string): PropertyValue | undefined {
    return this.#owner.property(name);
  }
}
