// One downstream HTTP/1.1 connection. Reads requests one at a time, runs the filter chain on each
// and forwards it. A pipelined request stays unparsed until the previous response is sent.
// Per-request state lives in a borrowed Exchange, so an idle connection is only this object and its
// stream (112 bytes each) and has no timer.
//
//   head -> body -> responding -> head ...     any -> closed, if necessary through Lingering or LateReset
//   head -> paused -> head                     the request waits for a decision (paused-request.ts)

import { assert } from "#agent/base/assert.ts";
import { parseListenAddress } from "#agent/base/net/listen-address.ts";
import { mirrorSilence } from "#agent/base/net/liveness.ts";
import {
  AGENT_ALPN_PREFIX,
  type CloseReason,
  EDIT_HEADROOM,
  hasUnread,
  type Stream,
} from "#agent/base/net/net.ts";
import { MARK } from "#agent/base/net/stream-capabilities.ts";
import type { ListenerSettings } from "#agent/policy/listener-settings.ts";
import { prefaceAt } from "#agent/protocol/detect.ts";
import {
  HEAD_LIMITS,
  type HeadLimits,
  LARGE_HEAD_BYTES_MAX,
  type RequestHead,
} from "#agent/protocol/http1/head.ts";
import { NEED_MORE } from "#agent/protocol/http1/parse-error.ts";
import { readRequestHead } from "#agent/protocol/http1/read-request.ts";
import { UNTIL_ITS_END } from "#agent/protocol/http2/virtual-connection.ts";
import { ByteBuffer } from "#agent/proxy/buffers/byte-buffer.ts";
import { dueAfter } from "#agent/proxy/connection/config.ts";
import { ErrorBoundary } from "#agent/proxy/connection/error-boundary.ts";
import { LateReset } from "#agent/proxy/connection/late-reset.ts";
import { Lingering } from "#agent/proxy/connection/lingering.ts";
import type {
  ChangeOf,
  ClientChange,
  OpenConnection,
} from "#agent/proxy/connection/open-connections.ts";
import type { PreambleBytes, UpstreamPreamble } from "#agent/proxy/connection/upstream-preamble.ts";
import { FAILURES, type Failure, parseFailure } from "#agent/proxy/upstream/failure.ts";
import type { HttpUpstream, Target } from "#agent/proxy/upstream/http-upstream.ts";
import { hasReachedLimit, headerTimeoutMs, watchIdle } from "./connection-limits.ts";
import type { Downstream, Exchange } from "./exchange.ts";
import type { RequestHandler } from "./handler.ts";
import type { HttpContext } from "./http-context.ts";
import { Http2Downstream } from "./http2-downstream.ts";
import type { Pause } from "./pause.ts";
import { PausedRequest, sendContinue } from "./paused-request.ts";
import type { StallEvent } from "./request/stall-timer.ts";
import { prepareTarget } from "./request/target.ts";
import { localReply } from "./request/traffic-plan.ts";
import { countMessages, countRetry, countStall, endRequest } from "./request-end.ts";
import { isOverloaded, isSliceOverdue, QueuedRouting } from "./routing-queue.ts";
import { openTunnel, type Upgrade } from "./tunnel.ts";

/** One mark for each of these, so that tiny frames cannot cause a flood of marks. */
const BUFFERED_MARK_BYTES = 16_384;

/** The first byte of a ClientHello (RFC 8446 5.1). */
const TLS_HANDSHAKE = 22;

type State = "head" | "paused" | "body" | "responding" | "closed";

/** The failure of a request that cannot pause, because too many others have. */
const overflowOf = (pause: Pause): Failure =>
  pause instanceof QueuedRouting ? FAILURES.routing_overloaded : FAILURES.too_many_paused;

export class HttpConnection
  extends ErrorBoundary<HttpContext>
  implements OpenConnection, Downstream
{
  openIndex = -1;
  readonly #stream: Stream;
  readonly #handler: RequestHandler;
  #exchange: Exchange | undefined;
  #state: State = "head";
  /**
   * Received bytes not yet processed: an incomplete head, pipelined requests, or a paused request.
   */
  #buffered: ByteBuffer | undefined;
  #isTaking = false;
  #isPaused = false;
  #hasEnded = false;
  #requests = 0;
  #activeMs: number;

  constructor(stream: Stream, handler: RequestHandler, context: HttpContext) {
    super(context);
    this.#stream = stream;
    this.#handler = handler;
    this.#activeMs = context.nowMs();
    const isResumed = context.resumed.delete(stream);
    if (isResumed) this.#requests = 1;
    context.admit(this, stream.http2Client === undefined && !isResumed); // an HTTP/2 request head is complete on arrival, so it is never silent
    if (stream.peerExpiry !== undefined) context.open.scanWithin(stream.peerExpiry.leftMs);
    watchIdle(this.#connectionSettings, this.#activeMs, context);
    stream.handler = this;
  }

  get hasUnread(): boolean {
    return hasUnread(this.#stream);
  }

  /** Undefined for an HTTP/2 stream or an agent's, whose end the client would not notice. */
  get #connectionSettings(): ListenerSettings | undefined {
    const { settings } = this.#handler;
    if (settings === undefined || this.#stream.http2Client !== undefined) return undefined;
    return this.#stream.mesh?.alpn.startsWith(AGENT_ALPN_PREFIX) ? undefined : settings;
  }

  get #takesGrpcWeb(): boolean {
    return (this.#handler.settings?.takesGrpcWeb ?? this.#handler.takesGrpcWeb) === true;
  }

  /** A paused request is parsed again, and a new policy must not reject it then. */
  get #headLimits(): HeadLimits {
    const isAdmitted = this.#state === "paused" || this.#exchange?.paused !== undefined;
    const bytesMax = isAdmitted ? LARGE_HEAD_BYTES_MAX : this.#handler.settings?.headBytesMax;
    return this.context.headLimitsOf(this.#stream, bytesMax);
  }

  get outlastsOutages(): boolean {
    return this.#handler.isTransparent === true;
  }

  sourceFor(target: Target, isPinned: boolean): string | undefined {
    return this.#handler.sources?.find(this.#stream.peerAddress, target, isPinned);
  }

  #borrow(): Exchange {
    assert(this.#state !== "closed", "a closed connection begins no request");
    this.#exchange ??= this.context.borrowExchange(this);
    return this.#exchange;
  }

  #giveExchangeBack(): void {
    const exchange = this.#exchange;
    this.#exchange = undefined;
    if (exchange !== undefined) this.context.giveBack(exchange);
  }

  // ---- reading requests

  protected override received(
    _stream: Stream,
    bytes: Uint8Array,
    start: number,
    end: number,
  ): void {
    this.#activeMs = this.context.nowMs();
    const buffered = this.#buffered;
    if (buffered === undefined) this.#take(bytes, start, end, end + EDIT_HEADROOM);
    else if (this.#state !== "head") {
      buffered.add(bytes, start, end);
      if (!(buffered instanceof PausedRequest)) return;
      if (buffered.deliverBody(bytes, start, end) === true) this.#decide(buffered);
      else if (buffered.length % BUFFERED_MARK_BYTES < end - start)
        this.#stream.agent?.mark(MARK.buffered);
    } else if (buffered.addToHead(bytes, start, end, this.#headLimits))
      this.#takeBuffered(buffered);
  }

  #buffer(bytes: Uint8Array, start: number, end: number): void {
    this.#buffered ??= new ByteBuffer();
    this.#buffered.add(bytes, start, end);
  }

  #takeBuffered(buffered: ByteBuffer): void {
    this.#buffered = undefined;
    const bytes = buffered.take();
    this.#take(bytes, 0, bytes.length - EDIT_HEADROOM, bytes.length);
  }

  /**
   * Processes as much of bytes[start..end) as the state allows and buffers the rest. [end, limit)
   * may be overwritten.
   */
  #take(bytes: Uint8Array, start: number, end: number, limit: number): void {
    this.#isTaking = true;
    let at = start;
    while (at < end) {
      if (this.#state === "head") at = this.#takeHead(bytes, at, end, limit);
      else if (this.#state === "body") at = this.#takeBody(bytes, at, end);
      else if (this.#state === "responding") {
        this.#buffer(bytes, at, end);
        this.#pause();
        break;
      } else break;
    }
    this.#isTaking = false;
  }

  #takeHead(bytes: Uint8Array, start: number, end: number, limit: number): number {
    const preface = this.#requests === 0 ? prefaceAt(bytes, start, end) : "no";
    if (preface !== "no") return this.#takePreface(preface === "whole", bytes, start, end);
    const exchange = this.#borrow();
    const { context } = this;
    const head = context.requestHead;
    const headEnd = readRequestHead(
      head,
      bytes,
      start,
      end,
      this.#headLimits,
      this.#handler.isByTls,
    );
    head.bytesMax = Math.max(HEAD_LIMITS.headBytesMax, this.#handler.settings?.headBytesMax ?? 0);
    if (headEnd === NEED_MORE) return this.#awaitHead(bytes, start, end);
    const refused =
      headEnd < 0 ? headEnd : prepareTarget(head, context.pathNormalization, this.#handler);
    if (this.#requests++ === 0) context.markActive(this);
    exchange.reset(exchange.paused?.startMs ?? this.#activeMs);
    if (refused < 0) {
      if (this.#requests === 1 && bytes[start] === TLS_HANDSHAKE)
        this.#handler.ingress?.countHandshake("unexpected_tls");
      this.refuse(parseFailure(refused));
      return end;
    }
    return this.#takeRequest(exchange, head, bytes, headEnd, end, limit);
  }

  #refuseClient(exchange: Exchange, head: RequestHead): void {
    exchange.response.keepsAlive = false;
    exchange.reply(localReply(FAILURES.too_many_connections), head);
  }

  #awaitHead(bytes: Uint8Array, start: number, end: number): number {
    this.#buffer(bytes, start, end);
    this.#borrow().awaitHead(this.#activeMs, headerTimeoutMs(this.#handler, this.context));
    return end;
  }

  /** Switches to HTTP/2 with prior knowledge (RFC 9113 3.3). */
  #takePreface(isWhole: boolean, bytes: Uint8Array, start: number, end: number): number {
    if (!isWhole) return this.#awaitHead(bytes, start, end);
    const [stream, handler] = [this.#stream, this.#handler.forHttp2 ?? this.#handler];
    const { context } = this; // so that the closure does not retain this object
    const serve = (vconn: Stream) => new HttpConnection(vconn, handler, context);
    this.#finish(true);
    new Http2Downstream(stream, handler, context, serve);
    stream.handler.onData(stream, bytes, start, end);
    return end;
  }

  #takeRequest(
    exchange: Exchange,
    head: RequestHead,
    bytes: Uint8Array,
    headEnd: number,
    end: number,
    limit: number,
  ): number {
    exchange.begin(head, this.#takesGrpcWeb, this.#handler.defaultBodyTimeoutMs);
    const body = exchange.requestBody;
    let stop = headEnd;
    if (!body.isDone && headEnd < end) {
      stop = this.#scan(exchange, bytes, headEnd, end);
      if (stop < 0) return end;
    }
    this.#state = body.isDone ? "responding" : "body";
    const { start, droppedCount } = head; // a filter may move the head
    const decision = this.#decisionFor(head, exchange);
    exchange.entry?.update(head, bytes, droppedCount);
    const { client, tracing } = this.#handler;
    if (tracing !== undefined && decision.is !== "paused")
      exchange.trace = this.context.tracer?.begin(tracing, head, this.#activeMs - exchange.startMs);
    if (client !== undefined && !this.#attribute(client, decision))
      this.#refuseClient(exchange, head);
    else if (decision.is === "local_reply") exchange.reply(decision, head);
    else if (decision.is === "paused") {
      const received = bytes.subarray(start, end);
      if (this.#wait(decision, exchange, head, received, headEnd - start)) return end;
      exchange.reply(localReply(overflowOf(decision)), head);
    } else if (decision.cluster === undefined)
      exchange.reply(localReply(FAILURES.no_cluster), head);
    else {
      const fields = this.#handler.fieldsFor(head, decision);
      exchange.forward(decision, head, fields, bytes, headEnd, stop, end, limit);
    }
    return stop;
  }

  /** Returns false if the client is at its limit. */
  #attribute(client: string, decision: ReturnType<RequestHandler["decide"]>): boolean {
    // The handler has not seen a queued request, so its `client` is that of another one.
    return decision instanceof QueuedRouting || this.context.attribute(this, client);
  }

  #decisionFor(head: RequestHead, exchange: Exchange): ReturnType<RequestHandler["decide"]> {
    if (this.#stream.peerExpiry?.isExpired === true)
      return localReply(FAILURES.certificate_expired);
    const handler = this.#handler;
    const pause = exchange.paused?.decision;
    if (pause instanceof QueuedRouting)
      return this.#activeMs < pause.untilMs
        ? handler.decide(head, exchange)
        : localReply(FAILURES.routing_overloaded);
    if (pause !== undefined) {
      exchange.filterState.pause = pause;
      exchange.filterState.add(pause);
    }
    // A resumed request has had its wait for a slice, and must use its result at once.
    const isQueued = pause === undefined && handler.mayQueue === true && this.#mustQueue;
    return isQueued ? new QueuedRouting(this.#activeMs) : handler.decide(head, exchange);
  }

  get #mustQueue(): boolean {
    const { deps, pausedRequestQuota } = this.context;
    if (!isSliceOverdue(deps.scheduler)) return false;
    const hasRoom = pausedRequestQuota.hasCapacityFor(this.#caller, this.#handler.namespace);
    return hasRoom || isOverloaded(deps.scheduler);
  }

  get #caller(): string {
    return `${this.context.open.callerOf(this)?.key}`;
  }

  /**
   * Pauses the current request. It is parsed again from its head when it resumes. Returns false if
   * too many requests are paused.
   */
  #wait(
    decision: Pause,
    exchange: Exchange,
    head: RequestHead,
    received: Uint8Array,
    headEnd: number,
  ): boolean {
    const { context } = this;
    const caller = this.#caller;
    const namespace = decision.namespace ?? this.#handler.namespace;
    if (!context.pausedRequestQuota.hasCapacityFor(caller, namespace)) return false;
    const request = new PausedRequest(
      decision,
      exchange.startMs,
      context,
      { caller, namespace },
      () => this.runProtected(() => this.#decide(request)),
    );
    request.add(received, 0, received.length);
    exchange.timing?.enter(decision.phase ?? "queue");
    const filterState = exchange.takeFilterState();
    request.holdFilterState(filterState, head);
    this.#requests--;
    this.#buffered = request;
    this.#state = "paused";
    this.#giveExchangeBack();
    request.takesBody = request.deliverBody(received, headEnd, received.length) === false;
    if (request.takesBody) this.#stream.agent?.mark(MARK.buffered);
    else this.#pause();
    request.wait();
    if (request.takesBody && head.expectsContinue && !sendContinue(this.#stream, filterState))
      this.breakOff();
    return true;
  }

  #decide(request: PausedRequest): void {
    assert(this.#state === "paused" && this.#buffered === request, "a paused request resumes once");
    this.#activeMs = this.context.nowMs();
    this.#state = "head";
    const exchange = this.#borrow();
    exchange.paused = request;
    exchange.filterState = request.takeFilterState();
    exchange.timing?.enter("queue");
    this.#continue();
  }

  /** Called when the client is gone. A paused request is recorded too. */
  #abandonRequest(): void {
    const request = this.#buffered;
    if (!(request instanceof PausedRequest)) {
      this.#exchange?.abandon();
      return;
    }
    const { requestHead } = this.context;
    const exchange = this.#borrow();
    exchange.filterState = request.takeFilterState();
    const bytes = request.take();
    const end = bytes.length - EDIT_HEADROOM;
    readRequestHead(requestHead, bytes, 0, end, this.#headLimits);
    exchange.reset(request.startMs);
    exchange.begin(requestHead, false);
    exchange.abandon(true);
  }

  #takeBody(bytes: Uint8Array, start: number, end: number): number {
    const exchange = this.#borrow();
    const stop = this.#scan(exchange, bytes, start, end);
    if (stop < 0) return end;
    if (exchange.requestBody.isDone) this.#state = "responding";
    exchange.requestForwarder.pace.onBytes(stop - start, this.#activeMs);
    if (exchange.state !== "over") exchange.requestForwarder.sendBody(bytes, start, stop);
    else if (exchange.requestBody.isDone && exchange.response.isComplete) this.responseDone();
    return stop;
  }

  /**
   * Returns the end offset of the body bytes. Negative: the body is malformed and the connection is
   * closing.
   */
  #scan(exchange: Exchange, bytes: Uint8Array, start: number, end: number): number {
    const scanned = exchange.requestBody.scan(bytes, start, end);
    if (scanned === NEED_MORE) return end;
    if (scanned >= 0) {
      if (exchange.entry !== undefined) exchange.entry.requestEndMs = this.context.recentMs;
      return scanned;
    }
    exchange.response.keepsAlive = false;
    // The response is complete and only waits to be flushed, so no error reply follows it.
    if (exchange.response.isComplete) this.#state = "responding";
    else if (exchange.requestForwarder.isUploading) {
      this.#state = "responding";
      exchange.requestForwarder.endUpload();
    } else if (exchange.state === "over") this.refuse(parseFailure(scanned));
    else exchange.giveUp(parseFailure(scanned));
    return scanned;
  }

  refuse(failure: Failure): void {
    const exchange = this.#borrow();
    exchange.response.keepsAlive = false;
    // For delayReset(). The body's framing may be unknown, so all further input is discarded.
    const isUploading = this.#stream.http2Client?.endWithUpload();
    if (isUploading) exchange.requestBody.begin(UNTIL_ITS_END);
    this.#state = isUploading ? "body" : "responding";
    exchange.reply(localReply(failure));
  }

  // ---- Downstream interface, used by the exchange

  get isRequestDone(): boolean {
    return this.#state !== "body";
  }

  get hasHalfClosed(): boolean {
    return this.#hasEnded && this.#buffered === undefined && this.#state === "responding";
  }

  preambleFor(greetings: UpstreamPreamble | undefined): PreambleBytes | undefined {
    if (greetings === undefined) return undefined;
    const { peerAddress: address, peerPort: port } = this.#stream;
    const to = parseListenAddress(
      this.#handler.peersOf(this.#stream).localAddress.replace(/:(?=\d+$)/, " "),
    );
    return greetings.forHttp({ address, port }, to);
  }

  get closesAfterThis(): boolean {
    const settings = this.#connectionSettings;
    const isAtLimit = settings && hasReachedLimit(this, settings, this.#requests, this.#activeMs);
    // Clients stop their upload at a close (RFC 9112 9.5), so other reasons wait for the next response.
    if (this.#state === "body")
      return this.#hasEnded || this.#exchange?.requestForwarder.isFullDuplex !== true;
    return isAtLimit || this.context.isDraining || this.#hasEnded || this.#isObsolete;
  }

  /** True if the client should reconnect, because a new connection would be served differently. */
  get #isObsolete(): boolean {
    if (this.#clientChange !== undefined) return true;
    return this.#handler.isObsolete === true || this.#stream.peerExpiry?.isExpiring === true;
  }

  get partner(): Stream | undefined {
    return this.#exchange?.attempts.stream;
  }

  /** Data still passes, or a silent client would make its server look slow. */
  mirrorSilence(nowMs: number): void {
    if (this.#exchange !== undefined)
      mirrorSilence(this.#stream.liveness, this.partner?.liveness, false, nowMs);
  }

  get from(): Stream {
    return this.#stream;
  }

  sendResponse(bytes: Uint8Array, start: number, end: number): void {
    const exchange = this.#exchange;
    if (this.#state === "closed" || exchange === undefined) return;
    this.#activeMs = this.context.nowMs();
    exchange.trace?.responding();
    exchange.timing?.reportTo(this.#stream);
    if (!exchange.response.send(this.#stream, bytes, start, end)) exchange.attempts.pauseResponse();
  }

  /** With HTTP/2, curl 7.88 loses a response if RST_STREAM(NO_ERROR) follows it at once. */
  delayReset(): boolean {
    const { http2Client } = this.#stream;
    if (this.#state !== "body" || http2Client === undefined) return false;
    http2Client.enableFullDuplex();
    return true;
  }

  responseDone(): void {
    const exchange = this.#exchange;
    if (this.#state === "closed" || exchange === undefined) return;
    exchange.response.isComplete = true;
    if (exchange.response.unsentBytes === 0) this.#next(exchange.response.keepsAlive);
  }

  #next(keepsAlive: boolean): void {
    // The app has stopped the upload, but the response has announced no close. The client's next
    // request may be in transit, so the rest of the body is discarded if it ends soon.
    const awaitsEnd = keepsAlive || this.#exchange?.response.delaysReset === true;
    if (awaitsEnd && this.#state === "body" && !this.#hasEnded) {
      this.#exchange?.awaitBodyEnd();
      this.#resume();
      return;
    }
    // A pipelined request is dropped if we announced close. It is still served after the client's
    // half-close.
    const hasMore = keepsAlive && this.#buffered !== undefined && this.#state !== "body";
    const isLast = !keepsAlive || this.#state === "body" || this.#hasEnded;
    if (isLast && !hasMore) {
      this.#closeGracefully();
      return;
    }
    this.#state = "head";
    this.#stream.agent?.clearMarks();
    this.#giveExchangeBack();
    // A response that began before a change has not announced the close.
    if (this.context.endsIdle || !this.#mayServeMore) this.drain(false);
    if (this.#state === "head" && !this.#isTaking) this.#continue();
  }

  #continue(): void {
    if (this.#buffered !== undefined) this.#takeBuffered(this.#buffered);
    if (this.#state === "head" && this.#hasEnded) this.#closeGracefully();
    else if (this.#hasEnded && this.#needsBody)
      this.breakOff(); // the body will never be complete
    else if (this.#state === "head" || this.#needsBody) this.#resume();
    else if (this.#state === "responding" && this.#buffered === undefined) this.#resume(); // to notice a half-close
  }

  get #needsBody(): boolean {
    const buffered = this.#buffered;
    return this.#state === "body" || (buffered instanceof PausedRequest && buffered.takesBody);
  }

  pauseRequest(): void {
    if (this.#state === "body") this.#pause();
  }

  resumeRequest(): void {
    if (this.#state === "body") this.#resume();
  }

  recordStall(exchange: Exchange, event: StallEvent, seconds: number): void {
    countStall(this.#handler, exchange, event, seconds);
  }

  record(exchange: Exchange): void {
    endRequest(this.#handler, exchange, this.#stream, this.context);
  }

  recordMessages(exchange: Exchange): void {
    countMessages(this.#handler, exchange, this.#stream, this.context);
  }

  recordRetry(exchange: Exchange): void {
    countRetry(this.#handler, exchange, this.context);
  }

  becomeTunnel(
    { request, fields }: Upgrade,
    upstream: HttpUpstream,
    up: Stream,
    bytes: Uint8Array,
    headEnd: number,
    end: number,
  ): void {
    const handler = this.#handler;
    const ends = { down: this.#stream, up, upstream, role: handler, request, fields };
    const pending = { early: this.#buffered?.take(), hasEnded: this.#hasEnded };
    this.#finish(true);
    if (openTunnel(ends, pending, bytes, headEnd, end, this.context)) this.#resume();
  }

  // ---- flow control

  #pause(): void {
    if (this.#isPaused) return;
    this.#isPaused = true;
    this.#stream.pause();
  }

  #resume(): void {
    if (!this.#isPaused) return;
    this.#isPaused = false;
    this.#stream.resume();
  }

  protected override writable(): void {
    const exchange = this.#exchange;
    const response = exchange?.response;
    if (exchange === undefined || response === undefined || response.unsentBytes === 0) return;
    if (!response.flush(this.#stream)) return;
    this.#activeMs = this.context.nowMs();
    if (response.isComplete) this.#next(response.keepsAlive);
    else exchange.responseForwarder.resume();
  }

  // ---- timeouts

  /**
   * The next deadline of an in-flight request. The idle timeout is tracked here, most others by the
   * exchange. Its timer first fires after 1 s, which is the shortest timeout of a ListenerPolicy.
   */
  #dueMs(exchange: Exchange): number {
    if (this.#state === "head") return exchange.dueMs;
    const idleMs = this.#handler.settings?.streamIdleTimeoutMs;
    const idleDueMs = this.context.streamIdleDeadline(this.#activeMs, idleMs);
    return Math.min(exchange.dueMs, idleDueMs, this.#bodyDueMs(exchange));
  }

  #bodyDueMs({ startMs, state }: Exchange): number {
    const isRunning = this.#state === "body" && (state === "trying" || state === "delayed");
    return dueAfter(startMs, (isRunning && this.#handler.settings?.bodyMsMax) || 0);
  }

  requestDue(): void {
    const { scheduler } = this.context.deps;
    scheduler.dispatch(this.#exchange?.group ?? scheduler.root, () => this.#checkDeadlines());
  }

  #checkDeadlines(): void {
    this.runProtected(() => {
      const nowMs = this.context.nowMs();
      const due = this.#exchange;
      if (due !== undefined && this.#dueMs(due) <= nowMs) this.#runDue(due, nowMs);
      const next = this.#exchange;
      if (next !== undefined) next.arm(Math.max(this.#dueMs(next), nowMs + 1));
    });
  }

  #runDue(exchange: Exchange, nowMs: number): void {
    if (this.#state === "head") {
      this.#buffered = undefined;
      exchange.reset(nowMs);
      this.refuse(FAILURES.header_timeout);
    } else if (exchange.response.isSent) this.#closeGracefully();
    else if (exchange.dueMs <= nowMs) exchange.runDue(nowMs);
    else if (exchange.response.isComplete) this.cut();
    else if (this.#bodyDueMs(exchange) <= nowMs) exchange.giveUp(FAILURES.body_timeout);
    else exchange.giveUp(FAILURES.stream_idle);
  }

  endIdle(nowMs: number): number {
    const isIdle =
      this.#exchange === undefined && this.#state !== "paused" && !hasUnread(this.#stream);
    const sinceMs = isIdle ? this.#activeMs : nowMs;
    const expiringMs = nowMs + (this.#stream.peerExpiry?.leftMs ?? Number.POSITIVE_INFINITY);
    const dueMs = Math.min(watchIdle(this.#connectionSettings, sinceMs, this.context), expiringMs);
    if (dueMs > nowMs || !isIdle) return dueMs;
    this.runProtected(() => this.#closeGracefully());
    return Number.POSITIVE_INFINITY;
  }

  // ---- closing

  /** Closes gracefully once everything is sent. */
  #closeGracefully(): void {
    this.#buffered = undefined;
    if (this.#hasEnded) {
      this.#stream.close();
      this.#finish();
      return;
    }
    const awaitsUpload = this.#awaitsUpload;
    this.#leaveStream();
    const lingering = new Lingering(this.#stream, this, this.context);
    if (awaitsUpload) lingering.awaitUpload();
  }

  /**
   * Many clients read the response only after their upload. Within the mesh, only a 413 waits for
   * that, because the writes of an endless upload must fail soon after its app has gone.
   */
  get #awaitsUpload(): boolean {
    const status = this.#exchange?.status;
    if (this.#state !== "body" || status === FAILURES.body_timeout.status) return false;
    return status === FAILURES.body_too_large.status || this.#handler.ingress !== undefined;
  }

  /**
   * Called before another object takes over the stream and the entry among the open connections.
   */
  #leaveStream(): void {
    this.#state = "closed";
    this.#giveExchangeBack();
    this.context.pinnedUpstreams.end(this);
    this.#resume();
  }

  protected override ended(): void {
    this.#hasEnded = true;
    if (this.#needsBody && this.#exchange?.requestForwarder.isUploading === true)
      this.#exchange.requestForwarder.endUpload();
    else if (this.#needsBody && this.#exchange?.response.isSent === true) this.#closeGracefully();
    else if (this.#needsBody)
      this.breakOff(); // the body will never be complete
    else if (this.#state === "head") this.#closeGracefully();
    else if (this.#state === "responding") this.#exchange?.attempts.passEnd();
  }

  hangUp(): void {
    this.#exchange?.abandon();
    this.#stream.close();
    this.#finish();
  }

  protected override closed(_stream: Stream, _reason: CloseReason): void {
    this.#abandonRequest();
    this.#finish();
  }

  requestFacts(): unknown {
    return this.#state === "head" ? undefined : this.#handler.tunnelFacts?.();
  }

  get #mayServeMore(): boolean {
    return this.#handler.isUnusable !== true && this.#clientChange !== "edited";
  }

  drain(isFinal: boolean): void {
    if (this.#state !== "head" || this.#buffered !== undefined) return;
    if (hasUnread(this.#stream) && this.#mayServeMore) return;
    if (isFinal || (this.#requests > 0 && this.#stream.multiplexed?.isRetiring !== true))
      this.#closeGracefully();
  }

  release(mayGo: (fd: number) => boolean): boolean {
    const { requestsMax, connectionMsMax } = this.#connectionSettings ?? {};
    const isBetween =
      this.#state === "head" && this.#buffered === undefined && this.#exchange === undefined;
    if (!isBetween || this.#hasEnded || this.#requests === 0 || this.#clientChange !== undefined)
      return false;
    // The request count, the age and NTLM pinning exist only on this thread.
    if (requestsMax || connectionMsMax || this.context.pinnedUpstreams.has(this)) return false;
    if (this.#stream.socket?.release(mayGo) !== true) return false;
    this.#finish();
    return true;
  }

  /** Each request is decided under the snapshot that is current when it arrives. */
  onSnapshotChanged(): void {
    this.#handler.refresh();
    watchIdle(this.#connectionSettings, this.#activeMs, this.context);
    if (this.#buffered instanceof PausedRequest) this.#buffered.onSnapshotChanged();
    else if (this.#handler.isUnusable === true) this.drain(true);
  }

  onClientsChanged(changeOf: ChangeOf): void {
    const change = changeOf(this.#stream);
    if (change === undefined) return;
    this.context.changedClients ??= new WeakMap();
    this.context.changedClients.set(this, change);
    if (change === "edited") this.drain(true);
  }

  get #clientChange(): ClientChange | undefined {
    return this.context.changedClients?.get(this);
  }

  breakOff(): void {
    // A paused request is not counted yet.
    const hasEarlier = this.#requests > (this.#state === "paused" ? 0 : 1);
    const brokenBytes = this.#exchange?.writtenBytesMin ?? 0;
    if (!hasEarlier || this.#stream.hasUndelivered?.(brokenBytes) !== true) {
      this.cut();
      return;
    }
    this.#abandonRequest();
    this.#buffered?.clear();
    this.#buffered = undefined;
    this.#leaveStream();
    new LateReset(this.#stream, this, this.context, brokenBytes);
  }

  cut(): void {
    this.#abandonRequest();
    this.#stream.reset();
    this.#finish();
  }

  protected override abandon(): void {
    this.#stream.reset();
    this.#exchange?.abandon();
    this.#finish();
  }

  #finish(isFollowed = false): void {
    if (this.#state === "closed") return;
    this.#state = "closed";
    this.#buffered?.clear();
    this.#buffered = undefined;
    this.#giveExchangeBack();
    this.context.pinnedUpstreams.end(this);
    this.context.unregister(this, isFollowed);
  }
}
