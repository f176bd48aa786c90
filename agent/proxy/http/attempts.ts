// The upstream attempts of one request: picks an endpoint, and takes a pooled connection or dials a new
// one. nextAttempt() decides what follows a failure. Once a response starts, the exchange takes over.
//
//   idle -> waiting? -> connecting? -> sent -> (response) idle
//             ^---- backing off <---------|

import { assert } from "#agent/base/assert.ts";
import type { LogFields } from "#agent/base/log.ts";
import type { Stream } from "#agent/base/net/net.ts";
import { hasMark } from "#agent/base/net/net.ts";
import { MARK } from "#agent/base/net/stream-capabilities.ts";
import { statusInHead } from "#agent/protocol/grpc.ts";
import type { RequestHead } from "#agent/protocol/http1/head.ts";
import { SendBuffer } from "#agent/proxy/buffers/send-buffer.ts";
import {
  dialFault,
  FAULTS,
  isUnprocessedByPartner,
  LOST_RACE,
  resetFault,
  responseFault,
} from "#agent/proxy/upstream/attempt-faults.ts";
import { Failover } from "#agent/proxy/upstream/failover.ts";
import { FAILURES, type Failure } from "#agent/proxy/upstream/failure.ts";
import type { HttpUpstream, Target } from "#agent/proxy/upstream/http-upstream.ts";
import { isDenial, isPaused, slowDialMs } from "#agent/proxy/upstream/istio-faults.ts";
import type { UpstreamCluster, Waiter } from "#agent/proxy/upstream/upstream-cluster.ts";
import { type AttemptFault, REDIAL_PAUSE_MS } from "#agent/resilience/next-attempt.ts";
import { AttemptHealth } from "./attempt-health.ts";
import type { AttemptedRequest } from "./attempted-request.ts";
import { pinToClient } from "./ntlm-pinning.ts";
import { LIMITED_FIELD } from "./request/denial.ts";
import { lineOfBytes, type RequestLine } from "./request/request-line.ts";
import type { ForwardPlan } from "./request/traffic-plan.ts";
import type { RequestContext } from "./request-context.ts";
import { Retries } from "./retries.ts";

const NEVER = Number.POSITIVE_INFINITY;

/** A head and HTTP/2's default window. A stream that crosses a GOAWAY gets no more credit. */
const REFUSED_BYTES_MAX = 131_072;

type State = "idle" | "waiting" | "connecting" | "sent" | "backing_off";

export class Attempts implements Waiter {
  readonly #exchange: AttemptedRequest;
  readonly #context: RequestContext;
  /** The request bytes that are unsent or may have to be replayed. */
  readonly #sendBuffer: SendBuffer;
  readonly #retries: Retries;
  readonly #failover = new Failover();
  readonly health: AttemptHealth;
  #state: State = "idle";
  #upstream: HttpUpstream | undefined;
  /** The endpoint of the current or last attempt. */
  target: Target | undefined;
  /** Why the last dial failed: an errno, or a problem with the peer's certificate. */
  transportFailure: string | undefined;
  /**
   * Local address of the upstream connection. Undefined if it did not open, or if no log format
   * uses it.
   */
  localEnd: string | undefined;
  /** A Set-Cookie field for session affinity. */
  newCookie: string | undefined;
  /** The request is forwarded as HTTP/1.0, after which an app may close without notice. */
  #isHttp10 = false;
  /**
   * Set after a pooled connection died during a request. Only a new connection is sure to be alive.
   */
  #wantsNewConnection = false;
  #tryDueMs = NEVER;
  /** When the backoff or the dial ends. A dial to a pod may fail over before its connect timeout. */
  #stepDueMs = NEVER;
  #dialledMs = 0;
  /** Cancels the wait for DNS resolution. */
  #stopWaiting: (() => void) | undefined;

  constructor(exchange: AttemptedRequest, context: RequestContext) {
    this.#exchange = exchange;
    this.#context = context;
    this.#sendBuffer = new SendBuffer(context.buffers);
    this.#retries = new Retries(exchange, context, this.#failover);
    this.health = new AttemptHealth(exchange, this, context);
  }

  /** The stream of the current attempt. */
  get stream(): Stream | undefined {
    return this.#upstream?.stream;
  }

  /** Prepares for a new request. */
  reset(): void {
    this.target = undefined;
    this.transportFailure = undefined;
    this.localEnd = undefined;
    this.#failover.reset();
    this.#wantsNewConnection = false;
    this.#retries.reset();
    this.#sendBuffer.retain(this.#context.config.replayBytesMax);
  }

  /**
   * Reads the attempts' inputs from the head, such as the load balancing hash. Call it before the
   * head is written, which edits it in place.
   */
  readHead(plan: ForwardPlan, head: RequestHead, downstream: Stream): void {
    const { cluster, source } = plan;
    this.#isHttp10 = head.hostField < 0;
    this.health.begin(plan, head);
    const key = cluster?.view.hashKey;
    this.#failover.hash = undefined;
    this.newCookie = undefined;
    if (key === undefined) return;
    const from = source === undefined ? downstream : { peerAddress: source };
    const made = key.ofRequest(head, from) ?? key.newCookie(from.peerAddress, downstream.peerPort);
    this.#failover.hash = typeof made === "object" ? made.hash : made;
    this.newCookie = typeof made === "object" ? made.field : undefined;
  }

  /** When runDue() must be called next. */
  get dueMs(): number {
    return Math.min(this.#tryDueMs, this.#stepDueMs);
  }

  /** True if all request bytes so far have been written. */
  get isSent(): boolean {
    return this.#sendBuffer.unsentBytes === 0;
  }

  /** True if the route's retries are exhausted. */
  get areExhausted(): boolean {
    return this.#retries.areExhausted;
  }

  /** Number of attempts made. */
  get attempts(): number {
    return this.target === undefined ? 0 : this.#retries.count + this.#failover.count + 1;
  }

  /** True if the request was retried after an upstream failure. */
  get wasRetried(): boolean {
    return this.#retries.count + this.#failover.count > 0;
  }

  /**
   * Reads the request line from the replay buffer, until end(). Empty if the request was too large
   * to buffer.
   */
  readLine(): RequestLine {
    return this.#sendBuffer.peek(lineOfBytes) ?? {};
  }

  /** Sends the next bytes of the request. Returns false on backpressure. */
  send(bytes: Uint8Array, start: number, end: number): boolean {
    const upstream = this.#upstream;
    const stream = upstream?.isConnected === true ? upstream.stream : undefined;
    const isWritten = this.#sendBuffer.send(stream, bytes, start, end);
    this.health.onRequestBytes();
    this.passEnd();
    return isWritten;
  }

  /**
   * Propagates the client's half-close, as the app would see it without the mesh. An app may use it
   * to stop working on the request.
   */
  passEnd(): void {
    const { connection, upgrade } = this.#exchange;
    if (!connection.hasHalfClosed || upgrade !== undefined) return;
    if (this.#state === "sent" && this.#exchange.requestForwarder.isSent)
      this.#upstream?.endRequests();
  }

  onAvailable(): void {
    if (this.#state !== "waiting") return;
    this.attempt();
    this.#exchange.armNext();
  }

  /** Starts the first or the next attempt, at `chosen` or else at the balancer's choice. */
  attempt(chosen?: Target): void {
    const plan = this.#exchange.plan;
    const cluster = plan?.cluster;
    if (plan === undefined || cluster === undefined) return;
    this.#stepDueMs = NEVER;
    this.#exchange.timing?.onAttempt();
    const { pinnedUpstreams } = this.#context;
    const own =
      this.#wantsNewConnection || chosen !== undefined
        ? undefined
        : pinnedUpstreams.take(this.#exchange.connection, cluster);
    if (own !== undefined && !own.closeIfExpiring()) {
      this.#exchange.isLogin = true;
      this.target = own.target;
      this.#reuse(own);
      return;
    }
    const target = chosen ?? this.#failover.select(cluster, plan.pinned);
    if (target === undefined && cluster.isAwaitingNames) this.#awaitNames(plan, cluster);
    else this.#attemptAt(plan, cluster, target);
  }

  #awaitNames(plan: ForwardPlan, cluster: UpstreamCluster): void {
    this.#stopWaiting = cluster.awaitNames(() => {
      this.#stopWaiting = undefined;
      this.#exchange.timing?.onAttempt();
      this.#attemptAt(plan, cluster, this.#failover.select(cluster, plan.pinned));
      this.#exchange.armNext();
    });
    if (this.#stopWaiting === undefined) this.#exchange.fail(FAILURES.overflow);
  }

  #attemptAt(plan: ForwardPlan, cluster: UpstreamCluster, target: Target | undefined): void {
    if (target === undefined) {
      this.#exchange.fail(FAILURES.no_healthy_upstream);
      return;
    }
    this.target = target;
    this.#retainUntilAccepted(target, plan.pinned === undefined && cluster.view.targets.length > 1);
    const perTryMs = plan.retry?.perTryTimeoutMs;
    if (perTryMs !== undefined) this.#tryDueMs = this.#context.nowMs() + perTryMs;
    const { connection } = this.#exchange;
    const source = connection.sourceFor(target, plan.pinned !== undefined);
    const idle = this.#wantsNewConnection ? undefined : cluster.takeIdle(target, source);
    if (idle !== undefined) {
      if (cluster.hasAddressList) this.#racePooled(cluster, idle);
      this.#reuse(idle);
    } else if (isPaused(target, this.#exchange.startMs, this.#context.nowMs()))
      this.#attemptAfter(REDIAL_PAUSE_MS);
    else if (cluster.claimConnection()) {
      this.#state = "connecting";
      this.#exchange.timing?.enter("connect");
      this.#limitDial(cluster, target, source);
      this.#use(cluster.dial(target, connection.preambleFor(cluster.view.greetings), source));
    } else if (cluster.wait(this)) this.#state = "waiting";
    else this.#exchange.fail(FAILURES.overflow);
  }

  /** A peer can refuse a request after it has taken the first bytes. Then all must be sent again. */
  #retainUntilAccepted({ dialHttp }: Target, mayFailOver: boolean): void {
    if (dialHttp.is === "mesh") {
      if (mayFailOver) this.#sendBuffer.waitAtLimit();
    } else if (dialHttp.wireProtocol === "http2") this.#sendBuffer.waitAtLimit(REFUSED_BYTES_MAX);
  }

  #limitDial(cluster: UpstreamCluster, target: Target, source: string | undefined): void {
    this.#failover.startRace(cluster, target, { context: this.#context, source }, () => {
      if (this.#sendBuffer.isReplayable) this.connectFailed(LOST_RACE);
    });
    const failOverMs = slowDialMs(cluster, target, this.#failover.count) ?? NEVER;
    this.#dialledMs = this.#context.nowMs();
    this.#stepDueMs = this.#dialledMs + Math.min(cluster.view.limits.connectTimeoutMs, failOverMs);
  }

  /** Without the mesh, the client might have used a new connection, and reached another address. */
  #racePooled(cluster: UpstreamCluster, { dialledTarget, source, stream }: HttpUpstream): void {
    const deps = { context: this.#context, source, pooled: stream };
    this.#failover.startRace(cluster, dialledTarget, deps, () => this.silent());
  }

  #reuse(idle: HttpUpstream): void {
    this.#use(idle);
    this.#exchange.timing?.onConnected(idle.stream);
    if (!this.#mayResend()) idle.stream.agent?.mark(MARK.lastAttempt);
    this.#state = "sent";
    if (this.#sendBuffer.unsentBytes > 0) this.writable();
  }

  #use(upstream: HttpUpstream): void {
    assert(this.#upstream === undefined, "a request has one attempt in flight at a time");
    this.#upstream = upstream;
    this.health.startAttempt();
    this.#noteLocalEnd();
    if (this.#context.deps.log.isDebug)
      this.#debug("endpoint chosen for a request", { isPooled: upstream.isConnected });
    upstream.begin(this.#exchange);
    upstream.cluster.countActive(upstream.target, 1);
  }

  #noteLocalEnd(): void {
    if (this.#context.deps.accessLog.readsLocalAddresses)
      this.localEnd = this.#upstream?.stream.localEnd;
  }

  // ---- upstream events

  connected(): void {
    this.#failover.endRace();
    this.#exchange.timing?.onConnected(this.#upstream?.stream);
    if (!this.#mayResend()) this.stream?.agent?.mark(MARK.lastAttempt);
    this.#noteLocalEnd();
    this.#state = "sent";
    this.#stepDueMs = NEVER;
    this.writable();
  }

  writable(): void {
    const upstream = this.#upstream;
    if (upstream === undefined || !upstream.isConnected) return;
    if (!this.#sendBuffer.flush(upstream.stream)) return;
    this.#exchange.requestForwarder.resume(); // may end the exchange
    if (this.#upstream === upstream) this.passEnd();
  }

  connectFailed(code: string): void {
    this.transportFailure = code;
    this.#onDialFailed(code, isDenial(code) ? FAILURES.tunnel_denied : FAILURES.connect_failure);
  }

  #onDialFailed(code: string, failure: Failure): void {
    const dialMs = this.#context.nowMs() - this.#dialledMs;
    if (this.target !== undefined) this.#failed(dialFault(this.target, code, dialMs), failure);
  }

  /** Called if the endpoint's host stops responding. A request that cannot leave it waits there. */
  silent(): void {
    const upstream = this.#upstream;
    const { plan, state } = this.#exchange;
    if (upstream === undefined || upstream.hasResponse || state === "responding") return;
    const fault = this.#state === "sent" ? FAULTS.silentHost : FAULTS.silentDial;
    if (plan?.cluster?.hasOtherUp(upstream.target) === true && this.#recover(fault))
      this.#retries.hasLeftSilent = true;
  }

  /** Called if the connection closes before the response is complete. */
  lost(): void {
    const upstream = this.#upstream;
    // A gRPC server resets a call at its deadline, possibly before our own timer has fired.
    if (upstream !== undefined && this.#exchange.isPastDeadline(this.#context.nowMs())) {
      this.health.reportTimeout("client");
      this.#exchange.giveUp(FAILURES.request_timeout);
    } else if (this.#exchange.state === "responding") {
      // Many servers end a response when they see their client's FIN.
      const isCancelled = upstream?.hasHalfClosed === true;
      if (!isCancelled) this.health.reportLoss();
      this.drop();
      this.#exchange.cut(
        FAILURES.upstream_reset,
        isCancelled ? FAILURES.downstream_gone.flag : undefined,
      );
    } else if (upstream === undefined || this.#recoverIfUnprocessed()) return;
    else if (upstream.hasHalfClosed && !upstream.hasResponse) this.#exchange.connection.hangUp();
    else this.#failed(resetFault(upstream, this.#context.nowMs()), FAILURES.upstream_reset);
  }

  refused(): void {
    this.#failed(FAULTS.refused, FAILURES.upstream_refused);
  }

  /** Dials again, because the endpoints have changed before anything was sent. That is no fault. */
  redial(): void {
    this.drop();
    this.#wantsNewConnection = true;
    this.#exchange.timing?.onRetry();
    this.#attemptNow();
  }

  /**
   * Called when a response starts. Returns true if it is discarded because a retry follows.
   * `isReusable`: the response is complete.
   */
  retryOnStatus(status: number, isReusable: boolean): boolean {
    if (this.#recoverIfUnprocessed()) return true;
    const { plan, grpc } = this.#exchange;
    const { target, stream } = this;
    const head = this.#context.responseHead;
    if (target === undefined) return false;
    if (isUnprocessedByPartner(target, head)) return this.#recover(FAULTS.unprocessed);
    if (plan?.retry === undefined) return false;
    const grpcStatus = (grpc.hasStatus ? statusInHead(head) : undefined) ?? "";
    if (status < 400 && grpcStatus === "" && plan.retry.statusCodes.length === 0) return false;
    const fault = responseFault(target, stream, head, {
      status,
      grpcStatus,
      isLimited: head.find(LIMITED_FIELD) >= 0,
    });
    return this.#recover(fault, isReusable && this.#exchange.requestForwarder.isSent);
  }

  #recoverIfUnprocessed(): boolean {
    return hasMark(this.stream, MARK.unprocessed) && this.#recover(FAULTS.unprocessed);
  }

  /** Accepts this attempt's response and stops the per-try timeout, unless it covers the body. */
  onResponse(status: number): void {
    this.#failover.endRace();
    this.health.reportStatus(status);
    this.#sendBuffer.endRetries();
    if (this.#tryDueMs !== NEVER && this.#exchange.plan?.retry?.perTryCoversBody !== true)
      this.#tryDueMs = NEVER;
  }

  // ---- failures and retries

  #debug(message: string, fields: LogFields): void {
    const { plan, connection } = this.#exchange;
    this.#context.deps.log.debug(message, {
      from: `${connection.from.peerAddress}:${connection.from.peerPort}`,
      route: plan?.name,
      cluster: plan?.cluster?.view.name,
      endpoint: this.target?.endpoint.id,
      attempt: this.attempts,
      ...fields,
    });
  }

  #failed(fault: AttemptFault, failure: Failure): void {
    if (this.#context.deps.log.isDebug)
      this.#debug("attempt failed", { reason: failure.details, transport: this.transportFailure });
    if (this.#recover(fault)) return;
    this.health.reportFault(fault);
    this.drop();
    // The client's agent may try again. A gateway has tried its endpoints itself.
    const { plan, connection } = this.#exchange;
    if (plan?.cluster?.view.isLocalApp === true) {
      if (fault.reachedApp === "no") this.#exchange.onUnprocessed();
      else connection.from.agent?.mark(MARK.appReset);
    }
    this.#exchange.fail(failure, fault.reachedApp === "no" ? plan?.unprocessedFields : undefined);
  }

  /** Begins the next attempt. Returns false, and changes nothing, if none follows. */
  #recover(fault: AttemptFault, isReusable = false): boolean {
    this.#retries.countPeersResend(this.stream);
    const step = this.#retries.claimStep(fault, this.#sendBuffer.isReplayable);
    if (step === undefined) return false;
    const { is, afterMs, isExcused, target } = step;
    if (this.#context.deps.log.isDebug) this.#debug("retrying a request", { by: is, afterMs });
    if (isExcused) this.#wantsNewConnection = true;
    else this.health.reportFault(fault);
    if (is === "reconnect" && fault.reachedApp === "maybe")
      this.#exchange.connection.from.agent?.mark(MARK.resent);
    this.drop(isReusable && !isExcused);
    if (is === "retry" || is === "failover") this.#exchange.onRetry(afterMs);
    else if (is === "reconnect") this.#exchange.timing?.onRetry();
    if (is === "retry" || is === "start_over") this.#attemptAfter(afterMs);
    else this.#attemptNow(target);
    return true;
  }

  #mayResend(): boolean {
    this.#retries.countPeersResend(this.stream);
    return this.#retries.mayResend;
  }

  #attemptNow(target?: Target): void {
    this.#sendBuffer.rewind();
    this.attempt(target);
    this.#exchange.armNext();
  }

  #attemptAfter(waitMs: number): void {
    this.#tryDueMs = NEVER;
    this.#sendBuffer.rewind();
    this.#state = "backing_off";
    this.#stepDueMs = this.#context.nowMs() + waitMs;
    this.#exchange.armNext();
  }

  /** Handles a per-try timeout or the end of a backoff. */
  runDue(nowMs: number): void {
    if (nowMs >= this.#tryDueMs) {
      if (this.#exchange.state === "responding") this.#exchange.giveUp(FAILURES.per_try_timeout);
      else this.#failed(FAULTS.perTryTimeout, FAILURES.per_try_timeout);
      return;
    }
    if (nowMs < this.#stepDueMs) return;
    this.#stepDueMs = NEVER;
    if (this.#state === "backing_off") this.attempt();
    else if (this.#state === "connecting") this.#onSlowDial(nowMs);
  }

  #onSlowDial(nowMs: number): void {
    const cluster = this.#exchange.plan?.cluster;
    if (cluster === undefined) return;
    const dueMs = this.#dialledMs + cluster.view.limits.connectTimeoutMs;
    if (nowMs >= dueMs) this.#onDialFailed("ETIMEDOUT", FAILURES.connect_timeout);
    else if (this.#sendBuffer.isReplayable && this.#failover.abandonSlowDial(cluster))
      this.connectFailed("ETIMEDOUT");
    else this.#stepDueMs = dueMs;
  }

  // ---- completion

  /**
   * Releases the upstream connection: back to its pool if `isReusable`, closed gracefully if
   * `isOver`, otherwise reset.
   */
  drop(isReusable = false, isOver = false): void {
    if (this.#state === "waiting") this.#exchange.plan?.cluster?.leave(this);
    this.#failover.endRace();
    this.#stopWaiting?.();
    this.#stopWaiting = undefined;
    this.#state = "idle";
    const upstream = this.#upstream;
    if (upstream === undefined) return;
    this.#retries.countPeersResend(upstream.stream);
    this.#upstream = undefined;
    upstream.exchange = undefined;
    upstream.cluster.countActive(upstream.target, -1);
    upstream.earlierBytes += this.#exchange.requestBytes;
    const isKept = isReusable && !this.#isHttp10;
    if (isKept && this.#exchange.isLogin)
      pinToClient(upstream, this.#exchange.connection, this.#context.pinnedUpstreams);
    else if (isKept) upstream.cluster.release(upstream);
    else if (isOver) upstream.close();
    else upstream.abort();
  }

  /** Hands the connection to a tunnel, which closes it later. */
  handOver(): void {
    const upstream = this.#upstream;
    this.#upstream = undefined;
    this.#state = "idle";
    upstream?.cluster.countActive(upstream.target, -1);
  }

  /** Called when the request is finished. */
  end(): void {
    this.#state = "idle";
    this.stopTimers();
    this.#sendBuffer.clear();
    this.#retries.release();
  }

  stopTimers(): void {
    this.#failover.endRace();
    this.#tryDueMs = NEVER;
    this.#stepDueMs = NEVER;
  }

  pauseResponse(): void {
    this.#upstream?.pause();
  }

  resumeResponse(): void {
    this.#upstream?.resume();
  }
}
