// One HTTP request and its response. Executes the filter chain's decision and records the result. A
// downstream connection borrows an Exchange for each request, and while it reads a head that
// arrives in pieces.
//
//   over -> delayed? -> trying (attempts.ts) -> responding -> over
//
// request-forwarder.ts and response-forwarder.ts each pass on one direction.

import { assert } from "#agent/base/assert.ts";
import type { Stream } from "#agent/base/net/net.ts";
import { MARK } from "#agent/base/net/stream-capabilities.ts";
import type { SchedulingGroup } from "#agent/base/scheduling-group.ts";
import { Deadline, type Due } from "#agent/base/timer-wheel.ts";
import { hashPathPattern } from "#agent/contracts/logs/path-pattern.ts";
import type { HeaderField } from "#agent/policy/routing.ts";
import { BodyReader } from "#agent/protocol/http1/body.ts";
import type { RequestHead } from "#agent/protocol/http1/head.ts";
import {
  FAILURES,
  type Failure,
  parseFailure,
  withRetriesExhausted,
} from "#agent/proxy/upstream/failure.ts";
import type { Target } from "#agent/proxy/upstream/http-upstream.ts";
import type { UpstreamCluster } from "#agent/proxy/upstream/upstream-cluster.ts";
import { isIdempotent } from "#agent/resilience/retry.ts";
import type { AttemptedRequest } from "./attempted-request.ts";
import { Attempts } from "./attempts.ts";
import { type ActiveRequest, FilterState } from "./filter-state.ts";
import type { ClientConnection, ExchangeState, ForwardedExchange } from "./forwarded-exchange.ts";
import { requestsLogin } from "./ntlm-pinning.ts";
import type { PausedRequest } from "./paused-request.ts";
import { isFailed } from "./request/access-record.ts";
import { GrpcCall } from "./request/grpc-call.ts";
import type { StoredView } from "./request/head-view.ts";
import { lineOfBytes, lineOfHead } from "./request/request-line.ts";
import { RequestTiming } from "./request/request-timing.ts";
import { type StallEvent, StallTimer } from "./request/stall-timer.ts";
import { StreamInfo } from "./request/stream-info.ts";
import { delayOf, type ForwardPlan, type LocalReply } from "./request/traffic-plan.ts";
import type { RequestContext } from "./request-context.ts";
import { RequestForwarder } from "./request-forwarder.ts";
import { ResponseForwarder } from "./response-forwarder.ts";
import { ResponseWriter } from "./response-writer.ts";
import type { FilteredExchange, StreamFilter } from "./stream-filter.ts";
import { NO_FILTERS } from "./stream-filter.ts";

const NEVER = Number.POSITIVE_INFINITY;

/** The downstream connection that an exchange serves. */
export interface Downstream extends ClientConnection {
  /** Rejects a malformed request: sends one reply and stops reading. */
  refuse(failure: Failure): void;
  recordStall(exchange: Exchange, event: StallEvent, seconds: number): void;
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
  extends StreamInfo
  implements Due, ActiveRequest, AttemptedRequest, FilteredExchange, ForwardedExchange
{
  /** Pays for the work of its timers. */
  group: SchedulingGroup | undefined;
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
  readonly requestForwarder: RequestForwarder;
  readonly responseForwarder: ResponseForwarder;
  readonly grpc = new GrpcCall();
  state: ExchangeState = "over";
  plan: ForwardPlan | undefined;
  /** Set if the request was paused and goes through the filter chain again. */
  paused: PausedRequest | undefined;
  filterState = new FilterState();
  /** A copy of the request, if it is an upgrade. */
  upgrade: StoredView | undefined;
  isHead = false;
  isIdempotent = false;
  /** True for an NTLM or Negotiate login, which pins the upstream connection to this client. */
  isLogin = false;
  /** The cluster in whose limit of requests this one counts. */
  #claimedCluster: UpstreamCluster | undefined;
  /** Deadline for a head that arrives in pieces, or for the end of a discarded body. */
  #headDueMs = NEVER;
  /** First the end of the fault delay, then the route's timeout. */
  #totalDueMs = NEVER;
  readonly #stall = new StallTimer();

  constructor(context: RequestContext) {
    super();
    this.#context = context;
    this.#deadline = new Deadline(context.deps.wheel, this);
    this.attempts = new Attempts(this, context);
    this.requestForwarder = new RequestForwarder(this, context);
    this.responseForwarder = new ResponseForwarder(this, this.requestForwarder, context);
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
    this.requestForwarder.pace.end();
    this.plan = undefined;
    this.paused = undefined;
    this.clearInfo();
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
    this.resetInfo(nowMs);
    this.isHead = false;
    this.requestForwarder.reset();
    this.responseForwarder.reset();
    this.grpc.forget();
    this.attempts.reset();
    this.response.reset();
    this.#stall.start(nowMs);
    this.arm(this.#stall.dueMs);
  }

  /** For `takesWeb`, see GrpcCall. */
  begin(head: RequestHead, takesWeb: boolean, defaultBodyTimeoutMs = 0): void {
    this.readHead(head);
    const methodHash = hashPathPattern(0, head.bytes, head.methodStart, head.methodEnd);
    this.pathHash = hashPathPattern(methodHash, head.bytes, head.pathStart, head.pathEnd);
    if (this.#context.deps.accessLog.isOn) this.beginEntry(head);
    if (this.entry !== undefined || this.from.agent?.wantsTiming === true)
      this.filterState.timing ??= new RequestTiming(this.#context.deps.clock, this.startMs);
    this.response.begin(head);
    this.requestBody.begin(head);
    this.grpc.begin(head, this.requestBody, takesWeb);
    this.requestForwarder.begin(head, defaultBodyTimeoutMs);
  }

  /** Call it again if a filter may have changed the head. */
  readHead(head: RequestHead): void {
    this.isHead = head.isHead;
    this.isIdempotent = isIdempotent(head.method);
    this.isLogin = requestsLogin(head);
  }

  /**
   * Sends a local reply, without an upstream. `head` is the request's head, if it could be parsed.
   */
  reply(reply: LocalReply, head?: RequestHead): void {
    if (reply.status >= 400 || reply.grpcStatus) this.line = head ? lineOfHead(head) : {};
    this.requestForwarder.ignoreRest();
    if (this.filterState.pipeline.hasFilters) {
      this.interrupt(reply);
      return;
    }
    this.setReason(reply);
    this.responseForwarder.replyUnfiltered(reply);
    this.connection.record(this);
    this.connection.responseDone();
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
    const request = this.requestForwarder;
    const cut = request.encodeHead(plan, head, identityFields, bytes, headEnd, stop, end, limit);
    if (cut < 0) {
      this.connection.refuse(cut === -1 ? FAILURES.head_too_long : parseFailure(cut));
      return;
    }
    this.plan = plan;
    const delayMs = delayOf(plan, this.#context.deps.random);
    if (delayMs > 0) {
      this.state = "delayed";
      this.flags = "DI";
      this.#totalDueMs = this.startMs + Math.min(delayMs, this.grpc.timeoutMs);
      this.attemptStartMs = this.startMs + delayMs;
    } else this.#try(plan);
    // The exchange may have finished by now, and may even be back in the pool.
    if (this.plan !== plan || this.state === "over" || this.state === "responding") return;
    request.sendHead(bytes, cut, stop);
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

  onUnprocessed(): void {
    this.from.agent?.mark(MARK.unprocessed);
    for (const watcher of this.filterState.watchers) watcher.onUnprocessed?.();
  }

  /** Counts gRPC messages as they pass, because a stream may last for days. */
  countMessages(): void {
    if (this.grpc.isGrpc && this.target !== undefined) this.#downstream?.recordMessages(this);
  }

  // ---- stream filters

  linkFilters(): void {
    this.filterState.pipeline.link(this, this.requestForwarder, this.responseForwarder);
  }

  wakeFilters(): void {
    this.connection.runProtected(() => {
      if (this.flushFilters(this.filterState.pipeline.filters))
        this.requestForwarder.endIfUploaded();
    });
  }

  /** Returns false if their request has ended. The exchange may then serve another one. */
  flushFilters(filters: readonly StreamFilter[]): boolean {
    if (filters !== NO_FILTERS) {
      this.filterState.pipeline.flush(filters);
      if (this.filterState.pipeline.filters === filters) this.#applyBackpressure();
    }
    return this.filterState.pipeline.filters === filters;
  }

  #applyBackpressure(): void {
    const { pipeline } = this.filterState;
    const { blocksRequest: wasRequestBlocked, blocksResponse: wasResponseBlocked } = pipeline;
    pipeline.readBackpressure();
    this.responseForwarder.applyBackpressure(wasResponseBlocked);
    this.requestForwarder.applyBackpressure(wasRequestBlocked);
  }

  interrupt(reply: LocalReply): void {
    this.attempts.drop();
    this.setReason(reply);
    if (this.responseForwarder.endWith(reply)) return;
    this.flags = FAILURES.plugin_reset.flag;
    this.finish();
    this.connection.breakOff();
  }

  /** The filters have the whole response, and complete the exchange now or later. */
  awaitFilters(): void {
    this.state = "responding";
    this.#totalDueMs = NEVER;
    this.requestForwarder.pace.end();
    this.attempts.stopTimers();
  }

  // ---- timeouts

  /** The earliest deadline. The connection handles the idle timeout. */
  get dueMs(): number {
    let dueMs = Math.min(
      this.#headDueMs,
      this.#totalDueMs,
      this.attempts.dueMs,
      this.requestForwarder.pace.dueMs,
    );
    for (const watcher of this.filterState.watchers)
      dueMs = Math.min(dueMs, watcher.dueMs ?? NEVER);
    return dueMs;
  }

  /** Makes the timer fire no later than `dueMs`. */
  arm(dueMs: number): void {
    if (dueMs < this.#deadline.atMs) this.#deadline.set(dueMs);
    else this.#deadline.joinGroup(); // an earlier request of any workload may have set it
  }

  armNext(): void {
    if (this.state !== "over") this.arm(this.dueMs);
  }

  onDue(): void {
    this.#downstream?.requestDue();
    this.#countStall();
  }

  /** True if the client had half-closed while it waited for over a second. */
  get isAbandoned(): boolean {
    return this.#stall.isAbandoned;
  }

  #countStall(): void {
    const isWaiting =
      this.state === "trying" || this.state === "delayed" || this.paused !== undefined;
    const connection = this.#downstream;
    if (!isWaiting || connection === undefined) return;
    const nowMs = this.#context.nowMs();
    this.#stall.poll(nowMs, connection.hasHalfClosed, (event, seconds) => {
      connection.recordStall(this, event, seconds);
      if (event === "abandoned")
        for (const watcher of this.filterState.watchers) watcher.onAbandoned?.(nowMs);
    });
    this.arm(this.#stall.dueMs);
  }

  /** True if the client's grpc-timeout has expired. */
  isPastDeadline(nowMs: number): boolean {
    return nowMs >= this.startMs + this.grpc.timeoutMs;
  }

  /** Handles the deadlines that have passed. */
  runDue(nowMs: number): void {
    if (this.state === "over") return;
    let failure: Failure | undefined;
    for (const watcher of this.filterState.watchers) {
      if (nowMs >= (watcher.dueMs ?? NEVER)) watcher.onDue?.();
      failure ??= watcher.failure;
    }
    if (failure !== undefined) this.giveUp(failure);
    else if (nowMs >= this.requestForwarder.pace.dueMs) this.giveUp(FAILURES.body_timeout);
    else if (nowMs < this.#totalDueMs) this.attempts.runDue(nowMs);
    else if (this.state === "delayed" && this.plan !== undefined && !this.isPastDeadline(nowMs)) {
      this.#try(this.plan);
      this.armNext();
    } else {
      this.attempts.health.reportTimeout(this.isPastDeadline(nowMs) ? "client" : "route");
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

  fail(failure: Failure, fields?: readonly HeaderField[]): void {
    // Inside forward() the head is still in the sender, where the reply may overwrite it.
    const { sender } = this.#context;
    if (this.state === "trying" && this.requestBytes === 0)
      this.line = lineOfBytes(sender.bytes, sender.start, sender.end);
    const isSpent = this.attempts.areExhausted && failure.side !== "downstream";
    this.flags = isSpent ? withRetriesExhausted(failure.flag) : failure.flag;
    this.details = failure.details;
    this.responseForwarder.replyWithFailure(failure, fields);
  }

  /**
   * Resets the connection. Once part of a response is sent, only gRPC has another way to signal failure.
   * If a filter still holds all of the response, the client gets `failure` instead.
   */
  cut(failure: Failure, flag: string = FAILURES.upstream_cut.flag): void {
    if (this.responseForwarder.isHeldByFilters) {
      this.fail(failure);
      return;
    }
    this.flags = flag;
    this.details = FAILURES.upstream_cut.details;
    if (this.responseForwarder.endWithStatus(failure)) return;
    this.finish();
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
    const elapsedMs = this.#context.nowMs() - this.startMs;
    if (elapsedMs > this.grpc.timeoutMs / 2) this.attempts.health.reportTimeout("client");
    this.grpc.onCancelled(elapsedMs);
    this.attempts.drop();
    this.flags = FAILURES.downstream_gone.flag;
    this.details = FAILURES.downstream_gone.details;
    this.finish();
  }

  /** Ends the request and records it. The caller then continues or resets the connection. */
  finish(): void {
    const isWhole = this.requestForwarder.end();
    this.state = "over";
    this.#totalDueMs = NEVER;
    if (isFailed(this)) this.line ??= this.attempts.readLine();
    this.attempts.end();
    this.#claimedCluster?.releaseRequest();
    this.#claimedCluster = undefined;
    for (const watcher of this.filterState.watchers)
      watcher.onEnd?.(this, isWhole, this.#context.recentMs);
    this.countMessages();
    this.filterState.pipeline.close();
    this.connection.record(this);
  }
}
