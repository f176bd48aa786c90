// The gRPC stream of one request to its external processor. It opens with the first part to send,
// and closes as soon as no further part needs the processor.
import type { Timer, Timers } from "#agent/base/clock.ts";
import type { ExtProcSettings, ProcessingMode } from "#agent/contracts/filters/ext-proc.ts";
import { MessageHeaders } from "#agent/plugin/http/message-headers.ts";
import type { Stage } from "#agent/plugin/http/stage.ts";
import type {
  Direction,
  GrpcStatus,
  GrpcStream,
  PluginFailure,
  PluginHost,
  PluginStream,
  StreamAction,
} from "#agent/plugin/plugin.ts";
import {
  type MessagePart,
  PROCESS_PATH,
  writeProcessingRequest,
} from "#agent/protocol/ext-proc/processing-request.ts";
import {
  type ImmediateResponse,
  type ProcessingResponse,
  parseProcessingResponse,
} from "#agent/protocol/ext-proc/processing-response.ts";
import type { HeaderRules } from "./header-rules.ts";
import { forwardedMetadata, readAttributes, storeMetadata } from "./metadata.ts";
import { type Part, ProcessedMessage } from "./processed-message.ts";

export interface StreamDeps {
  readonly host: PluginHost;
  readonly timers: Timers;
  readonly rules: HeaderRules;
  report(failure: PluginFailure): void;
}

const DIRECTIONS = ["request", "response"] as const;
const UNSENT_BYTES_MAX = 262_144;
/** The time in which a processor must end a stream that the agent has half-closed. */
const CLOSE_TIMEOUT_MS = 5_000;

export class ProcessorStream implements PluginStream {
  readonly is = "stream";
  readonly stage: Stage;
  readonly rules: HeaderRules;
  readonly #settings: ExtProcSettings;
  readonly #deps: StreamDeps;
  readonly #messages: Record<Direction, ProcessedMessage>;
  readonly #hasSent = { request: false, response: false };
  readonly #timeouts = new Map<
    Direction,
    { readonly timer: Timer; readonly isExtended: boolean }
  >();
  #call: GrpcStream | undefined;
  #closeTimer: Timer | undefined;
  #isOver = false;

  constructor(settings: ExtProcSettings, stage: Stage, deps: StreamDeps) {
    this.stage = stage;
    this.rules = deps.rules;
    this.#settings = settings;
    this.#deps = deps;
    this.#messages = {
      request: new ProcessedMessage("request", settings.mode.request, this),
      response: new ProcessedMessage("response", settings.mode.response, this),
    };
    this.#isOver = settings.isDisabled;
  }

  // ---- PluginStream

  onHeaders(direction: Direction, isEnd: boolean): StreamAction {
    return this.#onPart(direction, "headers", isEnd);
  }

  onBody(direction: Direction, _length: number, isEnd: boolean): StreamAction {
    return this.#onPart(direction, "body", isEnd);
  }

  onTrailers(direction: Direction): StreamAction {
    return this.#onPart(direction, "trailers", true);
  }

  wants(direction: Direction): boolean {
    const message = this.#messages[direction];
    return message.isReplaced || (!this.#isOver && message.needsProcessor);
  }

  limitsBody(direction: Direction): boolean {
    return this.#messages[direction].mode.body !== "BUFFERED";
  }

  close(): undefined {
    if (this.#isOver) return;
    this.#isOver = true;
    for (const { timer } of this.#timeouts.values()) timer.cancel();
    const call = this.#call;
    call?.end();
    this.#closeTimer = call && this.#deps.timers.after(CLOSE_TIMEOUT_MS, () => call.cancel());
  }

  #onPart(direction: Direction, part: Part, isLast: boolean): StreamAction {
    if (!this.wants(direction)) return "continue";
    if (this.#settings.isObserver) return this.#observe(direction, part, isLast);
    const action = this.#messages[direction].onPart(part, isLast);
    this.#closeIfDone();
    return action;
  }

  #observe(direction: Direction, part: Part, isLast: boolean): StreamAction {
    const { headers, body, trailers } = this.#settings.mode[direction];
    const isSent = {
      headers: headers !== "SKIP",
      body: body === "STREAMED",
      trailers: trailers === "SEND",
    };
    if (isSent[part]) this.send(direction, part, isLast);
    return this.isCongested() ? "wait" : "continue";
  }

  #closeIfDone(): void {
    if (!DIRECTIONS.some((direction) => this.#messages[direction].needsProcessor)) this.close();
  }

  #fail(reason: PluginFailure["reason"], fault: string): void {
    if (this.#isOver) return;
    this.#call?.cancel();
    this.#call = undefined;
    this.close();
    const status = reason === "timeout" ? 504 : this.#settings.statusOnError;
    const failure = {
      is: "failure",
      reason,
      status,
      message: `the external processor ${fault}`,
    } as const;
    this.#deps.report(failure);
    this.stage.fail(failure);
  }

  // ---- to the processor

  isCongested(): boolean {
    return (this.#call?.unsentBytes ?? 0) > UNSENT_BYTES_MAX;
  }

  send(direction: Direction, is: Part, isEnd: boolean, bytes = this.stage.body(direction)): void {
    const { stage } = this;
    if (is === "body") {
      this.#write(direction, { is, isEnd, bytes });
      return;
    }
    const fields = this.rules.forwarded(stage[is](direction));
    // The client chooses the names, so `failure_mode_allow` must not apply.
    if (fields === undefined) stage.reset();
    else this.#write(direction, { is, isEnd: isEnd && is === "headers", fields });
  }

  #write(direction: Direction, part: MessagePart): void {
    if (this.#isOver) return;
    const { attributes, metadata, isObserver, mode, messageTimeoutMs } = this.#settings;
    const request = writeProcessingRequest({
      direction,
      part,
      isObserver,
      mode: this.#call === undefined ? mode : undefined,
      attributes: this.#hasSent[direction]
        ? undefined
        : readAttributes(attributes[direction], this.stage),
      metadata: forwardedMetadata(metadata.forwarded, this.stage),
    });
    this.#hasSent[direction] = true;
    if (!isObserver && !this.#messages[direction].isDuplex)
      this.#startTimeout(direction, messageTimeoutMs, false);
    this.#call ??= this.#open();
    this.#call?.send(request);
  }

  #open(): GrpcStream | undefined {
    const { service } = this.#settings;
    const call = this.#deps.host.grpcCall?.(
      { ...service, path: PROCESS_PATH },
      {
        onMessage: (bytes) => this.#onMessage(bytes),
        onSent: () => this.#onSent(),
        onClose: (status) => this.#onClose(status),
      },
    );
    if (typeof call === "object") return call;
    if (call === "too_many_calls")
      this.#fail("overloaded", "has too many open streams: raise its pluginLimits");
    else
      this.#fail(
        "unavailable",
        `has the unknown cluster ${service.cluster}: add it in a CLUSTER patch`,
      );
    return undefined;
  }

  #startTimeout(direction: Direction, ms: number, isExtended: boolean): void {
    this.#stopTimeout(direction);
    const expire = () =>
      this.#fail("timeout", `did not respond within ${ms} ms: check it, or raise message_timeout`);
    this.#timeouts.set(direction, { timer: this.#deps.timers.after(ms, expire), isExtended });
  }

  #stopTimeout(direction: Direction): void {
    this.#timeouts.get(direction)?.timer.cancel();
    this.#timeouts.delete(direction);
  }

  // ---- from the processor

  #onSent(): void {
    if (this.#isOver || this.isCongested()) return;
    for (const direction of DIRECTIONS)
      if (this.#settings.isObserver) this.stage.resume(direction, "continue");
      else this.#messages[direction].onWritable();
  }

  #onClose({ code }: GrpcStatus): void {
    this.#call = undefined;
    this.#closeTimer?.cancel();
    if (code === 0) this.#skipRest();
    else
      this.#fail("unavailable", `failed with gRPC status ${code}: check its service and its log`);
  }

  #skipRest(): void {
    const messages = Object.values(this.#messages);
    if (messages.some(({ isConsumed }) => isConsumed))
      this.#fail("invalid_response", "ended its stream within a full duplex body");
    if (this.#isOver) return;
    this.close();
    for (const message of messages) message.skip();
  }

  #onMessage(bytes: Uint8Array): void {
    if (this.#isOver || this.#settings.isObserver) return;
    const response = parseProcessingResponse(bytes);
    const fault = response.ok ? this.#apply(response.value) : response.error;
    if (fault === undefined) this.#closeIfDone();
    else this.#fail("invalid_response", fault);
  }

  /** Returns the response's fault, if it has one. */
  #apply({ action, mode, metadata }: ProcessingResponse): string | undefined {
    if (action.is === "timeout") return void this.#extendTimeouts(action.ms);
    if (!storeMetadata(metadata, this.#settings.metadata.received, this.stage))
      return "sent too much metadata: raise pluginLimits.requestMetadata";
    if (action.is === "immediate") return this.#respond(action);
    this.#stopTimeout(action.direction);
    if (mode !== undefined && action.is === "headers") this.#overrideMode(mode);
    return this.#messages[action.direction].onResponse(action);
  }

  #extendTimeouts(ms: number): void {
    if (ms < 1 || ms > this.#settings.messageTimeoutMsMax) return;
    for (const [direction, { isExtended }] of [...this.#timeouts])
      if (!isExtended) this.#startTimeout(direction, ms, true);
  }

  #overrideMode(wanted: ProcessingMode): void {
    const { allowedModes, mode } = this.#settings;
    if (
      allowedModes === undefined ||
      DIRECTIONS.some((direction) => mode[direction].body === "FULL_DUPLEX_STREAMED")
    )
      return;
    if (allowedModes.length > 0 && !allowedModes.map(modeKey).includes(modeKey(wanted))) return;
    for (const direction of DIRECTIONS) this.#messages[direction].overrideMode(wanted[direction]);
  }

  #respond({ status, changes, body, grpcStatus }: ImmediateResponse): string | undefined {
    if (!this.#settings.allowsImmediateResponse)
      return "sent an immediate response, which is disabled";
    const headers = new MessageHeaders("response", []);
    if (body.length > 0) headers.set("content-type", "text/plain");
    // A denial stands, also if its headers are invalid.
    this.rules.apply(changes, headers);
    this.close();
    this.stage.respond({ status, headers: headers.entries(), body, grpcStatus });
    return undefined;
  }
}

/** Omits the mode of the request's headers, which an override is too late to change. */
const modeKey = ({ request, response }: ProcessingMode): string =>
  [request.body, request.trailers, response.headers, response.body, response.trailers].join();
