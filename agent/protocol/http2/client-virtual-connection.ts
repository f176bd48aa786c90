// A client-side virtual connection. Each HTTP/1.1 request written to it becomes an HTTP/2 stream,
// and the response is delivered as HTTP/1.1.
import { asciiLowerCase } from "#agent/base/bytes.ts";
import { type CloseReason, type StreamHandler, UNPROCESSED } from "#agent/base/net/net.ts";
import type { RequestHead } from "#agent/protocol/http1/head.ts";
import { InterimAllowance } from "#agent/protocol/http1/interim.ts";
import { REFUSED_TARGET } from "#agent/protocol/http1/parse-error.ts";
import { readRequestHead } from "#agent/protocol/http1/read-request.ts";
import type { DecodedHead } from "./decoded-head-cache.ts";
import { readResponseFields, type StreamError } from "./frames/field-rules.ts";
import { CODE } from "./frames/frame.ts";
import { blockBytesMax, writeRequestBlock } from "./from-http1.ts";
import type { FieldList } from "./hpack/field-list.ts";
import { framingOf, writeResponse, writeSwitch } from "./to-http1.ts";
import {
  NOT_YET,
  type ParentConnection,
  UNTIL_ITS_END,
  VirtualConnection,
} from "./virtual-connection.ts";

/**
 * Close codes for a WebSocket request that cannot be sent over HTTP/2: the server lacks extended
 * CONNECT, or the handshake is invalid.
 */
const NO_TUNNELS = "no_tunnels";
const NO_WEBSOCKET = "no_websocket";
/** RFC 6455 4.1: 16 bytes. */
const KEY = /^[A-Za-z0-9+/]{22}==$/;

/** The part of a ClientConnection (client-connection.ts) that its virtual connections use. */
interface ParentClientConnection extends ParentConnection {
  readonly offersTunnels: boolean | undefined;
}

export class ClientVirtualConnection extends VirtualConnection {
  readonly #connection: ParentClientConnection;
  readonly #interim = new InterimAllowance();
  #isHead = false;
  #isOpening = true;
  /** The client's Sec-WebSocket-Key. */
  #key = "";

  constructor(connection: ParentClientConnection, handler: StreamHandler) {
    super(connection, handler, false);
    this.#connection = connection;
  }

  /** Also true if the tunnel that carries the connection has received GOAWAY. */
  override get isRetiring(): boolean {
    return this.wire.isRetiring || this.parent?.multiplexed?.isRetiring === true;
  }

  override get isAuthorizationOld(): boolean {
    return this.parent?.multiplexed?.isAuthorizationOld === true;
  }

  protected override get isOpening(): boolean {
    return this.#isOpening;
  }

  /**
   * True between requests, if the response has reached its Content-Length but its stream has not
   * ended yet, or if a reset is about to be reported.
   */
  override get isSettling(): boolean {
    return this.sending !== "head";
  }

  override opened(): void {
    if (!this.#isOpening) return;
    this.#isOpening = false;
    this.isAlive = true;
    this.handler.onOpen(this);
  }

  override close(): void {
    this.#isOpening = false;
    super.close();
  }

  override died(reason: CloseReason): void {
    super.died(reason);
    this.#isOpening = false;
  }

  protected override get maySendHead(): boolean {
    if (this.wire.isRetiring) this.cut(CODE.cancel, undefined, UNPROCESSED);
    return this.wire.canSend && this.wire.mayOpen;
  }

  protected override takeHead(bytes: Uint8Array, start: number, end: number): number {
    const { wire } = this;
    const head = wire.deps.requestHead;
    const headEnd = readRequestHead(head, bytes, start, end, this.wire.deps.headLimits);
    if (headEnd < 0) return headEnd;
    if (head.targetForm === "absolute") return REFUSED_TARGET;
    // Upgrades to other protocols are sent as plain requests. A server may ignore an upgrade (RFC
    // 9110 7.8), and the client sees that it did.
    const isTunnel = head.isUpgrade && isWebSocket(head);
    if (isTunnel && this.#connection.offersTunnels === undefined) return NOT_YET;
    if (isTunnel && !this.#mayRequestTunnel(head)) return headEnd;
    this.begin(wire.open(this));
    this.#isHead = head.isHead;
    this.#interim.begin();
    this.tunnel = isTunnel ? "requested" : "none";
    this.body.begin(isTunnel ? UNTIL_ITS_END : head);
    this.sending = "body";
    const at = wire.beginBlock(blockBytesMax(head));
    const blockEnd = writeRequestBlock(head, isTunnel, wire.out.bytes, at);
    wire.out.endBlock(this.streamId, blockEnd, this.body.isDone);
    if (this.body.isDone) this.sent();
    return headEnd;
  }

  override receiveFields(fields: FieldList, isLast: boolean): StreamError | undefined {
    if (this.receiving !== "head") return this.receiveTrailers(fields, isLast);
    const { facts } = this.wire.deps;
    const malformed = readResponseFields(fields, facts);
    if (malformed !== undefined) return malformed;
    if (facts.status < 200) return isLast ? "pseudo_field" : this.#receiveInterim(fields);
    if (this.tunnel === "requested" && this.#isTunnelOpen(facts.status))
      return this.#openTunnel(fields, isLast);
    const isBodiless = facts.status === 204 || facts.status === 304 || this.#isHead;
    if (isLast && facts.contentLength > 0 && !isBodiless) return "content_length";
    const framing = isLast || isBodiless ? "none" : framingOf(facts);
    this.beginContent(framing, facts.contentLength);
    if (isLast) this.receiving = "done";
    const { bytes, start } = this.wire.bufferFor(fields);
    const isEmpty = isLast && !isBodiless;
    const end = writeResponse(fields, facts, framing, isEmpty, bytes, start);
    if (this.tunnel === "none") this.cacheHead(bytes, start, end, this.#isHead);
    this.settle(); // before delivery; see receiveData()
    this.input.deliver(bytes, start, end, "text");
    return undefined;
  }

  /** True if a response head is expected and the cached head is valid for this request. */
  awaits(known: DecodedHead): boolean {
    return this.receiving === "head" && this.tunnel === "none" && known.isHead === this.#isHead;
  }

  /** Like receiveFields(), for a cached response head. */
  receiveKnown(known: DecodedHead): void {
    const { bytes, start } = this.stageCached(known);
    this.settle();
    this.input.deliver(bytes, start, start + known.textLength, "text");
  }

  #receiveInterim(fields: FieldList): StreamError | undefined {
    const { bytes, start } = this.wire.bufferFor(fields);
    const end = writeResponse(fields, this.wire.deps.facts, "none", false, bytes, start);
    if (!this.#interim.spend(end - start)) return "interim_flood";
    this.input.deliver(bytes, start, end, "text");
    return undefined;
  }

  #mayRequestTunnel(head: RequestHead): boolean {
    const key = head.joined("sec-websocket-key") ?? "";
    const isOne = head.method === "GET" && head.bodyKind === "none" && KEY.test(key);
    this.#key = key;
    if (isOne && this.#connection.offersTunnels === true) return true;
    const code = isOne ? NO_TUNNELS : NO_WEBSOCKET;
    this.cut(CODE.cancel, code, code);
    return false;
  }

  #isTunnelOpen(status: number): boolean {
    if (status >= 300) this.#declined();
    return status >= 200 && status < 300;
  }

  #openTunnel(fields: FieldList, isLast: boolean): undefined {
    const { facts, webSocketKeys } = this.wire.deps;
    this.tunnel = "open";
    this.beginContent("tunnel", 0);
    if (isLast) this.receiving = "done";
    const { bytes, start } = this.wire.bufferFor(fields);
    const accept = webSocketKeys.acceptOf(this.#key);
    this.input.deliver(bytes, start, writeSwitch(fields, facts, accept, bytes, start), "text");
    if (isLast) this.input.end();
  }

  /** The server declined the tunnel with an ordinary response, so end our side of the stream. */
  #declined(): void {
    this.tunnel = "none";
    this.wire.out.end(this.streamId);
    this.sending = "done";
  }

  protected override settle(): void {
    if (this.sending === "done" && this.receiving === "done" && this.streamId !== 0) this.finish();
  }
}

const isWebSocket = (head: RequestHead): boolean =>
  asciiLowerCase(head.value(head.upgradeField)) === "websocket";
