// One HTTP request and its response. Executes the filter chain's decision and records the result. A
// downstream connection borrows an Exchange for each request, and while it reads a head that
// arrives in pieces.
//
//   over -> delayed? -> trying (attempts.ts) -> responding -> over
//
// A 2xx response does not end a request (RFC 9112 9.5, RFC 9113 8.1). The exchange stays in
// `responding` until the request is sent too, or either side closes.

import { assert } from "#agent/base/assert.ts";
import { hasMark, type Stream } from "#agent/base/net/net.ts";
import { MARK } from "#agent/base/net/stream-capabilities.ts";
import { Deadline, type Due } from "#agent/base/timer-wheel.ts";
import { BodyReader } from "#agent/protocol/http1/body.ts";
import type { RequestHead, ResponseHead } from "#agent/protocol/http1/head.ts";
import { NEED_MORE } from "#agent/protocol/http1/parse-error.ts";
import {
  FAILURES,
  type Failure,
  parseFailure,
  withRetriesExhausted,
} from "#agent/proxy/upstream/failure.ts";
import type {
  HttpUpstream,
  Target,
  UpstreamListener,
} from "#agent/proxy/upstream/http-upstream.ts";
import type { UpstreamCluster } from "#agent/proxy/upstream/upstream-cluster.ts";
import { isIdempotent } from "#agent/resilience/retry.ts";
import type { Requester } from "./attempted-request.ts";
import { Attempts } from "./attempts.ts";
import type { FilterPipeline } from "./filter-pipeline.ts";
import { type ActiveRequest, FilterState } from "./filter-state.ts";
import { offersLogin, requestsLogin } from "./ntlm-pinning.ts";
import type { PausedRequest } from "./paused-request.ts";
import { isFailed, RequestEntry } from "./request/access-record.ts";
import { BodyPace } from "./request/body-pace.ts";
import { finishEdits, finishPlan, type ResponseInfo } from "./request/field-values.ts";
import { GrpcCall } from "./request/grpc-call.ts";
import { type StoredView, storedView } from "./request/head-view.ts";
import { lineOfBytes, lineOfHead, type RequestLine } from "./request/request-line.ts";
import { RequestTiming } from "./request/request-timing.ts";
import type { RequestTrace } from "./request/request-trace.ts";
import { type StallEvent, StallTimer } from "./request/stall-timer.ts";
import {
  delayOf,
  type FieldPlan,
  type ForwardPlan,
  fieldsOf,
  type LocalReply,
  localReply,
  withField,
  withPlanCors,
} from "./request/traffic-plan.ts";
import type { RequestContext } from "./request-context.ts";
import { checkBody, isMeshError } from "./request-watcher.ts";
import { type ResponseSink, ResponseWriter } from "./response-writer.ts";
import type {
  FilteredExchange,
  RequestReceiver,
  ResponseReceiver,
  StreamFilter,
} from "./stream-filter.ts";
import { NO_FILTERS } from "./stream-filter.ts";
import { isForwardableStatus, isValidUpgrade, type Upgrade } from "./tunnel.ts";

const NEVER = Number.POSITIVE_INFINITY;
const UNAUTHORIZED = 401;

type State = "over" | "delayed" | "trying" | "responding";

/** The handling of the rest of the request's body. */
type Upload =
  /** The client waits for a 100, so the server may expect no body. */
  | "awaiting_continue"
  | "until_response"
  /** It is forwarded even after the response has ended. */
  | "full_duplex"
  /** The response has ended, and only the rest of the request remains. */
  | "after_response"
  /** A watcher has rejected it. */
  | "discarded";

/** The downstream connection that an exchange serves. */
export interface Downstream extends Requester, ResponseSink {
  /** Applies backpressure, because the upstream is not keeping up with the request. */
  pauseRequest(): void;
  resumeRequest(): void;
  /** Rejects a malformed request: sends one reply and stops reading. */
  refuse(failure: Failure): void;
  /** Nothing more will be sent for this request. */
  responseDone(): void;
  /** Called when `up` responded with a 101, whose head is bytes[..headEnd). */
  becomeTunnel(
    upgrade: Upgrade,
    upstream: HttpUpstream,
    up: Stream,
    bytes: Uint8Array,
    headEnd: number,
    end: number,
  ): void;
  recordStall(exchange: Exchange, event: StallEvent): void;
  record(exchange: Exchange): void;
  recordMessages(exchange: Exchange): void;
  recordRetry(exchange: Exchange): void;
  /** Called when the exchange's timer fires. */
  requestDue(): void;
  /**
   * Resets the connection because the current request cannot be completed, but only after earlier
   * responses have been delivered.
   */
  breakOff(): void;
  runProtected(task: () => void): void;
}

export class Exchange
  implements
    Due,
    ActiveRequest,
    UpstreamListener,
    FilteredExchange,
    RequestReceiver,
    ResponseReceiver
{
  readonly #context: RequestContext;
  /**
   * Only ever moved earlier, and left set between requests. When it fires, the handler checks what
   * is actually due.
   */
  readonly #deadline: Deadline;
  #downstream: Downstream | undefined;
  readonly attempts: Attempts;
  readonly response: ResponseWriter;
  readonly requestBody = new BodyReader();
  readonly pace: BodyPace;
  readonly grpc = new GrpcCall();
  state: State = "over";
  plan: ForwardPlan | undefined;
  /** Set if the request was paused and goes through the filter chain again. */
  paused: PausedRequest | undefined;
  filterState = new FilterState();
  /** Scans the body that the upstream gets. With a filter, that is not the client's. */
  #sentBody = this.requestBody;
  #filteredBody: BodyReader | undefined;
  /** Data for the access log, if that is enabled. */
  entry: RequestEntry | undefined;
  /** Set when the request fails, for the flight recorder. */
  line: RequestLine | undefined;
  /** Undefined if the request is not traced, or has ended. */
  trace: RequestTrace | undefined;
  /** The `entry` object, reused for the next request. */
  #spareEntry: RequestEntry | undefined;
  /** A copy of the request, if it is an upgrade. */
  upgrade: StoredView | undefined;
  isHead = false;
  isIdempotent = false;
  /** True for an NTLM or Negotiate login, which pins the upstream connection to this client. */
  isLogin = false;
  startMs = 0;
  /** Later than `startMs` after a retry or an injected delay. */
  attemptStartMs = 0;
  requestBytes = 0;
  responseBytes = 0;
  status = 0;
  flags = "-";
  details = "via_upstream";
  /** The decision id, if the request was denied. */
  decision: string | undefined;
  #upload: Upload = "until_response";
  /** The cluster in whose limit of requests this one counts. */
  #claimedCluster: UpstreamCluster | undefined;
  #isUpstreamBlocked = false;
  /** How far the response's head has come. A failure can replace it until the client has it. */
  #responseHeadAt: "upstream" | "filters" | "client" = "upstream";
  /** Deadline for a head that arrives in pieces, or for the end of a discarded body. */
  #headDueMs = NEVER;
  /** First the end of the fault delay, then the route's timeout. */
  #totalDueMs = NEVER;
  readonly #stall = new StallTimer();

  constructor(context: RequestContext) {
    this.#context = context;
    this.#deadline = new Deadline(context.deps.wheel, this);
    this.attempts = new Attempts(this, context);
    this.pace = new BodyPace();
    this.response = new ResponseWriter(this, context);
  }

  // ---- ownership

  serve(connection: Downstream): void {
    this.#downstream = connection;
  }

  /**
   * Detaches from the connection. Clears the request's references, which would keep a snapshot
   * alive.
   */
  leave(): void {
    this.filterState.clear();
    this.#downstream = undefined;
    this.#headDueMs = NEVER;
    this.pace.end();
    this.plan = undefined;
    this.paused = undefined;
    this.entry = undefined;
    this.line = undefined;
    this.trace = undefined;
    this.upgrade = undefined;
    this.attempts.target = undefined;
    this.response.clear();
  }

  /** Releases an exchange that will not be used again. */
  discard(): void {
    this.#deadline.cancel();
  }

  get connection(): Downstream {
    const downstream = this.#downstream;
    assert(downstream !== undefined, "an exchange under way has a connection");
    return downstream;
  }

  get from(): Stream {
    return this.connection.from;
  }

  get timing(): RequestTiming | undefined {
    return this.filterState.timing;
  }

  /** Gives the filters' state to a paused request. */
  takeFilterState(): FilterState {
    const { filterState } = this;
    this.filterState = new FilterState();
    return filterState;
  }

  get target(): Target | undefined {
    return this.attempts.target;
  }

  get clusterName(): string | undefined {
    return this.plan?.cluster?.view.name;
  }

  // ---- the request

  /** Starts the header timeout when part of a head has arrived. */
  awaitHead(nowMs: number, timeoutMs: number): void {
    if (this.#headDueMs !== NEVER) return;
    this.#headDueMs = nowMs + timeoutMs;
    this.arm(this.#headDueMs);
  }

  /** Limits the wait for the rest of a body that is discarded. */
  awaitBodyEnd(): void {
    this.#headDueMs = this.#context.nowMs() + this.#context.config.lingerMs;
    this.arm(this.#headDueMs);
  }

  /** Prepares for a new request. */
  reset(nowMs: number): void {
    this.#headDueMs = NEVER;
    this.startMs = nowMs;
    this.attemptStartMs = nowMs;
    this.requestBytes = 0;
    this.requestBody.contentBytes = 0;
    this.responseBytes = 0;
    this.status = 0;
    this.flags = "-";
    this.details = "via_upstream";
    this.decision = undefined;
    this.entry = undefined;
    this.isHead = false;
    this.#sentBody = this.requestBody;
    this.#isUpstreamBlocked = false;
    this.#responseHeadAt = "upstream";
    this.grpc.forget();
    this.attempts.reset();
    this.response.reset();
    this.#stall.start(nowMs);
    this.arm(this.#stall.dueMs);
  }

  /** For `takesWeb`, see GrpcCall. */
  begin(head: RequestHead, takesWeb: boolean, defaultBodyTimeoutMs = 0): void {
    this.isHead = head.isHead;
    this.isIdempotent = isIdempotent(head.method);
    this.isLogin = requestsLogin(head);
    if (this.#context.deps.accessLog.isOn) {
      this.#spareEntry ??= new RequestEntry();
      this.entry = this.#spareEntry;
      this.entry.begin(head);
    }
    if (this.entry !== undefined || this.from.agent?.wantsTiming === true)
      this.filterState.timing ??= new RequestTiming(this.#context.deps.clock, this.startMs);
    this.response.begin(head);
    this.requestBody.begin(head);
    this.#upload = head.expectsContinue ? "awaiting_continue" : "until_response";
    this.grpc.begin(head, this.requestBody, takesWeb);
    // A gRPC stream may be idle for as long as its client likes.
    if (!this.requestBody.isDone && !this.grpc.isGrpc) {
      const windowMs = this.#context.config.bodyTimeoutMs || defaultBodyTimeoutMs;
      this.pace.begin(head.bodyKind, windowMs, this.#context.recentMs, head.expectsContinue); // the request may have been paused since it started
    }
  }

  /**
   * Sends a local reply, without an upstream. `head` is the request's head, if it could be parsed.
   */
  reply(reply: LocalReply, head?: RequestHead): void {
    if (reply.status >= 400 || reply.grpcStatus) this.line = head ? lineOfHead(head) : {};
    this.#ignoreRest();
    if (this.#isFiltered) {
      this.interrupt(reply);
      return;
    }
    this.flags = reply.flag;
    this.details = reply.details;
    this.decision = reply.decision;
    this.timing?.onResponse();
    this.#sendReply(this.#watchedReply(reply));
    this.connection.record(this);
    this.connection.responseDone();
  }

  /** The client's agent may replace a reply that no watcher has replaced here. */
  #watchedReply(given: LocalReply): LocalReply {
    let reply = given;
    for (const watcher of this.filterState.watchers) reply = watcher.onLocalReply?.(reply) ?? reply;
    if (isMeshError(reply)) this.from.agent?.mark(MARK.meshError);
    return reply;
  }

  #sendReply(reply: LocalReply): void {
    const encoded = this.grpc.asGrpc(reply);
    this.status = encoded.status;
    this.responseBytes += this.response.sendReply(encoded, this.grpc.isGrpc);
  }

  /**
   * Forwards the head in bytes[..headEnd) and the body in [headEnd, stop). `plan` must have a
   * cluster. [end, limit) is free space.
   */
  forward(
    plan: ForwardPlan,
    head: RequestHead,
    identityFields: Uint8Array,
    bytes: Uint8Array,
    headEnd: number,
    stop: number,
    end: number,
    limit: number,
  ): void {
    const { sender, headView } = this.#context;
    let fields = this.#isFiltered ? this.#filterHead(head, identityFields) : identityFields;
    if (fields === undefined) {
      this.connection.refuse(FAILURES.head_too_long);
      return;
    }
    this.upgrade = head.isUpgrade
      ? (this.#pipeline.filters.find(({ authorized }) => authorized)?.authorized ??
        storedView(headView))
      : undefined;
    this.attempts.readHead(plan, head, this.from);
    const room = headEnd === end && head.bytes === bytes ? limit : 0; // a filter may have moved it
    // The translation comes last, because routes and plug-ins see and change the client's request.
    if (this.grpc.web !== undefined) {
      this.#pipeline.add(this.grpc.web, "last");
      fields = this.grpc.web.onForward(head, fields);
    }
    if (this.#isFiltered) this.#beginFilteredBody(head);
    const until = this.#isFiltered ? headEnd : stop; // filters re-encode the body
    const all = this.grpc.isGrpc ? this.grpc.fieldsWithTimeout(fields, head, plan) : fields;
    const cut = sender.writeRequest(head, all, plan, bytes, headEnd, until, room, this.trace);
    if (cut < 0) {
      this.connection.refuse(cut === -1 ? FAILURES.head_too_long : parseFailure(cut));
      return;
    }
    this.entry?.keepMadeId(sender.madeId);
    this.#start(plan, bytes, cut, stop);
  }

  /** Sends the sender's output, and the rest of the body in bytes[cut..stop). */
  #start(plan: ForwardPlan, bytes: Uint8Array, cut: number, stop: number): void {
    const { sender } = this.#context;
    this.plan = plan;
    const delayMs = delayOf(plan, this.#context.deps.random);
    if (delayMs > 0) {
      this.state = "delayed";
      this.flags = "DI";
      this.#totalDueMs = this.startMs + delayMs;
      this.attemptStartMs = this.#totalDueMs;
    } else this.#try(plan);
    // The exchange may have finished by now, and may even be back in the pool.
    if (this.plan !== plan || this.state === "over" || this.state === "responding") return;
    this.#send(sender.bytes, sender.start, sender.end);
    if (cut < stop || this.#isFiltered) this.sendBody(bytes, cut, stop);
    if (this.plan !== plan) return;
    this.arm(Math.min(this.dueMs, this.#context.streamIdleDeadline(this.startMs)));
  }

  #try(plan: ForwardPlan): void {
    const dueMs = plan.timeoutMs === undefined ? NEVER : this.#context.nowMs() + plan.timeoutMs;
    this.#totalDueMs = Math.min(dueMs, this.startMs + this.grpc.timeoutMs);
    this.state = "trying";
    for (const watcher of this.filterState.watchers)
      watcher.onUpstreamStart?.(this, this.connection.isRequestDone, this.#context.nowMs());
    if (plan.cluster?.claimRequest() !== true) {
      this.fail(FAILURES.overflow);
      return;
    }
    this.#claimedCluster = plan.cluster;
    this.attempts.attempt();
  }

  onRetry(waitMs: number): void {
    this.timing?.onRetry();
    this.connection.recordRetry(this);
    this.attemptStartMs = this.#context.nowMs() + waitMs;
  }

  /** Forwards further body bytes, which requestBody has already scanned. */
  sendBody(bytes: Uint8Array, start: number, end: number): void {
    if (this.#upload === "discarded") return;
    const reject = checkBody(this.filterState.watchers, this.requestBody.contentBytes);
    if (reject !== undefined) {
      this.#upload = "discarded";
      this.interrupt(reject());
      return;
    }
    const { filters, toUpstream = this } = this.#pipeline;
    toUpstream.onRequestBody(bytes, start, end);
    this.#flush(filters);
    if (this.isUploading && this.isRequestSent) this.#onUploadSent();
  }

  onRequestBody(bytes: Uint8Array, start: number, end: number): void {
    if (this.#isFiltered && this.#sentBody.scan(bytes, start, end) < NEED_MORE)
      this.giveUp(FAILURES.plugin_invalid_message);
    else this.#send(bytes, start, end);
  }

  #send(bytes: Uint8Array, start: number, end: number): void {
    this.requestBytes += end - start;
    for (const watcher of this.filterState.watchers) watcher.onRequestBytes?.(bytes, start, end);
    const isWritten = this.attempts.send(bytes, start, end);
    this.#countMessages();
    this.#isUpstreamBlocked = !isWritten;
    this.#pace(isWritten);
  }

  #pace(isWritten: boolean): void {
    if (this.requestBody.isDone) {
      this.pace.end();
      for (const watcher of this.filterState.watchers)
        watcher.onRequestEnd?.(this.#context.recentMs);
    } else if (!isWritten) this.pace.suspend();
    else this.arm(this.pace.dueMs);
    if (!isWritten) this.connection.pauseRequest();
  }

  resumeRequest(): void {
    this.#isUpstreamBlocked = false;
    if (this.#pipeline.blocksRequest) return;
    this.pace.resume(this.#context.nowMs());
    this.arm(this.pace.dueMs);
    if (this.isUploading && this.isRequestSent) this.#onUploadSent();
    else this.connection.resumeRequest();
  }

  #onUploadSent(): void {
    const dial = this.target?.dialHttp;
    // A closed mesh stream would not resend its last bytes, so the peer's agent closes first.
    if (dial?.is === "mesh") this.attempts.stream?.endWrite();
    // Nothing shows that an HTTP/1.1 server has read the body, so its connection is not reused.
    else this.endUpload(dial?.is === "plain" && dial.wireProtocol === "http2");
  }

  get isFullDuplex(): boolean {
    return this.#upload === "full_duplex" || this.isUploading;
  }

  get isUploading(): boolean {
    return this.#upload === "after_response";
  }

  /** Ends an exchange that `isUploading`. */
  endUpload(isReusable = false): void {
    this.#upload = "full_duplex";
    this.responseDone(isReusable);
  }

  /**
   * True once the last byte of the request is written. Before that the upstream connection must not
   * be reused, because its server would read the next request as the rest of this body.
   */
  get isRequestSent(): boolean {
    return this.#sentBody.isDone && this.attempts.isSent;
  }

  // ---- the response

  /** Forwards a 1xx response, which is parsed in the thread's response head. */
  forwardInterim(bytes: Uint8Array, headEnd: number): void {
    const head = this.#context.responseHead;
    if (head.status === 100) {
      if (this.#upload === "awaiting_continue") this.#upload = "until_response";
      this.pace.continued(this.#context.nowMs());
      this.arm(this.pace.dueMs);
    }
    // As in Envoy, a route's `remove` also applies to 103 Early Hints.
    for (const { remove } of this.plan?.responseEdits ?? [])
      for (const name of remove) head.drop(name.toLowerCase());
    if (!this.response.sendInterim(head, bytes, headEnd)) this.onInvalidResponse();
  }

  /**
   * Forwards the final head and the body bytes that came with it. `isReusable`: they are the whole
   * response, and nothing followed. Returns false if the response was discarded, for example for a
   * retry.
   */
  forwardResponse(stop: number, limit: number, isReusable: boolean): boolean {
    const head = this.#context.responseHead;
    this.grpc.onResponseHead(head);
    if (head.status === UNAUTHORIZED && offersLogin(head)) this.isLogin = true;
    if (
      this.upgrade !== undefined &&
      !isForwardableStatus(head.status, this.from.http2Client?.awaitsAccept)
    ) {
      this.onInvalidResponse();
      return false;
    }
    if (this.attempts.retryOnStatus(head.status, isReusable)) return false;
    this.timing?.onResponse();
    if (this.entry !== undefined) {
      this.entry.responseStartMs = this.#context.nowMs();
      if (this.#context.deps.accessLog.readsResponses) this.entry.keepResponse(head);
    }
    const fields = this.#responseFields(head);
    if (head.status >= 400 && this.#replaceError(head, fields, isReusable)) return false;
    if (!this.isRequestSent) this.#onEarlyResponse(head);
    this.#responseHeadAt = "filters";
    if (!(this.#pipeline.toClient ?? this).onResponseHead(head, fields, stop, limit)) {
      this.onInvalidResponse();
      return false;
    }
    this.#countResponse(head.status);
    this.state = "responding";
    this.pace.end();
    this.status = head.status;
    this.#countMessages();
    return this.#flush(this.#pipeline.filters);
  }

  #countResponse(status: number): void {
    this.attempts.onResponse(status);
    for (const watcher of this.filterState.watchers) watcher.onResponse?.(this.#context.nowMs());
  }

  /** Sends a watcher's reply instead of the upstream's response. Returns false if there is none. */
  #replaceError(head: ResponseHead, fields: FieldPlan | undefined, isReusable: boolean): boolean {
    const isOfMesh = hasMark(this.attempts.stream, MARK.meshError);
    let reply: LocalReply | undefined;
    for (const watcher of this.filterState.watchers)
      reply ??= watcher.onErrorResponse?.(head, fields, isOfMesh);
    if (reply === undefined) {
      if (isOfMesh) this.from.agent?.mark(MARK.meshError);
      return false;
    }
    this.#countResponse(head.status);
    this.attempts.drop(isReusable && this.isRequestSent);
    this.#respondWith(reply);
    return true;
  }

  #onEarlyResponse(head: ResponseHead): void {
    // Without a 100, the server may expect no body, and would read it as the next request.
    if (head.status >= 300 || this.#upload !== "until_response") return;
    // A gRPC status ends the call in both directions.
    if (this.grpc.isGrpc || this.upgrade !== undefined) return;
    // For this client, only a close ends a chunked response. A filter can make any response chunked.
    if (this.response.isHttp10 && (head.isChunked || this.#isFiltered)) return;
    this.#upload = "full_duplex";
    const { from } = this;
    from.http2Client?.enableFullDuplex();
    // These streams are pooled, and an unrelated request must not wait behind this upload.
    if (from.mesh !== undefined || from.http2Client !== undefined) this.response.keepsAlive = false;
  }

  /** The end of the response's path. */
  onResponseHead(
    head: ResponseHead,
    plan: FieldPlan | undefined,
    stop: number,
    limit: number,
  ): boolean {
    const sent = this.response.sendHead(head, plan, head.bytes, head.headEnd, stop, limit);
    if (sent < 0) return false;
    this.#responseHeadAt = "client";
    this.responseBytes += sent;
    return true;
  }

  onResponseBody(bytes: Uint8Array, start: number, end: number): void {
    this.responseBytes += end - start;
    this.response.sendBody(bytes, start, end);
  }

  onResponseEnd(): void {
    this.#finish();
    this.connection.responseDone();
  }

  /** Returns the header edits of the route, followed by those of the filters and the affinity cookie. */
  #responseFields(head: ResponseHead): FieldPlan | undefined {
    if (this.plan === undefined) return undefined;
    const { response, filterResponse } = this.plan;
    const fields = response.late
      ? finishPlan(response, head, this.#responseInfo(head.status))
      : response;
    const filtered = filterResponse === undefined ? fields : filterResponse(head, fields);
    const { newCookie } = this.attempts;
    return newCookie === undefined ? filtered : withField(filtered, newCookie);
  }

  #responseInfo(status: number): ResponseInfo {
    const { flags, details, attempts } = this;
    const afterMs = this.#context.nowMs() - this.startMs;
    const upstream = this.target?.endpoint.id;
    return { status, flags, details, afterMs, attempts: attempts.attempts, upstream };
  }

  forwardBody(bytes: Uint8Array, start: number, end: number): void {
    this.#countMessages();
    const { filters, toClient = this } = this.#pipeline;
    toClient.onResponseBody(bytes, start, end);
    this.#flush(filters);
  }

  /** Counts gRPC messages as they pass, because a stream may last for days. */
  #countMessages(): void {
    if (this.grpc.isGrpc && this.target !== undefined) this.#downstream?.recordMessages(this);
  }

  responseDone(isReusable: boolean, isOpen = false): void {
    if (this.isFullDuplex && isOpen && !this.isRequestSent) {
      this.#upload = "after_response";
      return;
    }
    // An early response may have crossed the body's last bytes.
    if (!isReusable && this.requestBody.contentBytes > 0)
      this.attempts.stream?.agent?.lingerOnClose();
    this.attempts.drop(isReusable && this.isRequestSent, true);
    const { filters, toClient = this } = this.#pipeline;
    if (this.#isFiltered) this.#awaitFilters();
    toClient.onResponseEnd();
    this.#flush(filters);
  }

  onInvalidResponse(): void {
    this.#upload = "until_response";
    this.attempts.reportLoss();
    this.attempts.drop();
    if (this.state === "responding") this.cut(FAILURES.upstream_protocol_error);
    else this.fail(FAILURES.upstream_protocol_error);
  }

  /** Handles a 101 response. From here on, bytes are only relayed. */
  switchProtocols(upstream: HttpUpstream, bytes: Uint8Array, headEnd: number, end: number): void {
    const { upgrade } = this;
    const awaitsAccept = this.from.http2Client?.awaitsAccept;
    const mayBe = upgrade && isValidUpgrade(this.#context.responseHead, upgrade, awaitsAccept);
    // If the request is incomplete, its rest would be lost or be read as the start of the new
    // protocol.
    if (upgrade === undefined || !mayBe || !this.isRequestSent) {
      this.onInvalidResponse();
      return;
    }
    this.timing?.onResponse();
    this.status = 101;
    this.#responseHeadAt = "filters";
    this.state = "responding";
    const head = this.#context.responseHead;
    let fields = this.#responseFields(head);
    for (const filter of this.#pipeline.filters.toReversed()) {
      const edited = filter.onUpgrade?.(head, fields, () => upstream.repeatHead()) ?? fields;
      if (edited === "wait") {
        this.#awaitFilters();
        upstream.holdHead(bytes, head.start, end);
        return;
      }
      if (edited !== undefined && "is" in edited) {
        this.interrupt(edited);
        return;
      }
      fields = edited;
    }
    this.timing?.reportTo(this.from);
    this.attempts.handOver();
    const stream = upstream.detach();
    this.#finish();
    this.connection.becomeTunnel(
      { request: upgrade, fields },
      upstream,
      stream,
      bytes,
      headEnd,
      end,
    );
  }

  pauseResponse(): void {
    this.attempts.pauseResponse();
  }

  resumeResponse(): void {
    if (!this.#pipeline.blocksResponse) this.attempts.resumeResponse();
  }

  // ---- stream filters

  get #pipeline(): FilterPipeline {
    return this.filterState.pipeline;
  }

  get #isFiltered(): boolean {
    return !this.#pipeline.isEmpty;
  }

  /** See StreamFilter.onForward(). Reads the head again, because the filters may have changed it. */
  #filterHead(head: RequestHead, given: Uint8Array): Uint8Array | undefined {
    const fields = this.#pipeline.onForward(head, given);
    this.isHead = head.isHead;
    this.isIdempotent = isIdempotent(head.method);
    this.isLogin = requestsLogin(head);
    this.grpc.begin(head, this.requestBody, this.grpc.web !== undefined);
    return fields;
  }

  #beginFilteredBody(head: RequestHead): void {
    this.#pipeline.link(this);
    this.requestBody.watcher = undefined;
    this.#filteredBody ??= new BodyReader();
    this.#sentBody = this.#filteredBody;
    this.#sentBody.begin(head);
    this.grpc.watchRequest(this.#sentBody);
  }

  wakeFilters(): void {
    this.connection.runProtected(() => {
      if (this.#flush(this.#pipeline.filters) && this.isUploading && this.isRequestSent)
        this.#onUploadSent();
    });
  }

  /** Returns false if their request has ended. The exchange may then serve another one. */
  #flush(filters: readonly StreamFilter[]): boolean {
    if (filters !== NO_FILTERS) {
      this.#pipeline.flush(filters);
      if (this.#pipeline.filters === filters) this.#applyBackpressure(this.#pipeline);
    }
    return this.#pipeline.filters === filters;
  }

  /** Each direction is read only while its receiver and all filters can take more. */
  #applyBackpressure(pipeline: FilterPipeline): void {
    const { blocksRequest: wasRequestBlocked, blocksResponse: wasResponseBlocked } = pipeline;
    pipeline.readBackpressure();
    if (pipeline.blocksResponse) this.pauseResponse();
    else if (wasResponseBlocked && this.response.unsentBytes === 0) this.resumeResponse();
    const isFree = !pipeline.blocksRequest && !this.#isUpstreamBlocked;
    if (!this.#sentBody.isDone) this.#pace(isFree);
    if (isFree && wasRequestBlocked) this.resumeRequest();
  }

  interrupt(reply: LocalReply): void {
    this.attempts.drop();
    this.flags = reply.flag;
    this.details = reply.details;
    this.decision = reply.decision;
    if (this.#responseHeadAt !== "client" && reply.status !== 0)
      this.#completeWith(withPlanCors(reply, this.plan));
    else if (!this.#endWithTrailers(reply)) {
      this.flags = FAILURES.plugin_reset.flag;
      this.#finish();
      this.connection.breakOff();
    }
  }

  /** Ends a begun gRPC response with the reply's status. Returns false if only a reset can end it. */
  #endWithTrailers(reply: LocalReply): boolean {
    // As in Envoy, a plug-in's late reply is a reset.
    if (this.#upload !== "discarded") return false;
    const end = this.response.takesTrailers ? this.grpc.endWith(reply) : undefined;
    if (end === undefined) return false;
    this.onResponseBody(end, 0, end.length);
    this.onResponseEnd();
    return true;
  }

  /** The filters have the whole response, and complete the exchange now or later. */
  #awaitFilters(): void {
    this.state = "responding";
    this.#totalDueMs = NEVER;
    this.pace.end();
    this.attempts.stopTimers();
  }

  // ---- timeouts

  /** The earliest deadline. The connection handles the idle timeout. */
  get dueMs(): number {
    let dueMs = Math.min(this.#headDueMs, this.#totalDueMs, this.attempts.dueMs, this.pace.dueMs);
    for (const watcher of this.filterState.watchers)
      dueMs = Math.min(dueMs, watcher.dueMs ?? NEVER);
    return dueMs;
  }

  /** Makes the timer fire no later than `dueMs`. */
  arm(dueMs: number): void {
    if (dueMs < this.#deadline.atMs) this.#deadline.set(dueMs);
  }

  armNext(): void {
    if (this.state !== "over") this.arm(this.dueMs);
  }

  onDue(): void {
    this.#downstream?.requestDue();
    this.#countStall();
  }

  #countStall(): void {
    const isWaiting =
      this.state === "trying" || this.state === "delayed" || this.paused !== undefined;
    const connection = this.#downstream;
    if (!isWaiting || connection === undefined) return;
    this.#stall.poll(this.#context.nowMs(), connection.hasHalfClosed, (event) =>
      connection.recordStall(this, event),
    );
    this.arm(this.#stall.dueMs);
  }

  /** Handles the deadlines that have passed. */
  runDue(nowMs: number): void {
    if (this.state === "over") return;
    for (const watcher of this.filterState.watchers)
      if (nowMs >= (watcher.dueMs ?? NEVER)) watcher.onDue?.();
    if (nowMs >= this.pace.dueMs) this.giveUp(FAILURES.body_timeout);
    else if (nowMs < this.#totalDueMs) this.attempts.runDue(nowMs);
    else if (this.state === "delayed" && this.plan !== undefined) {
      this.#try(this.plan);
      this.armNext();
    } else {
      this.attempts.reportTimeout(nowMs >= this.startMs + this.grpc.timeoutMs ? "client" : "route");
      this.giveUp(FAILURES.request_timeout);
    }
  }

  /**
   * Replies with `failure`. If the response has already started, resets the connection with the
   * failure's flag.
   */
  giveUp(failure: Failure): void {
    this.attempts.drop();
    if (this.state === "responding") this.cut(failure, failure.flag);
    else this.fail(failure);
  }

  // ---- completion

  fail(failure: Failure): void {
    // Inside forward() the head is still in the sender, where the reply may overwrite it.
    const { sender } = this.#context;
    if (this.state === "trying" && this.requestBytes === 0)
      this.line = lineOfBytes(sender.bytes, sender.start, sender.end);
    const isSpent = this.attempts.areExhausted && failure.side !== "downstream";
    this.flags = isSpent ? withRetriesExhausted(failure.flag) : failure.flag;
    this.details = failure.details;
    const edits = finishEdits(this.plan?.responseEdits ?? [], this.#responseInfo(failure.status));
    const reply = localReply(failure, fieldsOf(edits));
    this.#completeWith(reply);
  }

  #completeWith(given: LocalReply): void {
    this.timing?.onResponse();
    this.#respondWith(this.#watchedReply(this.plan?.filterReply?.(given) ?? given));
  }

  #respondWith(reply: LocalReply): void {
    this.#pipeline.link(this);
    // Filters see one response. A reply that replaces it bypasses them, and their queues are dropped.
    const filters = this.#responseHeadAt === "upstream" ? this.#pipeline.filters : NO_FILTERS;
    this.#responseHeadAt = "filters";
    if (filters.findLast((filter) => filter.onLocalReply?.(this.grpc.asGrpc(reply)))) {
      this.status = reply.status;
      this.#awaitFilters();
      this.#flush(this.#pipeline.filters);
    } else {
      this.#sendReply(reply);
      this.onResponseEnd();
    }
  }

  /**
   * Resets the connection. Once part of a response is sent, that is the only way to signal failure.
   * If a filter still holds all of the response, the client gets `failure` instead.
   */
  cut(failure: Failure, flag: string = FAILURES.upstream_cut.flag): void {
    if (this.#responseHeadAt === "filters") {
      this.fail(failure);
      return;
    }
    this.flags = flag;
    this.details = FAILURES.upstream_cut.details;
    this.#finish();
    this.connection.breakOff();
  }

  /**
   * A lower bound of the response bytes that the client's stream accepted. An HTTP/1.0 client gets
   * fewer than responseBytes, because chunk framing is removed.
   */
  get writtenBytesMin(): number {
    const { isHttp10, unsentBytes } = this.response;
    return isHttp10 ? 0 : Math.max(0, this.responseBytes - unsentBytes);
  }

  /**
   * Ends the exchange because the client is gone. `isUndecided`: the request was paused in the
   * filter chain.
   */
  abandon(isUndecided = false): void {
    if (this.state === "over" && !isUndecided) return;
    // A gRPC client cancels at its deadline, a little before the agent's own timer fires.
    if (this.#context.nowMs() > this.startMs + this.grpc.timeoutMs / 2)
      this.attempts.reportTimeout("client");
    this.attempts.drop();
    this.flags = FAILURES.downstream_gone.flag;
    this.details = FAILURES.downstream_gone.details;
    this.#finish();
  }

  /** Stops watching the request body, which may be endless and has no consumer any more. */
  #ignoreRest(): void {
    this.pace.end();
    this.requestBody.watcher = undefined;
  }

  #finish(): void {
    // The bytes that a watcher has rejected may have ended the body.
    const isWhole = this.#sentBody.isDone && this.#upload !== "discarded";
    this.#upload = "until_response";
    this.state = "over";
    this.#totalDueMs = NEVER;
    this.#ignoreRest();
    if (isFailed(this)) this.line ??= this.attempts.readLine();
    this.attempts.end();
    this.#claimedCluster?.releaseRequest();
    this.#claimedCluster = undefined;
    for (const watcher of this.filterState.watchers)
      watcher.onEnd?.(this, isWhole, this.#context.recentMs);
    this.#countMessages();
    this.#pipeline.close();
    this.connection.record(this);
  }
}
