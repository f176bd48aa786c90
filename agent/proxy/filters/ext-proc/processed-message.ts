// One direction of a request at an external processor. It decides which parts to send, and applies
// the responses. The stage holds each part meanwhile, so `failure_mode_allow` can still forward it.
//
//   headers -> body ... -> trailers -> done     each part waits for its response
//
// With FULL_DUPLEX_STREAMED no part waits. The processor consumes the body, and writes a new one.
import { NO_BYTES } from "#agent/base/bytes.ts";
import type { MessageMode } from "#agent/contracts/filters/ext-proc.ts";
import type { Stage } from "#agent/plugin/http/stage.ts";
import type { Direction, StreamAction } from "#agent/plugin/plugin.ts";
import { limitOf } from "#agent/policy/plugins.ts";
import type { PartResponse } from "#agent/protocol/ext-proc/processing-response.ts";
import type { HeaderRules } from "./header-rules.ts";

export type Part = PartResponse["is"];

interface MessageDeps {
  readonly stage: Stage;
  readonly rules: HeaderRules;
  send(direction: Direction, part: Part, isEnd: boolean, bytes?: Uint8Array): void;
  /** True while the processor reads more slowly than the body arrives. */
  isCongested(): boolean;
}

/** Far below the 4 MiB that gRPC servers accept by default. */
const DUPLEX_CHUNK_BYTES = 65_536;
/**
 * A streamed body is read this far while its headers wait. As in Envoy, the response to a short
 * body can then still change them.
 */
const READ_AHEAD_BYTES = 65_536;
const UNEXPECTED = "sent a response that does not match the request or the body mode";

export class ProcessedMessage {
  mode: MessageMode;
  /** The part whose response must arrive next. */
  #awaited: Part | undefined;
  /** `replaced`: done, and the rest of the original body is discarded. */
  #state: "new" | "open" | "done" | "replaced" = "new";
  /** The part with which the message has ended. */
  #lastPart: Part | undefined;
  readonly #direction: Direction;
  readonly #deps: MessageDeps;

  constructor(direction: Direction, mode: MessageMode, deps: MessageDeps) {
    this.#direction = direction;
    this.mode = mode;
    this.#deps = deps;
  }

  get isDuplex(): boolean {
    return this.mode.body === "FULL_DUPLEX_STREAMED";
  }

  get isReplaced(): boolean {
    return this.#state === "replaced";
  }

  get needsProcessor(): boolean {
    if (this.#state !== "new") return this.#state === "open";
    return this.mode.headers !== "SKIP" || this.#sendsMore;
  }

  get #sendsMore(): boolean {
    return (
      this.#lastPart === undefined && (this.mode.body !== "NONE" || this.mode.trailers === "SEND")
    );
  }

  /** True if only the processor can complete the body. */
  get isConsumed(): boolean {
    return this.#state === "open" && this.#deps.stage.flowOf(this.#direction).isConsumed;
  }

  /** Has no effect once the body has begun. */
  overrideMode({ headers, body, trailers }: MessageMode): void {
    if (this.isConsumed || (this.#state !== "new" && this.#awaited !== "headers")) return;
    this.mode = {
      headers: headers === "DEFAULT" ? this.mode.headers : headers,
      body,
      trailers: trailers === "DEFAULT" ? this.mode.trailers : trailers,
    };
  }

  /** Forwards the rest of the message unchanged. */
  skip(): void {
    if (!this.isReplaced) this.#state = "done";
    this.#awaited = undefined;
    this.#deps.stage.resume(this.#direction, "continue");
  }

  /** Receives the next part from the stage. `isLast` is always true for trailers. */
  onPart(part: Part, isLast: boolean): StreamAction {
    if (this.isReplaced) this.#deps.stage.consumeBody(this.#direction);
    if (this.#state === "new") this.#state = "open";
    if (this.#state !== "open") return "continue";
    if (isLast) this.#lastPart = part;
    if (part === "headers")
      return this.mode.headers === "SKIP" ? this.#afterHeaders() : this.#send(part);
    return this.isDuplex ? this.#sendDuplex(part, isLast) : this.#onContent(part, isLast);
  }

  #onContent(part: Part, isLast: boolean): StreamAction {
    const { stage } = this.#deps;
    const { body } = this.mode;
    const { length } = stage.body(this.#direction);
    if (this.#awaited === "headers") return length < READ_AHEAD_BYTES ? "buffer" : "wait";
    if (body === "NONE" || (part === "trailers" && length === 0)) return this.#afterBody();
    const isFull = length > limitOf(stage.config, "bufferedBodyBytes");
    return isLast || isFull || body === "STREAMED" ? this.#send("body") : "buffer";
  }

  #send(part: Part): StreamAction {
    this.#awaited = part;
    this.#deps.send(this.#direction, part, this.#lastPart === part);
    return this.isDuplex || (part === "headers" && this.mode.body === "STREAMED")
      ? "buffer"
      : "wait";
  }

  #sendDuplex(part: Part, isLast: boolean): StreamAction {
    let rest = this.#deps.stage.consumeBody(this.#direction);
    do {
      const chunk = rest.subarray(0, DUPLEX_CHUNK_BYTES);
      rest = rest.subarray(chunk.length);
      this.#deps.send(this.#direction, part, isLast && rest.length === 0, chunk);
    } while (rest.length > 0);
    return this.#deps.isCongested() ? "wait" : "buffer";
  }

  /** The processor has caught up with its input. */
  onWritable(): void {
    if (this.isConsumed) this.#deps.stage.resume(this.#direction, "buffer");
  }

  #afterHeaders(): StreamAction {
    const { stage } = this.#deps;
    const { body } = this.mode;
    const last = this.#lastPart;
    if (last === "headers" || body === "NONE") return this.#afterBody();
    if (body !== "BUFFERED") stage.headers(this.#direction)?.remove("content-length");
    const hasReadAhead =
      !this.isConsumed && (last !== undefined || stage.body(this.#direction).length > 0);
    if (this.isDuplex) this.#beginDuplex(hasReadAhead);
    else if (hasReadAhead) return this.#onContent(last ?? "body", last !== undefined);
    return body === "STREAMED" ? "continue" : "buffer";
  }

  #beginDuplex(hasReadAhead: boolean): void {
    this.#deps.stage.inject(this.#direction, NO_BYTES);
    if (!hasReadAhead) return;
    this.#sendDuplex("body", this.#lastPart === "body");
    if (this.#lastPart === "trailers") this.#sendDuplex("trailers", true);
  }

  #afterBody(): StreamAction {
    if (this.mode.body === "BUFFERED_PARTIAL") this.mode = { ...this.mode, body: "NONE" };
    return this.#lastPart === "trailers" && this.mode.trailers === "SEND"
      ? this.#send("trailers")
      : this.#pass();
  }

  #pass(): StreamAction {
    if (!this.#sendsMore) this.#state = "done";
    return "continue";
  }

  /** Applies the processor's response. Returns its fault, if it has one. */
  onResponse(response: PartResponse): string | undefined {
    const { stage, rules } = this.#deps;
    const direction = this.#direction;
    if (!this.#expects(response)) return UNEXPECTED;
    const fields =
      response.is === "trailers" ? stage.trailers(direction) : stage.headers(direction);
    // In full duplex mode the head leaves after its own response, though perhaps not in the same event.
    if (!response.streamed && !rules.apply(response.changes, fields, response.isReplacement))
      return "sent a header mutation that is invalid or not allowed";
    this.#awaited = undefined;
    const action = this.#actionAfter(response);
    if (action !== undefined) stage.resume(direction, action);
    return undefined;
  }

  #expects({ is, streamed, isReplacement }: PartResponse): boolean {
    if (is === "headers" && isReplacement && this.isConsumed) return false;
    if (this.#awaited !== undefined) return is === this.#awaited && streamed === undefined;
    if (!this.isDuplex || this.#state !== "open") return false;
    return is === "body" ? streamed !== undefined : is === "trailers" && this.#lastPart === is;
  }

  /** Undefined: the current action stays. */
  #actionAfter({ is, body, streamed, isReplacement }: PartResponse): StreamAction | undefined {
    const { stage } = this.#deps;
    if (is === "trailers") return this.#pass();
    if (is === "headers") return isReplacement ? this.#replace(body) : this.#afterHeaders();
    if (streamed !== undefined) {
      stage.inject(this.#direction, streamed.bytes);
      return streamed.isEnd ? this.#discardRest() : undefined;
    }
    if (body !== undefined) stage.setBody(this.#direction, body);
    return this.#afterBody();
  }

  #replace(body: Uint8Array | undefined): StreamAction {
    const { stage } = this.#deps;
    if (body === undefined) {
      this.#state = "done";
      return "continue";
    }
    stage.headers(this.#direction)?.remove("content-length");
    stage.inject(this.#direction, body);
    return this.#discardRest();
  }

  #discardRest(): StreamAction {
    this.#deps.stage.consumeBody(this.#direction);
    this.#state = "replaced";
    return "continue";
  }
}
