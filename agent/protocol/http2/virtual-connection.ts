// A virtual connection (`vconn`) carries the streams of an HTTP/2 connection one at a time, and
// looks like an HTTP/1.1 connection to the data plane. It delivers the peer's frames as HTTP/1.1,
// and converts the HTTP/1.1 written to it into frames. If a message cannot be converted exactly,
// the stream is reset. An idle one is reused for the next stream, so a request in steady state
// allocates nothing.
//
//   peer -> us:  none -> head -> body -> done        us -> peer:  head -> body -> done        both done: the stream is closed
//   tunnel:      none -> asked -> open (bytes both ways, each direction closes separately, no further stream), or none if rejected

import { assert } from "#agent/base/assert.ts";
import type { Liveness } from "#agent/base/net/liveness.ts";
import {
  type CloseReason,
  checkPartner,
  type MeshPeer,
  type Multiplexed,
  type Scratch,
  type Stream,
  type StreamHandler,
  UNPROCESSED,
} from "#agent/base/net/net.ts";
import type { TlsFacts } from "#agent/base/net/tls-settings.ts";
import { BodyReader } from "#agent/protocol/http1/body.ts";
import { NEED_MORE } from "#agent/protocol/http1/parse-error.ts";
import type { DecodedHead } from "./decoded-head-cache.ts";
import { readTrailerFields, type StreamError } from "./frames/field-rules.ts";
import { CODE } from "./frames/frame.ts";
import type { FrameWriter } from "./frames/frame-writer.ts";
import { copy } from "./hpack/copy.ts";
import type { FieldList } from "./hpack/field-list.ts";
import { PartialHead } from "./partial-head.ts";
import { ReceiveBuffer, type ReceivingConnection } from "./receive-buffer.ts";
import { type Framing, LAST_CHUNK, writeTrailers } from "./to-http1.ts";

/**
 * The head is complete, but the peer's SETTINGS have not arrived. Write it again once they have.
 */
export const NOT_YET = -1_000;

const UNKNOWN = Number.POSITIVE_INFINITY;

/** The framing of one direction of a tunnel. */
export const UNTIL_ITS_END = { bodyKind: "until_close", contentLength: -1 } as const;

/** The part of an Http2Connection (connection.ts) that its virtual connections use. */
export interface ParentConnection
  extends ReceivingConnection,
    Pick<Stream, "peerAddress" | "peerPort"> {
  readonly parent: Stream | undefined;
  readonly tls: Stream["tls"];
  readonly peerExpiry: Stream["peerExpiry"];
  readonly localEnd: string | undefined;
  readonly isServer: boolean;
  readonly isRetiring: boolean;
  readonly canSend: boolean;
  readonly mayOpen: boolean;
  readonly peerWindow: number;
  readonly out: FrameWriter;
  readonly pingRelay: { checkPeer(vconn: VirtualConnection, onAlive: () => void): void };
  sendWindow: number;
  open(vconn: VirtualConnection): number;
  bufferFor(fields: FieldList): { readonly bytes: Uint8Array; readonly start: number };
  cacheHead(text: Uint8Array, from: number, to: number, isLast: boolean): DecodedHead | undefined;
  beginBlock(bytesMax: number): number;
  sendTrailers(id: number, lines: Uint8Array, length: number): void;
  sentContent(bytes: number, most: number): void;
  wait(vconn: VirtualConnection): void;
  resetStream(id: number, code: number): void;
  forget(id: number, vconn: VirtualConnection | undefined): void;
  onVconnClosed(vconn: VirtualConnection): void;
  count(reason: string): void;
}

export abstract class VirtualConnection implements Stream, Multiplexed, Liveness {
  handler: StreamHandler;
  readonly mesh: MeshPeer | undefined = undefined;
  /** The current stream, or 0 if there is none. */
  streamId = 0;
  isWaiting = false;
  /** The callback of the pending checkPeer(). */
  onPeerAlive: (() => void) | undefined;
  /** The extended CONNECT state of the current stream (RFC 8441). */
  tunnel: "none" | "requested" | "open" = "none";
  protected readonly wire: ParentConnection;
  protected receiving: "none" | "head" | "body" | "done" = "none";
  protected sending: "head" | "body" | "done" = "head";
  protected readonly body = new BodyReader(true);
  protected readonly input: ReceiveBuffer;
  #partial: PartialHead | undefined;
  protected framing: Framing = "none";
  protected isAlive: boolean;
  #sendWindow = 0;
  /** Remaining content, if its length was declared. */
  #contentLeft = 0;
  #hasEnded = false;

  constructor(wire: ParentConnection, handler: StreamHandler, isOpen: boolean) {
    this.wire = wire;
    this.handler = handler;
    this.isAlive = isOpen;
    this.input = new ReceiveBuffer(this, wire);
  }

  get isOpen(): boolean {
    return this.isAlive;
  }
  get isRetiring(): boolean {
    return this.wire.isRetiring;
  }
  get isAuthorizationOld(): boolean {
    return false;
  }
  get isSettling(): boolean {
    return false;
  }
  get multiplexed(): Multiplexed {
    return this;
  }
  get isSilent(): boolean {
    return this.parent?.isSilent === true;
  }
  get liveness(): Liveness | undefined {
    return this.isOpen ? this : undefined;
  }
  pollSilence(nowMs: number): boolean {
    return this.parent?.liveness?.pollSilence(nowMs) === true;
  }
  /** Other streams share the socket. Its peer learns of silence from its PINGs (ping-relay.ts). */
  mute(): void {}
  get tls(): TlsFacts | undefined {
    return this.wire.tls;
  }
  get parent(): Stream | undefined {
    return this.wire.parent;
  }
  get peerExpiry(): Stream["peerExpiry"] {
    return this.wire.peerExpiry;
  }
  get localEnd(): string | undefined {
    return this.wire.localEnd;
  }
  get peerAddress(): string {
    return this.wire.peerAddress;
  }
  get peerPort(): number {
    return this.wire.peerPort;
  }
  /** True if it can carry another stream. */
  get isReusable(): boolean {
    return this.isAlive && !this.#hasEnded && this.input.isEmpty;
  }
  /** True once the peer has ended the current stream. */
  get hasReceived(): boolean {
    return this.receiving === "done";
  }
  /** The content that has not arrived yet, or Infinity if its length was not declared. */
  get expectedBytes(): number {
    return this.#contentLeft;
  }

  protected begin(id: number): void {
    assert(this.streamId === 0, "a virtual connection carries one stream at a time");
    this.streamId = id;
    this.#sendWindow = this.wire.peerWindow;
    this.input.window.begin();
    this.isWaiting = false;
    this.receiving = "head";
  }

  // ---- Stream interface, for the owner

  write(bytes: Uint8Array, start: number, end: number): number {
    if (!this.isAlive || this.#hasEnded) return 0;
    let at = start;
    while (at < end && this.isAlive) {
      const next = this.#send(bytes, at, end);
      if (next === at) break;
      at = next;
    }
    if (at < end && this.isAlive) this.wire.wait(this);
    return at - start;
  }

  #send(bytes: Uint8Array, start: number, end: number): number {
    if (this.sending === "head")
      return this.maySendHead ? this.#sendHead(bytes, start, end) : start;
    if (this.sending === "body") return this.#sendBody(bytes, start, end);
    return end; // discard bytes for a stream that accepts no more
  }

  /** True if there is buffer space and a stream to send on. */
  protected get maySendHead(): boolean {
    return this.wire.canSend;
  }

  /** Returns the offset to continue at. */
  #sendHead(bytes: Uint8Array, start: number, end: number): number {
    const partial = this.#partial;
    if (partial === undefined) {
      const headEnd = this.takeHead(bytes, start, end);
      if (headEnd === NOT_YET) return start;
      if (headEnd !== NEED_MORE) return headEnd < 0 ? this.#rejectMessage(end) : headEnd;
      this.#partial = new PartialHead();
      this.#partial.add(bytes, start, end, this.wire.deps.headLimits);
      return end;
    }
    const before = partial.length;
    if (!partial.add(bytes, start, end, this.wire.deps.headLimits)) return end;
    const headEnd = this.takeHead(partial.bytes, 0, partial.length);
    if (headEnd === NEED_MORE) return end;
    if (headEnd === NOT_YET) {
      partial.length = before;
      return start;
    }
    this.#partial = undefined;
    return headEnd < 0 ? this.#rejectMessage(end) : start + headEnd - before;
  }

  /**
   * Sends the head at `start` as frames. Returns its end, NEED_MORE, NOT_YET, or a parse error
   * code.
   */
  protected abstract takeHead(bytes: Uint8Array, start: number, end: number): number;

  #rejectMessage(end: number): number {
    this.cut(CODE.internalError, "http1_invalid");
    return end;
  }

  #sendBody(bytes: Uint8Array, start: number, end: number): number {
    const { body, wire } = this;
    const most = Math.max(0, Math.min(this.#sendWindow, wire.sendWindow, wire.out.room));
    const next = body.nextContent(bytes, start, end, most);
    if (next < 0) return this.#rejectMessage(end);
    const count = body.contentEnd - body.contentStart;
    const isWhole = body.isDone && body.trailerBytes === 0;
    if (count > 0) {
      assert(
        this.streamId !== 0 && count <= most,
        "content is sent within an open stream's windows",
      );
      this.#sendWindow -= count;
      wire.sendWindow -= count;
      wire.sentContent(count, most);
      wire.out.data(this.streamId, bytes, body.contentStart, body.contentEnd, isWhole);
      if (isWhole) this.sent();
    } else if (body.isDone) {
      // A single CR is only the end of an empty trailer section.
      if (body.trailerBytes > 1) wire.sendTrailers(this.streamId, body.trailers, body.trailerBytes);
      else wire.out.end(this.streamId);
      this.sent();
    }
    return next;
  }

  /** Called when our direction of the stream has ended normally. */
  protected sent(): void {
    this.sending = "done";
    this.settle();
  }

  /** Finishes the current stream if both directions are done. */
  protected abstract settle(): void;

  /** Frees the virtual connection after its stream has closed. */
  protected finish(): void {
    const id = this.streamId;
    if (this.tunnel === "requested") this.#forgetTunnel();
    this.streamId = 0;
    this.receiving = "none";
    this.sending = "head";
    this.input.settle();
    this.wire.forget(id, this);
  }

  #forgetTunnel(): void {
    if (this.tunnel === "requested") this.input.forget(); // discard the tunnel's early data
    this.tunnel = "none";
  }

  /** Passes the peer's PING on to the far end of this stream. */
  checkFarEnd(onAlive: () => void): void {
    checkPartner(this, onAlive);
  }

  checkPeer(onAlive: () => void): void {
    if (this.streamId === 0) onAlive();
    else this.wire.pingRelay.checkPeer(this, onAlive);
  }

  pause(): void {
    this.input.pause();
  }

  resume(): void {
    this.input.resume();
  }

  endWrite(): void {
    if (!this.isAlive || this.#hasEnded) return;
    this.#hasEnded = true;
    if (this.streamId !== 0 && this.sending === "body" && this.body.end()) {
      this.wire.out.end(this.streamId);
      this.sent();
    }
    if (this.tunnel === "open") return;
    if (this.streamId !== 0) this.cut(CODE.internalError, undefined);
    else this.wire.soon(() => this.#reportEnd());
  }

  #reportEnd(): void {
    if (this.isAlive) this.handler.onEnd(this);
  }

  close(): void {
    if (this.streamId !== 0) this.#abandonStream(CODE.cancel);
    this.isAlive = false;
    this.input.forget();
    this.wire.onVconnClosed(this);
  }

  /** A tunnel is reset with CANCEL, as RFC 8441 5 specifies. */
  reset(): void {
    const isResponse = this.wire.isServer && this.tunnel !== "open";
    if (this.streamId !== 0) this.#abandonStream(isResponse ? CODE.internalError : CODE.cancel);
    this.close();
  }

  #abandonStream(code: number): void {
    const id = this.streamId;
    this.streamId = 0;
    this.receiving = "none";
    this.sending = "done";
    this.wire.resetStream(id, code);
    this.#forgetTunnel();
    this.wire.forget(id, undefined);
  }

  /**
   * Resets the stream and closes this virtual connection, for a message that cannot be sent.
   * `reason` is counted, and the owner gets `closeCode`.
   */
  protected cut(code: number, reason: string | undefined, closeCode = "EPROTO"): void {
    if (reason !== undefined) this.wire.count(reason);
    if (this.streamId !== 0) this.#abandonStream(code);
    this.wire.soon(() => this.died({ is: "failed", code: closeCode }));
  }

  // ---- events from the HTTP/2 connection

  /** Called when a dialled connection is established. */
  opened(): void {}

  writable(): void {
    this.isWaiting = false;
    if (this.isAlive) this.handler.onWritable(this);
  }

  /** Adds send credit. Returns false if the window overflows. */
  credited(bytes: number): boolean {
    const wasBlocked = this.#sendWindow <= 0;
    this.#sendWindow += bytes;
    if (this.#sendWindow > 0x7fff_ffff) return false;
    if (wasBlocked && this.#sendWindow > 0 && this.isWaiting) this.wire.soon(() => this.writable());
    return true;
  }

  /** The credit that was withheld so far may exceed the new window. */
  onBaseWindowChanged(): void {
    this.input.sendDueCredit();
  }

  get isBlocked(): boolean {
    return this.#sendWindow <= 0 && this.sending === "body";
  }

  /** Handles a decoded header block of the current stream. Returns the error if it is invalid. */
  abstract receiveFields(fields: FieldList, isLast: boolean): StreamError | undefined;

  /** `length` is -1 if unknown. */
  protected beginContent(framing: Framing, length: number): void {
    this.framing = framing;
    const isBounded = framing !== "tunnel" && length >= 0;
    this.#contentLeft = framing === "none" ? 0 : isBounded ? length : UNKNOWN;
    this.receiving = "body";
  }

  /** Caches the head that has just begun the content, as bytes[start..end). */
  protected cacheHead(bytes: Uint8Array, start: number, end: number, isHead: boolean): void {
    const known = this.wire.cacheHead(bytes, start, end, this.hasReceived);
    if (known === undefined) return;
    known.framing = this.framing;
    known.contentLength = this.wire.deps.facts.contentLength;
    known.isHead = isHead;
  }

  /** Begins the content of a cached head, and copies its text to the returned buffer. */
  protected stageCached(known: DecodedHead): Scratch {
    this.beginContent(known.framing, known.contentLength);
    if (known.isLast) this.receiving = "done";
    const { stage } = this.wire.deps;
    copy(known.text, 0, known.textLength, stage.bytes, stage.start);
    return stage;
  }

  /**
   * Handles a DATA frame. `length` is that of the whole frame, all of which counts for flow
   * control. Returns the error if it is invalid.
   */
  receiveData(
    bytes: Uint8Array,
    start: number,
    end: number,
    length: number,
    isEnd: boolean,
    isEditable: boolean,
  ): StreamError | undefined {
    const wrong = this.#countContent(end - start, length, isEnd);
    if (wrong !== undefined) return wrong;
    this.input.consumed(length - (end - start)); // padding is discarded
    const isChunked = this.framing === "chunked";
    // Finish before delivery, because a handler that sees the end of a response may send its next
    // request at once.
    if (isEnd) this.#received();
    if (isChunked) {
      this.input.deliverCopy(bytes, start, end, "chunked");
      if (isEnd) this.input.deliverCopy(LAST_CHUNK, 0, LAST_CHUNK.length, "text");
    } else if (isEditable && start < end) this.input.deliver(bytes, start, end, "content");
    else this.input.deliverCopy(bytes, start, end, "content");
    if (isEnd && this.framing === "tunnel") this.input.end();
    return undefined;
  }

  #countContent(content: number, length: number, isEnd: boolean): StreamError | undefined {
    if (this.receiving === "head") return "data_before_head";
    if (this.receiving !== "body") return "stream_closed";
    if (!this.input.window.take(length)) return "flow_control";
    this.#contentLeft -= content;
    return this.#contentLeft < 0 || (isEnd && this.#isShort) ? "content_length" : undefined;
  }

  get #isShort(): boolean {
    return this.#contentLeft > 0 && this.#contentLeft !== UNKNOWN;
  }

  #received(): void {
    this.receiving = "done";
    this.input.settle();
    this.settle();
  }

  protected receiveTrailers(fields: FieldList, isLast: boolean): StreamError | undefined {
    if (this.receiving !== "body") return "stream_closed";
    if (this.framing === "tunnel") return "fields_in_tunnel"; // RFC 9113 8.5
    const { facts } = this.wire.deps;
    const malformed = isLast ? readTrailerFields(fields, facts) : "trailers_not_last";
    if (malformed !== undefined) return malformed;
    if (this.#isShort) return "content_length";
    this.#received();
    if (this.framing !== "chunked") return undefined; // see framingOf()
    const { bytes, start } = this.wire.bufferFor(fields);
    this.input.deliver(bytes, start, writeTrailers(fields, facts, bytes, start), "text");
    return undefined;
  }

  /** A complete response is still delivered, so that the reset only stops the request (RFC 9113 8.1). */
  peerReset(code: number): void {
    const isRefused =
      code === CODE.refusedStream && !this.wire.isServer && this.receiving === "head";
    this.died({ is: "failed", code: isRefused ? UNPROCESSED : "ECONNRESET" });
  }

  /** Called when the peer resets the stream or the connection is lost. */
  died(reason: CloseReason): void {
    const isTunnel = this.tunnel === "open";
    /** A tunnel that has closed in both directions is not affected by its connection. */
    const isOver = isTunnel && this.streamId === 0;
    const how: CloseReason = isOver ? { is: "ended" } : reason;
    this.streamId = 0;
    this.sending = "done";
    // A tunnel's undelivered data is lost, as after a TCP reset.
    const isReset = isTunnel && !isOver;
    if (!this.isAlive || isReset || !this.input.deferClose(how)) this.die(how);
  }

  die(reason: CloseReason): void {
    const wasOpening = this.isOpening;
    if (!this.isAlive && !wasOpening) return;
    this.isAlive = false;
    this.input.forget();
    this.wire.onVconnClosed(this);
    const code = "code" in reason ? reason.code : "ECONNRESET";
    const failed: CloseReason = { is: wasOpening ? "connect_failed" : "failed", code };
    this.handler.onClose(this, this.tunnel === "open" ? reason : failed);
  }

  /** True while the dialled connection is not established yet. */
  protected get isOpening(): boolean {
    return false;
  }
}
