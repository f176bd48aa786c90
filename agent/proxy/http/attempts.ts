// The upstream attempts of one request: picks an endpoint, takes a pooled connection or dials a new
// one, and retries failures that occur before a response starts. After that the exchange takes
// over.
//
// A request that no app has processed is resent, whatever its method and its route's retries
// (ADR 99). Only TCP, HTTP/2 or the peer's agent can prove that, and never a response. Every other
// resend uses one of the `attempts` that a route states, also at the peer's agent
// (docs/design/gateways.md).
//
//   idle -> waiting? -> connecting? -> sent -> (response) idle
//             ^---- backing off <---------|

import type { LogFields } from "#agent/base/log.ts";
import { type Stream, UNREACHABLE } from "#agent/base/net/net.ts";
import { isWaypoint } from "#agent/policy/clusters.ts";
import type { RequestView } from "#agent/policy/request-view.ts";
import { statusInHead } from "#agent/protocol/grpc.ts";
import type { RequestHead } from "#agent/protocol/http1/head.ts";
import { SendBuffer } from "#agent/proxy/buffers/send-buffer.ts";
import { SYN_RETRIES_MS } from "#agent/proxy/connection/config.ts";
import type { PreambleBytes, UpstreamPreamble } from "#agent/proxy/connection/upstream-preamble.ts";
import { Failover, REDIAL_PAUSE_MS } from "#agent/proxy/upstream/failover.ts";
import { FAILURES, type Failure } from "#agent/proxy/upstream/failure.ts";
import type {
  HttpUpstream,
  Target,
  UpstreamListener,
} from "#agent/proxy/upstream/http-upstream.ts";
import type { UpstreamCluster, Waiter } from "#agent/proxy/upstream/upstream-cluster.ts";
import { type Verdict, verdictOfDial } from "#agent/resilience/outlier.ts";
import {
  type AttemptFailure,
  isDenial,
  isLocalDialError,
  isStated,
  retriesFailure,
  retriesGrpcStatus,
  retriesStatus,
} from "#agent/resilience/retry.ts";
import { AttemptHealth } from "./attempt-health.ts";
import { type Client, pinToClient } from "./ntlm-pinning.ts";
import { LIMITED_FIELD } from "./request/denial.ts";
import type { GrpcCall } from "./request/grpc-call.ts";
import { lineOfBytes, type RequestLine } from "./request/request-line.ts";
import type { RequestTiming } from "./request/request-timing.ts";
import type { ForwardPlan } from "./request/traffic-plan.ts";
import type { RequestContext } from "./request-context.ts";
import { Retries } from "./retries.ts";

const NEVER = Number.POSITIVE_INFINITY;
/**
 * Immediate retries of a request that the upstream refused unprocessed, before the route's retry
 * policy applies. An app that is shutting down refuses once per connection; an overloaded one
 * refuses every time.
 */
const REFUSALS_MAX = 2;
/** The pause between the dials of a request that waits for an outage to end. */
const OUTAGE_RETRY_MS = 1_000;
/** A waypoint loses a service's cluster first, and refuses new tunnels within about this time. */
const WAYPOINT_UPDATE_MS = 500;
/** How long a waypoint gets no new tunnel after it has closed one without a response. */
const WAYPOINT_PAUSE_MS = 1_000;
/** Envoy adds it to the responses of an upstream, unless its configuration removes it. */
const SERVICE_TIME_FIELD = "x-envoy-upstream-service-time";

/** There a client can provoke a stream's reset, and a closed tunnel already fails the dial. */
const speaksHttp2 = ({ dialHttp }: Target): boolean =>
  dialHttp.is === "plain" && dialHttp.wireProtocol === "http2";

type FailoverReason = "app_unreachable" | "host_silent";
type State = "idle" | "waiting" | "connecting" | "sent" | "backing_off";

/** The downstream connection of the request. */
export interface Requester extends Client {
  /** True once the current request has been received completely. */
  readonly isRequestDone: boolean;
  /** True if the client has half-closed or is gone, and the current request is its last. */
  readonly hasHalfClosed: boolean;
  /** True if the client would have an open connection without the mesh, on which a request waits. */
  readonly outlastsOutages?: boolean;
  /** The source address that a connection to `target` must have. Undefined: the kernel chooses. */
  sourceFor(target: Target, isPinned: boolean): string | undefined;
  /** Builds the upstream preamble with this client's addresses. */
  preambleFor(greetings: UpstreamPreamble | undefined): PreambleBytes | undefined;
  /**
   * Called if the app closed after seeing the client's half-close, taking the client to be gone.
   */
  hangUp(): void;
}

/** The request being attempted. */
interface AttemptedRequest extends UpstreamListener {
  readonly connection: Requester;
  readonly plan: ForwardPlan | undefined;
  readonly upgrade: RequestView | undefined;
  readonly grpc: GrpcCall;
  readonly isRequestSent: boolean;
  readonly requestBytes: number;
  readonly startMs: number;
  readonly timing: RequestTiming | undefined;
  isLogin: boolean;
  /** Called when an attempt has failed, and the next one follows in `waitMs`. */
  onRetry(waitMs: number): void;
  /** Called when the upstream can accept more of the request. */
  resumeRequest(): void;
  /** Re-arms the timer, because a deadline may have moved earlier. */
  armNext(): void;
  fail(failure: Failure): void;
  cut(failure: Failure): void;
}

export class Attempts implements Waiter {
  readonly #exchange: AttemptedRequest;
  readonly #context: RequestContext;
  /** The request bytes that are unsent or may have to be replayed. */
  readonly #sendBuffer: SendBuffer;
  readonly #retries: Retries;
  readonly #failover = new Failover();
  readonly #health: AttemptHealth;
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
  #refusals = 0;
  /** True if the request has left a silent endpoint, where it could have waited. */
  #hasLeftSilent = false;
  #tryDueMs = NEVER;
  /** When the backoff, the dial or the wait for DNS ends. */
  #stepDueMs = NEVER;
  /** The connect timeout. A dial to a pod may fail over earlier. */
  #connectDueMs = NEVER;
  /** Deadline for DNS resolution. */
  #namesDueMs = NEVER;

  constructor(exchange: AttemptedRequest, context: RequestContext) {
    this.#exchange = exchange;
    this.#context = context;
    this.#sendBuffer = new SendBuffer(context.buffers);
    this.#retries = new Retries(context.deps.random);
    this.#health = new AttemptHealth(exchange, context);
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
    this.#refusals = 0;
    this.#hasLeftSilent = false;
    this.#namesDueMs = NEVER;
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
    this.#health.begin(plan, head);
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
    return this.#retries.areExhausted(this.#exchange.plan);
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
    this.#health.onRequestBytes();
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
    if (this.#state === "sent" && this.#exchange.isRequestSent) this.#upstream?.endRequests();
  }

  onAvailable(): void {
    if (this.#state !== "waiting") return;
    this.attempt();
    this.#exchange.armNext();
  }

  /** Starts the first or the next attempt. */
  attempt(): void {
    const plan = this.#exchange.plan;
    const cluster = plan?.cluster;
    if (plan === undefined || cluster === undefined) return;
    this.#stepDueMs = NEVER;
    this.#exchange.timing?.onAttempt();
    const { pinnedUpstreams } = this.#context;
    const own = this.#wantsNewConnection
      ? undefined
      : pinnedUpstreams.take(this.#exchange.connection, cluster);
    if (own !== undefined && !own.closeIfExpiring()) {
      this.#exchange.isLogin = true;
      this.target = own.target;
      this.#reuse(own);
      return;
    }
    this.#attemptAt(plan, cluster, this.#failover.select(cluster, plan.pinned));
  }

  #attemptAt(plan: ForwardPlan, cluster: UpstreamCluster, target: Target | undefined): void {
    if (target === undefined) {
      if (!this.#awaitsNames(cluster)) this.#exchange.fail(FAILURES.no_healthy_upstream);
      return;
    }
    this.#namesDueMs = NEVER;
    this.target = target;
    if (
      plan.pinned === undefined &&
      target.dialHttp.is === "mesh" &&
      cluster.view.targets.length > 1
    )
      this.#sendBuffer.waitAtLimit();
    const perTryMs = plan.retry?.perTryTimeoutMs;
    if (perTryMs !== undefined) this.#tryDueMs = this.#context.nowMs() + perTryMs;
    const { connection } = this.#exchange;
    const source = connection.sourceFor(target, plan.pinned !== undefined);
    const idle = this.#wantsNewConnection ? undefined : cluster.takeIdle(target, source);
    if (idle !== undefined) this.#reuse(idle);
    else if (this.#isPaused(target)) this.#attemptAfter(REDIAL_PAUSE_MS);
    else if (cluster.claimConnection()) {
      this.#state = "connecting";
      this.#exchange.timing?.enter("connect");
      this.#limitDial(cluster, target);
      this.#use(cluster.dial(target, connection.preambleFor(cluster.view.greetings), source));
    } else if (cluster.wait(this)) this.#state = "waiting";
    else this.#exchange.fail(FAILURES.overflow);
  }

  /** Other requests can prolong the pause, so each one waits for at most one. */
  #isPaused({ pausedUntilMs }: Target): boolean {
    if (pausedUntilMs === undefined) return false;
    const limitMs = this.#exchange.startMs + WAYPOINT_PAUSE_MS;
    return this.#context.nowMs() < Math.min(pausedUntilMs, limitMs);
  }

  #limitDial(cluster: UpstreamCluster, target: Target): void {
    const nowMs = this.#context.nowMs();
    const failOverMs = this.#failover.slowDialMs(cluster, target) ?? NEVER;
    this.#connectDueMs = nowMs + cluster.view.limits.connectTimeoutMs;
    this.#stepDueMs = Math.min(this.#connectDueMs, nowMs + failOverMs);
  }

  /**
   * Waits, for up to the connect timeout, if the endpoints' host names are not resolved yet.
   * Returns false if there is nothing to wait for.
   */
  #awaitsNames(cluster: UpstreamCluster): boolean {
    if (!cluster.isAwaitingNames) return false;
    const nowMs = this.#context.nowMs();
    if (this.#namesDueMs === NEVER) this.#namesDueMs = nowMs + cluster.view.limits.connectTimeoutMs;
    if (nowMs >= this.#namesDueMs) return false;
    if (cluster.wait(this)) {
      this.#state = "waiting";
      this.#stepDueMs = this.#namesDueMs;
    } else this.#exchange.fail(FAILURES.overflow);
    return true;
  }

  #reuse(idle: HttpUpstream): void {
    this.#use(idle);
    this.#exchange.timing?.onConnected(idle.stream);
    if (!this.#mayResend()) idle.stream.mark?.("lastAttempt");
    this.#state = "sent";
    if (this.#sendBuffer.unsentBytes > 0) this.writable();
  }

  #use(upstream: HttpUpstream): void {
    this.#upstream = upstream;
    this.#health.startAttempt();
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
    this.#exchange.timing?.onConnected(this.#upstream?.stream);
    if (!this.#mayResend()) this.stream?.mark?.("lastAttempt");
    this.#noteLocalEnd();
    this.#state = "sent";
    this.#stepDueMs = NEVER;
    this.writable();
  }

  writable(): void {
    const upstream = this.#upstream;
    if (upstream === undefined || !upstream.isConnected) return;
    if (!this.#sendBuffer.flush(upstream.stream)) return;
    this.#exchange.resumeRequest(); // may end the exchange
    if (this.#upstream === upstream) this.passEnd();
  }

  connectFailed(code: string): void {
    this.transportFailure = code;
    const cluster = this.#failoverCluster;
    const elapsedMs = this.#context.nowMs() - this.#exchange.startMs;
    const next =
      cluster &&
      this.target &&
      this.#failover.afterFailedDial(cluster, this.target, code, elapsedMs);
    if (next === "later") {
      this.drop();
      this.#startOver(REDIAL_PAUSE_MS);
    } else if (next !== undefined) this.#failOverTo(next, "app_unreachable");
    else
      this.#failed(
        "connect_failure",
        FAILURES[isDenial(code) ? "tunnel_denied" : "connect_failure"],
      );
  }

  /** Undefined if the request is too large to send again. */
  get #failoverCluster(): UpstreamCluster | undefined {
    return this.#sendBuffer.isReplayable ? this.#exchange.plan?.cluster : undefined;
  }

  /** Makes all endpoints eligible again. It does not count as a retry. */
  #startOver(pauseMs: number): void {
    this.#failover.forgetTried();
    this.#retries.release();
    this.#attemptAfter(pauseMs);
  }

  /** Repeats an idempotent request at another endpoint. Any other request waits for its own. */
  silent(): void {
    const upstream = this.#upstream;
    const { plan, state, isIdempotent } = this.#exchange;
    if (upstream === undefined || upstream.hasResponse || state === "responding") return;
    if (isIdempotent && plan?.cluster?.hasOtherUp(upstream.target) === true)
      this.#hasLeftSilent = this.#failOver("host_silent") || this.#hasLeftSilent;
  }

  /** Called if the connection closes before the response is complete. */
  lost(): void {
    if (this.#exchange.state === "responding") {
      this.reportLoss();
      this.drop();
      this.#exchange.cut(FAILURES.upstream_reset);
      return;
    }
    if (this.#failOverIfUnprocessed()) return;
    const upstream = this.#upstream;
    if (upstream?.hasHalfClosed === true && !upstream.hasResponse) {
      this.#exchange.connection.hangUp();
      return;
    }
    // A server may close a pooled connection while a request is in transit (RFC 9112 9.3.1). An
    // idempotent request is then resent once on a new connection, and outlier detection does not
    // count it.
    const isSilent = upstream !== undefined && !upstream.hasResponse;
    const wasReused = isSilent && upstream.wasInUse;
    const isFirstTime = !this.#wantsNewConnection;
    const isRepeatable = this.#exchange.isIdempotent && this.#sendBuffer.isReplayable;
    const { from } = this.#exchange.connection;
    const isAllowed = this.#mayResend() && from.marks?.has("lastAttempt") !== true;
    if (wasReused && isFirstTime && isRepeatable && isAllowed) {
      this.#retries.resends++;
      from.mark?.("resent");
      this.#resend();
      return;
    }
    // A waypoint accepts a tunnel to a service that it does not know, and then closes it.
    if (
      isSilent &&
      !wasReused &&
      isWaypoint(upstream.target.endpoint) &&
      !speaksHttp2(upstream.target)
    ) {
      upstream.target.pausedUntilMs = this.#context.nowMs() + WAYPOINT_PAUSE_MS;
      if (this.#retryAfterWaypointChange()) return;
    }
    this.#failed("reset", FAILURES.upstream_reset);
  }

  /**
   * The upstream did not process the request (RFC 9113 8.7), so any method may be retried. Outlier
   * detection does not count it.
   */
  refused(): void {
    if (this.#refusals < REFUSALS_MAX && this.#sendBuffer.isReplayable) {
      this.#refusals++;
      this.#resend();
    } else this.#failed("refused", FAILURES.upstream_refused);
  }

  /**
   * Redials because the endpoints changed before anything was sent. Counts neither as a retry nor
   * for outlier detection.
   */
  redial(): void {
    this.#resend();
  }

  /** Resends at once, on a new connection. */
  #resend(): void {
    this.#exchange.timing?.onRetry();
    this.drop();
    this.#wantsNewConnection = true;
    this.#sendBuffer.rewind();
    this.attempt();
    this.#exchange.armNext();
  }

  /**
   * Called when a response starts. Returns true if it is discarded because a retry follows.
   * `isReusable`: the response is complete.
   */
  retryOnStatus(status: number, isReusable: boolean): boolean {
    const { grpc } = this.#exchange;
    if (this.#failOverIfUnprocessed()) return true;
    const retry = this.#statusRetry;
    if (retry === undefined) return false;
    const grpcStatus = grpc.hasStatus ? statusInHead(this.#context.responseHead) : undefined;
    const isWanted =
      retriesStatus(retry, status) ||
      retriesGrpcStatus(retry, grpcStatus ?? "") ||
      (retry.retriesAppFailures === true && this.#hasAppFailed);
    if (!isWanted && status < 400) return false;
    const isLimited = this.#context.responseHead.find(LIMITED_FIELD) >= 0;
    if (!isLimited && !isWanted)
      return status === 503 && this.#isWaypointsReply && this.#retryAfterWaypointChange();
    if (isLimited && !retry.on.includes("envoy-ratelimited")) return false;
    if (!this.#mayRetry()) return false;
    this.#reportStatus(status);
    this.drop(isReusable && this.#exchange.isRequestSent);
    this.#backOff();
    return true;
  }

  /** The policy for this attempt's response. */
  get #statusRetry() {
    const retry = this.#exchange.plan?.retry;
    return retry && (this.stream?.isAppReset !== true || isStated(retry)) ? retry : undefined;
  }

  /** A waypoint that has just lost the service responds on its open tunnels with an empty 503. */
  get #isWaypointsReply(): boolean {
    if (this.target === undefined || !isWaypoint(this.target.endpoint)) return false;
    const head = this.#context.responseHead;
    return head.contentLength === 0 && head.find(SERVICE_TIME_FIELD) < 0;
  }

  /** Nothing proves that no app has run the request, so only an idempotent one is retried, once. */
  #retryAfterWaypointChange(): boolean {
    const isRepeatable = this.#exchange.isIdempotent && this.#retries.count === 0;
    if (!isRepeatable || !this.#mayRetry()) return false;
    this.drop();
    this.#wantsNewConnection = true;
    this.#backOff(WAYPOINT_UPDATE_MS);
    return true;
  }

  /** True if the destination's agent reports that the response is its own, because its app failed. */
  get #hasAppFailed(): boolean {
    const stream = this.#upstream?.stream;
    return stream?.isUnprocessed === true || stream?.isAppReset === true;
  }

  /**
   * Resends at once to another endpoint, if the destination's agent reports that the request has
   * not reached its app. Returns false otherwise, or if no endpoint is left.
   */
  #failOverIfUnprocessed(): boolean {
    return this.#upstream?.stream.isUnprocessed === true && this.#failOver("app_unreachable");
  }

  #failOver(reason: FailoverReason): boolean {
    const cluster = this.#failoverCluster;
    if (cluster === undefined || this.#exchange.plan?.pinned !== undefined) return false;
    const mayHaveArrived = reason === "host_silent" && this.#state === "sent";
    const next = mayHaveArrived && !this.#mayResend() ? undefined : this.#failover.next(cluster);
    if (next === undefined) return false;
    if (mayHaveArrived) this.#retries.resends++;
    this.#failOverTo(next, reason);
    return true;
  }

  #failOverTo(next: Target, reason: FailoverReason): void {
    const { plan } = this.#exchange;
    if (plan?.cluster === undefined) return;
    if (this.#context.deps.log.isDebug) this.#debug("attempt failed", { reason });
    if (reason === "app_unreachable") this.reportLoss();
    this.drop();
    this.#sendBuffer.rewind();
    this.#exchange.onRetry(0);
    this.#exchange.timing?.onAttempt();
    this.#stepDueMs = NEVER;
    this.#attemptAt(plan, plan.cluster, next);
    this.#exchange.armNext();
  }

  /** Accepts this attempt's response and stops the per-try timeout, unless it covers the body. */
  onResponse(status: number): void {
    this.#reportStatus(status);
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

  #failed(kind: AttemptFailure, failure: Failure): void {
    if (this.#context.deps.log.isDebug)
      this.#debug("attempt failed", { reason: kind, transport: this.transportFailure });
    if (kind === "per_try_timeout") this.reportTimeout("route");
    else if (failure === FAILURES.connect_timeout) this.reportLoss("unreachable");
    else if (failure !== FAILURES.tunnel_denied)
      this.reportLoss(
        failure === FAILURES.connect_failure ? verdictOfDial(this.transportFailure) : undefined,
      );
    this.drop();
    const retry = this.#exchange.plan?.retry;
    const wants = retry !== undefined && retriesFailure(retry, kind);
    if (wants && this.#mayRetry()) this.#backOff();
    else if (this.#outlastsOutage(failure)) this.#startOver(OUTAGE_RETRY_MS);
    else {
      this.#reportToPeer(kind);
      this.#exchange.fail(failure);
    }
  }

  /**
   * True if a dial has failed in an outage that the client's own connection would survive. The agent
   * has closed its pooled connections then, which must not cost the client its request.
   */
  #outlastsOutage(failure: Failure): boolean {
    const { plan, connection } = this.#exchange;
    const cluster = plan?.cluster;
    if (cluster === undefined || cluster.view.limits.isConnectTimeoutSet === true) return false;
    const code = failure === FAILURES.connect_failure ? (this.transportFailure ?? "") : "";
    // A new process or thread has no pooled connection whose silence would show the outage.
    const synLimitMs = this.#exchange.startMs + SYN_RETRIES_MS;
    return (
      (failure === FAILURES.connect_timeout ||
        code === "host_down" ||
        isLocalDialError(this.target?.dialOpaque, code) ||
        UNREACHABLE.includes(code)) &&
      (connection.outlastsOutages === true || this.#hasLeftSilent) &&
      this.#context.nowMs() < Math.max(cluster.outageLimitMs, synLimitMs) &&
      this.#sendBuffer.isReplayable
    );
  }

  /**
   * Lets the client's agent try again. A gateway does not, because it has tried its endpoints
   * itself.
   */
  #reportToPeer(kind: AttemptFailure): void {
    const { plan, connection } = this.#exchange;
    if (plan?.cluster?.view.isLocalApp !== true) return;
    if (kind === "connect_failure" || kind === "refused") connection.from.markUnprocessed?.();
    else connection.from.markAppReset?.();
  }

  #countPeersResend(): void {
    if (this.stream?.marks?.delete("resent") === true) this.#retries.resends++;
  }

  #mayResend(): boolean {
    this.#countPeersResend();
    return this.#retries.mayResend(this.#exchange.plan);
  }

  #mayRetry(): boolean {
    this.#countPeersResend();
    const { plan } = this.#exchange;
    return plan !== undefined && this.#sendBuffer.isReplayable && this.#retries.tryClaim(plan);
  }

  #backOff(waitMinMs = 0): void {
    const { plan } = this.#exchange;
    if (plan === undefined) return;
    const waitMs = Math.max(waitMinMs, this.#retries.next(plan, this.#failover));
    if (this.#context.deps.log.isDebug) this.#debug("retrying a request", { waitMs });
    this.#exchange.onRetry(waitMs);
    this.#attemptAfter(waitMs);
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
      else this.#failed("per_try_timeout", FAILURES.per_try_timeout);
      return;
    }
    if (nowMs < this.#stepDueMs) return;
    this.#stepDueMs = NEVER;
    if (this.#state === "backing_off") this.attempt();
    else if (this.#state === "connecting") {
      const cluster = this.#failoverCluster;
      if (nowMs >= this.#connectDueMs) this.#failed("connect_failure", FAILURES.connect_timeout);
      else if (cluster && this.#failover.abandonSlowDial(cluster)) this.connectFailed("ETIMEDOUT");
      else this.#stepDueMs = this.#connectDueMs;
    } else if (this.#state === "waiting") {
      this.#exchange.plan?.cluster?.leave(this);
      this.attempt(); // fails, because the deadline has passed
    }
  }

  // ---- completion

  #reportStatus(status: number): void {
    if (this.target !== undefined) this.#health.reportStatus(this.target, status);
  }

  /**
   * Reports to outlier detection that a route's timeout or the client's deadline ended the attempt.
   * It does not count after the response head, nor while the client is still sending.
   */
  reportTimeout(by: "route" | "client"): void {
    const { state, connection } = this.#exchange;
    if (this.#upstream !== undefined && state === "trying" && connection.isRequestDone)
      this.#health.reportTimeout(this.#upstream.target, by);
  }

  /** Reports a missing or malformed response to outlier detection. */
  reportLoss(verdict: Verdict = "no_response"): void {
    if (this.target !== undefined) this.#exchange.plan?.cluster?.report(this.target, verdict);
  }

  /**
   * Releases the upstream connection: back to its pool if `isReusable`, closed gracefully if
   * `isOver`, otherwise reset.
   */
  drop(isReusable = false, isOver = false): void {
    if (this.#state === "waiting") this.#exchange.plan?.cluster?.leave(this);
    this.#state = "idle";
    const upstream = this.#upstream;
    if (upstream === undefined) return;
    this.#countPeersResend();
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
