// An endpoint (Target) and its upstream HTTP/1.1 connections. Each connection serves one exchange
// at a time, and waits in its target's pool in between:
//
//   connecting -> head <-> body -> (released) idle -> head ...        any -> closed
//                  head -> switched (101: a tunnel takes the stream)
import { assert } from "#agent/base/assert.ts";
import {
  type CloseReason,
  type DialTarget,
  EDIT_HEADROOM,
  fallbackTargetOf,
  hasUnread,
  type PlainTarget,
  type Stream,
} from "#agent/base/net/net.ts";
import type { Deadline } from "#agent/base/timer-wheel.ts";
import { userTimeoutMsOf } from "#agent/contracts/mesh/user-timeout.ts";
import type { CallerFamilies } from "#agent/observe/metrics/caller-families.ts";
import type { FlowFamily } from "#agent/observe/metrics/flow-metrics.ts";
import type { ConnectionFamily, RequestFamily } from "#agent/observe/metrics/request-metrics.ts";
import { type ClusterLimits, type Endpoint, isIstioPeer } from "#agent/policy/clusters.ts";
import { BodyReader } from "#agent/protocol/http1/body.ts";
import type { ResponseHead } from "#agent/protocol/http1/head.ts";
import { InterimAllowance } from "#agent/protocol/http1/interim.ts";
import { NEED_MORE } from "#agent/protocol/http1/parse-error.ts";
import { readResponseHead } from "#agent/protocol/http1/read-response.ts";
import { ByteBuffer } from "#agent/proxy/buffers/byte-buffer.ts";
import { ErrorBoundary } from "#agent/proxy/connection/error-boundary.ts";
import type { ThreadContext } from "#agent/proxy/connection/thread-context.ts";
import { dialWithPreamble, type PreambleBytes } from "#agent/proxy/connection/upstream-preamble.ts";
import { type Failure, isUnprocessed, upgradeFailureOf } from "./failure.ts";

/** One endpoint, with its dial settings and its idle connections, newest last. */
export class Target {
  readonly endpoint: Endpoint;
  readonly dialHttp: DialTarget;
  readonly dialOpaque: DialTarget;
  /** Requests dial no new connection before this monotonic time. Set only for a waypoint. */
  declare pausedUntilMs?: number;
  /**
   * Equal keys mean the same address and identity, so idle connections survive a snapshot change.
   */
  readonly key: string;
  readonly idle: HttpUpstream[] = [];
  /** All connections that are not closed yet, including idle ones and those of earlier views. */
  open = new Set<HttpUpstream>();
  /** Created on first use. */
  requestFamilies: CallerFamilies<RequestFamily> | undefined;
  connectionFamilies: CallerFamilies<ConnectionFamily> | undefined;
  flowFamilies: CallerFamilies<FlowFamily> | undefined;
  /**
   * Shared by this endpoint's targets in all views. With a link from each to the next, an old
   * connection would retain one target for every later snapshot.
   */
  #latest: { target: Target | undefined } = { target: this };
  /** When it was added to an existing cluster. -Infinity if it was created with the cluster. */
  sinceMs = Number.NEGATIVE_INFINITY;

  /**
   * `id` defaults to the endpoint's id. Pass another if the target must keep its key when its
   * address changes.
   */
  constructor(
    endpoint: Endpoint,
    dialHttp: DialTarget,
    dialOpaque: DialTarget,
    id: string = endpoint.id,
  ) {
    this.endpoint = endpoint;
    this.dialHttp = dialHttp;
    this.dialOpaque = dialOpaque;
    const { mesh } = endpoint;
    const { wireProtocol, tls } = dialHttp.is === "plain" ? dialHttp : ({} as Partial<PlainTarget>);
    this.key = `${id} ${mesh?.port} ${mesh?.tunnelTo ?? mesh?.serverName} ${mesh?.identity} ${wireProtocol}`;
    if (mesh?.otherIdentities !== undefined) this.key += mesh.otherIdentities.join();
    if (tls !== undefined) this.key += JSON.stringify(tls);
  }

  /** The same endpoint in the cluster's current view. Undefined once a snapshot has removed it. */
  get current(): Target | undefined {
    return this.#latest.target;
  }

  /** Passes the connections to the same endpoint in a new view. Undefined: that view lacks it. */
  replaceWith(successor: Target | undefined): void {
    this.#latest.target = successor;
    if (successor === undefined) return;
    successor.#latest = this.#latest;
    successor.open = this.open;
    for (const upstream of this.idle) upstream.target = successor;
    successor.idle.push(...this.idle.splice(0));
  }
}

/** The exchange that an upstream connection serves and reports its events to. */
export interface UpstreamListener {
  readonly state: string;
  readonly connection: { readonly from: Stream };
  readonly isHead: boolean;
  readonly isIdempotent: boolean;
  readonly attempts: {
    connected(): void;
    connectFailed(code: string): void;
    /** The connection can accept more of the request. */
    writable(): void;
    /** The connection closed before the response was complete. */
    lost(): void;
    /** The server refused the request without processing it. */
    refused(): void;
    /** The endpoints changed before anything was sent. */
    redial(): void;
    /** The endpoint's host has stopped responding, or gossip reports it as down. */
    silent(): void;
  };
  readonly grpc: {
    watch(head: ResponseHead, body: BodyReader): void;
    ended(body: BodyReader): void;
  };
  readonly requestForwarder: {
    /** True if the response has ended, and only the rest of the request remains. */
    readonly isUploading: boolean;
    /** Called if the server closes or sends more while `isUploading`. */
    endUpload(): void;
  };
  readonly responseForwarder: {
    forwardInterim(bytes: Uint8Array, headEnd: number): void;
    /** Returns false if the response was discarded for a retry. */
    forwardResponse(stop: number, limit: number, isReusable: boolean): boolean;
    forwardBody(bytes: Uint8Array, start: number, end: number): void;
    /** `isOpen`: the server has not closed, and has sent nothing after the response. */
    onUpstreamEnd(isReusable: boolean, isOpen?: boolean): void;
    switchProtocols(upstream: HttpUpstream, bytes: Uint8Array, headEnd: number, end: number): void;
    onInvalidResponse(): void;
  };
  giveUp(failure: Failure): void;
}

/** The part of an UpstreamCluster that connections and their requests use. */
interface Pool {
  readonly view: { readonly limits: ClusterLimits };
  readonly generation: number;
  outageLimitMs: number;
  release(upstream: HttpUpstream, keep?: () => void): void;
  forget(upstream: HttpUpstream): void;
  releaseConnection(): void;
  countActive(target: Target, delta: number): void;
}

export class HttpUpstream extends ErrorBoundary {
  readonly cluster: Pool;
  stream: Stream;
  /** The address of the clients that may use it. Undefined: the kernel chose its address. */
  readonly source: string | undefined;
  #dialled: DialTarget;
  readonly #preamble: PreambleBytes | undefined;
  target: Target;
  /** `target` follows a name's first address (DNS_ROUND_ROBIN). This one has the connection's own. */
  readonly dialledTarget: Target;
  exchange: UpstreamListener | undefined;
  isConnected = false;
  /** True once we have half-closed. */
  hasHalfClosed = false;
  /** Number of exchanges started on this connection. */
  requests = 0;
  /** Bytes of the requests before the current one. */
  earlierBytes = 0;
  idleSinceMs = 0;
  /** See UpstreamCluster. */
  readonly generation: number;
  readonly #body = new BodyReader(true);
  #isInBody = false;
  readonly #interim = new InterimAllowance();
  /** True if an interim response was forwarded. */
  #hasInterim = false;
  /** An incomplete or held response head. */
  #partialHead: ByteBuffer | undefined;
  #isCounted = true;
  /** Undefined if the connection's duration is unlimited. */
  #lifetime: Deadline | undefined;
  /**
   * True if the maximum duration has passed, so the connection closes after the current request.
   */
  isExpired = false;
  #isPaused = false;
  #keepAlive = true;

  /** Dials the target. The caller must have claimed the connection from the cluster. */
  constructor(
    cluster: Pool,
    target: Target,
    context: ThreadContext,
    { preamble, source }: { preamble: PreambleBytes | undefined; source: string | undefined },
  ) {
    super(context);
    this.#preamble = preamble;
    this.cluster = cluster;
    this.target = target;
    this.dialledTarget = target;
    this.generation = cluster.generation;
    target.open.add(this);
    const { maxConnectionMs } = cluster.view.limits;
    if (maxConnectionMs !== undefined) {
      this.#lifetime = context.deadline(() => this.#onExpired());
      this.#lifetime.set(context.nowMs() + maxConnectionMs);
    }
    this.source = source;
    this.#dialled = source === undefined ? target.dialHttp : withSource(target.dialHttp, source);
    this.stream = dialWithPreamble(context.deps.network, this.#dialled, preamble, this);
  }

  /** Starts an exchange on this connection. */
  begin(exchange: UpstreamListener): void {
    assert(this.exchange === undefined, "an upstream connection serves one exchange at a time");
    assert(!this.hasHalfClosed, "a half-closed connection is not reused");
    this.exchange = exchange;
    this.requests++;
    this.stream.agent?.clearMarks();
    this.#isInBody = false;
    if (this.#hasInterim) this.#interim.begin();
    this.#hasInterim = false;
  }

  get partner(): Stream | undefined {
    return this.exchange?.connection.from;
  }

  /** True once any byte of the response has arrived. */
  get hasResponse(): boolean {
    return this.#isInBody || this.#hasInterim || this.#partialHead !== undefined;
  }

  /**
   * True if the connection may have been dead before the request was sent: a pooled connection, or
   * a multiplexed one.
   */
  get wasInUse(): boolean {
    return this.requests > 1 || this.stream.agent?.isSessionGone === true;
  }

  /**
   * Half-closes after the last request. Skipped for HTTP/2 apps, which already got END_STREAM and
   * would see a cancellation, and for TLS servers, which would too.
   */
  endRequests(): void {
    const { dialHttp } = this.target;
    const isPlain = dialHttp.is === "plain";
    if (this.hasHalfClosed || (isPlain && (dialHttp.wireProtocol ?? dialHttp.tls) !== undefined))
      return;
    this.hasHalfClosed = true;
    this.stream.endWrite();
  }

  #onExpired(): void {
    this.isExpired = true;
    if (this.exchange !== undefined || !this.#isCounted) return;
    this.cluster.forget(this);
    this.close();
  }

  /** Call it before reuse. Returns true if it closed, because the peer's certificate ends. */
  closeIfExpiring(): boolean {
    if (this.stream.peerExpiry?.isExpiring !== true) return false;
    this.close();
    return true;
  }

  /** True if the endpoint is not in the current snapshot. */
  get isEndpointGone(): boolean {
    const { current } = this.target;
    this.target = current ?? this.target;
    return current === undefined;
  }

  pause(): void {
    this.#isPaused = true;
    this.stream.pause();
  }

  resume(): void {
    if (!this.#isPaused) return;
    this.#isPaused = false;
    this.stream.resume();
  }

  /** Called if the host is down while others are up. */
  hostDown(): void {
    if (this.isConnected) this.onSilence();
    else this.exchange?.attempts.connectFailed("host_down");
  }

  /** Closes a pooled connection. A request continues, unless it can be repeated elsewhere. */
  onSilence(): void {
    this.runProtected(() => {
      this.cluster.outageLimitMs = this.context.nowMs() + userTimeoutMsOf(this.#dialled);
      if (this.exchange !== undefined) this.exchange.attempts.silent();
      else if (this.target.idle.includes(this)) {
        this.cluster.forget(this);
        this.close();
      }
      this.#failIfPodVanished();
    });
  }

  /** A pod that is both silent and removed never responds, and its node sends no reset. */
  #failIfPodVanished(): void {
    if (isIstioPeer(this.target.endpoint) && this.stream.isSilent === true && this.isEndpointGone)
      this.exchange?.attempts.lost();
  }

  /** Redials if the endpoint moved or was removed, because a pending dial would only time out. */
  endpointGone(hasOthers: boolean): void {
    if (this.isConnected) this.#failIfPodVanished();
    else if (hasOthers) this.exchange?.attempts.redial();
  }

  close(): void {
    this.exchange = undefined;
    this.#partialHead = undefined;
    this.stream.close();
    this.#uncount();
  }

  /**
   * Aborts in the middle of an exchange. Sends a reset rather than a normal close, so the server
   * knows the client is gone and stops processing the request.
   */
  abort(): void {
    this.exchange = undefined;
    this.#partialHead = undefined;
    this.stream.reset();
    this.#uncount();
  }

  /**
   * Hands the stream to a tunnel. The connection stays counted until detachedClosed() is called.
   */
  detach(): Stream {
    this.exchange = undefined;
    this.target.open.delete(this);
    return this.stream;
  }

  /** Called by the owner of a detached stream when it has closed. */
  detachedClosed(): void {
    this.#uncount();
  }

  protected override opened(): void {
    this.isConnected = true;
    this.exchange?.attempts.connected();
  }

  protected override received(
    _stream: Stream,
    bytes: Uint8Array,
    start: number,
    end: number,
  ): void {
    if (this.exchange === undefined) {
      // Unsolicited bytes, such as a late 408. The connection cannot be trusted with another
      // request.
      this.cluster.forget(this);
      this.close();
      return;
    }
    if (this.#isInBody) {
      if (this.exchange.requestForwarder.isUploading) this.exchange.requestForwarder.endUpload();
      else this.#receiveBody(this.exchange, bytes, start, end);
      return;
    }
    const partial = this.#partialHead;
    if (partial === undefined) {
      this.#receiveHead(this.exchange, bytes, start, end, end + EDIT_HEADROOM);
      return;
    }
    if (partial.addToHead(bytes, start, end)) this.#receiveStoredHead();
  }

  /** Stores a 101 and the bytes behind it, and stops reading until repeatHead(). */
  holdHead(bytes: Uint8Array, start: number, end: number): void {
    this.#partialHead = new ByteBuffer();
    this.#partialHead.add(bytes, start, end);
    this.pause();
  }

  repeatHead(): void {
    this.resume();
    this.#receiveStoredHead();
  }

  #receiveStoredHead(): void {
    const joined = this.#partialHead?.take();
    this.#partialHead = undefined;
    if (joined !== undefined && this.exchange !== undefined)
      this.#receiveHead(this.exchange, joined, 0, joined.length - EDIT_HEADROOM, joined.length);
  }

  #receiveHead(
    exchange: UpstreamListener,
    bytes: Uint8Array,
    start: number,
    end: number,
    limit: number,
  ): void {
    const head = this.context.responseHead;
    const limits = this.context.headLimitsOf(this.stream);
    let at = start;
    for (;;) {
      const headEnd = readResponseHead(head, bytes, at, end, limits, exchange.isHead, false);
      if (headEnd === NEED_MORE) {
        this.#partialHead = new ByteBuffer();
        this.#partialHead.add(bytes, at, end);
        return;
      }
      if (headEnd < 0) {
        exchange.responseForwarder.onInvalidResponse();
        return;
      }
      if (!head.isInterim) {
        this.#receiveFinalHead(exchange, bytes, headEnd, end, limit);
        return;
      }
      this.#hasInterim = true;
      if (!this.#interim.spend(headEnd - at)) {
        exchange.responseForwarder.onInvalidResponse();
        return;
      }
      exchange.responseForwarder.forwardInterim(bytes, headEnd);
      if (this.exchange !== exchange || headEnd === end) return;
      at = headEnd;
    }
  }

  #receiveFinalHead(
    exchange: UpstreamListener,
    bytes: Uint8Array,
    headEnd: number,
    end: number,
    limit: number,
  ): void {
    const head = this.context.responseHead;
    if (head.status === 101) {
      exchange.responseForwarder.switchProtocols(this, bytes, headEnd, end);
      return;
    }
    this.#body.begin(head);
    exchange.grpc.watch(head, this.#body);
    this.#isInBody = true;
    let stop = headEnd;
    if (!this.#body.isDone && headEnd < end) {
      const scanned = this.#body.scan(bytes, headEnd, end);
      if (scanned < NEED_MORE) {
        exchange.responseForwarder.onInvalidResponse();
        return;
      }
      stop = scanned === NEED_MORE ? end : scanned;
    }
    const isDone = this.#body.isDone;
    const isReusable = isDone && head.keepAlive && this.#endsAt(stop, end);
    if (!exchange.responseForwarder.forwardResponse(stop, limit, isReusable)) return;
    if (isDone) this.#done(exchange, isReusable, stop === end);
    else this.#keepAlive = head.keepAlive;
  }

  #receiveBody(exchange: UpstreamListener, bytes: Uint8Array, start: number, end: number): void {
    const scanned = this.#body.scan(bytes, start, end);
    if (scanned < NEED_MORE) {
      exchange.responseForwarder.onInvalidResponse();
      return;
    }
    const stop = scanned === NEED_MORE ? end : scanned;
    exchange.responseForwarder.forwardBody(bytes, start, stop);
    if (this.exchange === exchange && this.#body.isDone) {
      this.#done(exchange, this.#keepAlive && this.#endsAt(stop, end), stop === end);
    }
  }

  #done(exchange: UpstreamListener, isReusable: boolean, isOpen: boolean): void {
    exchange.grpc.ended(this.#body);
    exchange.responseForwarder.onUpstreamEnd(isReusable, isOpen);
  }

  /**
   * True if no bytes follow the response, read or unread. The next request would take them for its
   * own response (RFC 9112 6.3).
   */
  #endsAt(stop: number, end: number): boolean {
    return stop === end && !hasUnread(this.stream);
  }

  protected override writable(): void {
    this.exchange?.attempts.writable();
  }

  protected override ended(): void {
    const { exchange } = this;
    if (exchange === undefined) {
      this.cluster.forget(this);
      this.close();
    } else if (exchange.requestForwarder.isUploading) exchange.requestForwarder.endUpload();
    else if (this.#isInBody && this.#body.end()) exchange.responseForwarder.onUpstreamEnd(false);
    else if (this.#wasClosedBeforeRequest(true)) exchange.attempts.refused();
    else exchange.attempts.lost();
  }

  /**
   * True if TCP proves that the server closed before the request arrived (ADR 99). Either its reset
   * came before any byte of the request was transmitted, or its FIN acknowledged none of them and
   * its kernel then reset the connection.
   */
  #wasClosedBeforeRequest(hasFin: boolean): boolean {
    if (this.hasResponse) return false;
    const { acked, transmitted } = this.stream.socket?.bytesAtReset ?? {};
    return transmitted === this.earlierBytes || (hasFin && acked === this.earlierBytes);
  }

  protected override closed(_stream: Stream, reason: CloseReason): void {
    const { exchange } = this;
    if (exchange !== undefined && this.#dialsElsewhere(reason)) return;
    // Uncounting wakes the waiting requests, which must not find this connection in the pool.
    if (exchange === undefined) this.cluster.forget(this);
    this.#uncount();
    if (reason.is === "connect_failed") this.context.countConnectFailure(reason.code);
    if (exchange !== undefined) this.#reportClose(exchange, reason);
  }

  #reportClose(exchange: UpstreamListener, reason: CloseReason): void {
    if (exchange.requestForwarder.isUploading) exchange.requestForwarder.endUpload();
    else if (reason.is === "connect_failed") exchange.attempts.connectFailed(reason.code);
    else if (reason.is === "ended" && this.#isInBody && this.#body.end()) {
      exchange.responseForwarder.onUpstreamEnd(false);
    } else if (this.#isUnprocessed(reason)) exchange.attempts.refused();
    else if (reason.is === "failed" && reason.code === "EPROTO")
      exchange.responseForwarder.onInvalidResponse();
    else {
      const failure = upgradeFailureOf(reason);
      if (failure === undefined) exchange.attempts.lost();
      else exchange.giveUp(failure);
    }
  }

  #isUnprocessed(reason: CloseReason): boolean {
    if (isUnprocessed(reason)) return !this.hasResponse;
    // Linux reports a reset as EPIPE if a FIN preceded it.
    return reason.is === "failed" && this.#wasClosedBeforeRequest(reason.code === "EPIPE");
  }

  #dialsElsewhere(reason: CloseReason): boolean {
    const next =
      reason.is === "connect_failed" ? fallbackTargetOf(this.#dialled, reason.code) : undefined;
    if (next === undefined) return false;
    this.#dialled = next;
    this.stream = dialWithPreamble(this.context.deps.network, next, this.#preamble, this);
    return true;
  }

  protected override abandon(): void {
    const { exchange } = this;
    if (exchange !== undefined) exchange.attempts.lost();
    this.close();
  }

  #uncount(): void {
    if (!this.#isCounted) return;
    this.#isCounted = false;
    this.#lifetime?.cancel();
    this.target.open.delete(this);
    this.cluster.releaseConnection();
  }
}

function withSource(dial: DialTarget, source: string): DialTarget {
  if (dial.is === "mesh" || dial.via === undefined) return { ...dial, source };
  return { ...dial, via: { ...dial.via, source } };
}
