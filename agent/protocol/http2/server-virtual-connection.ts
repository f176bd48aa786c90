// A server-side virtual connection. It delivers a client's HTTP/2 requests as HTTP/1.1, and sends
// the HTTP/1.1 responses written to it as frames.

import type { CloseReason, StreamHandler } from "#agent/base/net/net.ts";
import type { Http2Client } from "#agent/base/net/stream-capabilities.ts";
import type { ResponseHead } from "#agent/protocol/http1/head.ts";
import { REFUSED_UPGRADE } from "#agent/protocol/http1/parse-error.ts";
import { readResponseHead } from "#agent/protocol/http1/read-response.ts";
import type { DecodedHead } from "./decoded-head-cache.ts";
import { readRequestFields, type StreamError } from "./frames/field-rules.ts";
import { CODE } from "./frames/frame.ts";
import { blockBytesMax, writeResponseBlock, writeTunnelBlock } from "./from-http1.ts";
import type { FieldList } from "./hpack/field-list.ts";
import { framingOf, writeRequest } from "./to-http1.ts";
import { type ParentConnection, UNTIL_ITS_END, VirtualConnection } from "./virtual-connection.ts";

export class ServerVirtualConnection extends VirtualConnection implements Http2Client {
  readonly #connection: ParentConnection;
  #isHead = false;
  /**
   * True if a request was not received completely, so the owner will close this virtual connection.
   */
  #isSpoiled = false;
  #isFullDuplex = false;
  #endsWithUpload = false;
  /**
   * The Sec-WebSocket-Accept that the 101 must have for the current stream to become a tunnel. The
   * client cannot check that itself.
   */
  awaitsAccept: string | undefined;

  constructor(connection: ParentConnection, handler: StreamHandler) {
    super(connection, handler, true);
    this.#connection = connection;
  }

  override get isReusable(): boolean {
    return super.isReusable && !this.#isSpoiled;
  }

  /** Starts a stream and delivers its request head. Returns the error if the head is malformed. */
  open(id: number, fields: FieldList, isLast: boolean): StreamError | undefined {
    const { facts } = this.wire.deps;
    const malformed = readRequestFields(fields, facts);
    if (malformed !== undefined) return malformed;
    if (isLast && facts.contentLength > 0) return "content_length";
    this.begin(id);
    this.#isHead = facts.isHead;
    const key = this.#requestTunnel(facts.protocol >= 0);
    const framing = key !== undefined ? "tunnel" : isLast ? "none" : framingOf(facts);
    this.beginContent(framing, facts.contentLength);
    if (isLast) this.receiving = "done";
    const { bytes, start } = this.wire.bufferFor(fields);
    if (isLast && key !== undefined) this.input.end();
    const end = writeRequest(fields, facts, framing, key, bytes, start);
    if (key === undefined) this.cacheHead(bytes, start, end, this.#isHead);
    this.input.deliver(bytes, start, end, "text");
    return undefined;
  }

  /** Like open(), for a cached head. */
  openCached(id: number, known: DecodedHead): undefined {
    this.begin(id);
    this.#isHead = known.isHead;
    this.tunnel = "none";
    this.awaitsAccept = undefined;
    const { bytes, start } = this.stageCached(known);
    this.input.deliver(bytes, start, start + known.textLength, "text");
  }

  /** Returns the Sec-WebSocket-Key that is sent on the client's behalf, if it requests a tunnel. */
  #requestTunnel(isRequested: boolean): string | undefined {
    this.tunnel = isRequested ? "requested" : "none";
    const keys = this.wire.deps.webSocketKeys;
    const key = isRequested ? keys.make() : undefined;
    this.awaitsAccept = key === undefined ? undefined : keys.acceptOf(key);
    return key;
  }

  override receiveFields(fields: FieldList, isLast: boolean): StreamError | undefined {
    return this.receiveTrailers(fields, isLast);
  }

  protected override takeHead(bytes: Uint8Array, start: number, end: number): number {
    const head = this.wire.deps.responseHead;
    const headEnd = readResponseHead(
      head,
      bytes,
      start,
      end,
      this.wire.deps.headLimits,
      this.#isHead,
      false,
    );
    if (headEnd < 0) return headEnd;
    if (head.status === 101) {
      if (this.tunnel !== "requested") return REFUSED_UPGRADE;
      this.#openTunnel(head);
      return headEnd;
    }
    // The client would take a 2xx for an open tunnel (RFC 8441 5).
    if (this.tunnel === "requested" && head.status >= 200 && head.status < 300)
      return REFUSED_UPGRADE;
    const { out } = this.wire;
    const at = this.wire.beginBlock(blockBytesMax(head));
    const blockEnd = writeResponseBlock(head, out.bytes, at);
    if (head.isInterim) {
      out.endBlock(this.streamId, blockEnd, false);
      return headEnd;
    }
    this.body.begin(head);
    this.sending = "body";
    const isLast = this.body.isDone;
    out.endBlock(this.streamId, blockEnd, isLast);
    if (isLast) this.sent();
    return headEnd;
  }

  #openTunnel(head: ResponseHead): void {
    this.tunnel = "open";
    this.body.begin(UNTIL_ITS_END);
    this.sending = "body";
    const at = this.wire.beginBlock(blockBytesMax(head));
    const { out } = this.wire;
    out.endBlock(this.streamId, writeTunnelBlock(head, out.bytes, at), false);
    this.input.onTunnelOpen();
  }

  get http2Client(): Http2Client {
    return this;
  }

  enableFullDuplex(): void {
    this.#isFullDuplex = true;
    this.#isSpoiled = true;
  }

  endWithUpload(): boolean {
    this.#endsWithUpload = this.receiving === "body" && this.tunnel === "none";
    return this.#endsWithUpload;
  }

  override endWrite(): void {
    this.#endsWithUpload = false;
    this.#isFullDuplex = false;
    this.settle();
    super.endWrite();
  }

  override died(reason: CloseReason): void {
    // The client may disconnect after its stream has ended, while the owner still forwards the body.
    const isFinished = this.streamId === 0 && this.sending === "head";
    if (!this.#isFullDuplex || !isFinished) super.died(reason);
  }

  protected override settle(): void {
    if (this.sending !== "done" || this.streamId === 0) return;
    if (this.receiving !== "done") {
      if (this.tunnel === "open" || this.#isFullDuplex) return;
      this.#isSpoiled = this.tunnel === "none";
      this.wire.resetStream(this.streamId, CODE.noError);
    }
    this.finish();
    if (this.#endsWithUpload) this.endWrite();
  }
}
