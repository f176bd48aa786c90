// Protocol detection (sniffing) for ports without a declared protocol. A client that sends nothing
// before the deadline is assumed to wait for the server, and is relayed as opaque TCP.
import type { Stream } from "#agent/base/net/net.ts";
import { type Detected, detect, isWorthDetecting } from "#agent/protocol/detect.ts";
import { FirstBytes } from "./first-bytes.ts";
import { isServerFirst, noteServerFirst, type OnFirstByte } from "./server-first.ts";
import type { ThreadContext } from "./thread-context.ts";

/** `http` is HTTP/1. Unless a route asks for more, `http2` is relayed like `opaque`. */
export type DetectedProtocol = "http" | "http2" | "opaque";

/**
 * Takes over the stream by setting its handler or resetting it. Bytes received so far become the
 * handler's first event. If given, `onFirstByte` must be called with the side of an opaque
 * connection that sends first.
 */
export type TakeOver = (protocol: DetectedProtocol, onFirstByte?: OnFirstByte) => void;

/** `destinationKey` is the same for all connections to one destination. */
export function detectProtocol(
  stream: Stream,
  context: ThreadContext,
  destinationKey: string,
  takeOver: TakeOver,
): void {
  const { slots } = context.deps;
  if (context.resumed.has(stream)) {
    takeOver("http");
    return;
  }
  if (isServerFirst(slots, destinationKey))
    takeOver("opaque", (by) => noteServerFirst(slots, destinationKey, by === "server"));
  else new Detection(stream, context, destinationKey, takeOver);
}

/** Further time for a request line. Bytes that only resemble one are then relayed as opaque TCP. */
const LINE_TIMEOUT_MS = 10_000;

class Detection extends FirstBytes {
  readonly #takeOver: TakeOver;
  /** The bytes so far could start a request line, so a longer timeout applies. */
  #isLineBegun = false;

  constructor(stream: Stream, context: ThreadContext, destinationKey: string, takeOver: TakeOver) {
    super(stream, context, destinationKey, context.config.detectTimeoutMs);
    this.#takeOver = takeOver;
  }

  protected override inspect(bytes: Uint8Array, start: number, end: number): void {
    const { stream, buffered } = this;
    if (buffered.isEmpty) {
      const found = detect(bytes, start, end);
      if (this.#isUnsure(found)) buffered.add(bytes, start, end);
      else if (this.#decide(protocolOf(found))) stream.handler.onData(stream, bytes, start, end);
      return;
    }
    buffered.add(bytes, start, end);
    if (!isWorthDetecting(bytes, start, end, buffered.length)) return;
    const found = buffered.peek(detect);
    if (!this.#isUnsure(found)) this.#decide(protocolOf(found));
  }

  #isUnsure(found: Detected): found is Unsure {
    if (found === "partial_line") this.#isLineBegun = true;
    return found === "need_more" || found === "partial_line";
  }

  #decide(protocol: DetectedProtocol, wasSilent = false): boolean {
    return this.decide((onFirstByte) => this.#takeOver(protocol, onFirstByte), wasSilent);
  }

  protected override get mayServerSpeakFirst(): boolean {
    return true;
  }
  protected override onTimeout(): void {
    if (this.#isLineBegun) this.setDeadline(this.context.config.headerTimeoutMs || LINE_TIMEOUT_MS);
    else this.#decide("opaque", this.buffered.isEmpty);
    this.#isLineBegun = false;
  }
  protected override onEarlyEnd(): void {
    this.#decide("opaque");
  }
}

type Unsure = "need_more" | "partial_line";

const protocolOf = (found: Exclude<Detected, Unsure>): DetectedProtocol =>
  found === "http1" ? "http" : found === "http2_preface" ? "http2" : "opaque";
