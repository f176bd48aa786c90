// How one request gets to an upstream: which endpoint, over a pooled connection or a new one, and what happens when a try fails before
// a response has begun. From there on the exchange has the word.
//
//   idle -> waiting? -> connecting? -> sent -> (response) idle
//             ^---- backing off <---------|
import type { LogFields } from "../../base/log.ts";
import type { Stream } from "../../base/net/net.ts";
import type { RequestView } from "../../policy/request-view.ts";
import type { RequestHead } from "../../protocol/http1/head.ts";
import {
  type AttemptFailure,
  retriesFailure,
  retriesGrpcStatus,
  retriesStatus,
} from "../../resilience/retry.ts";
import { SendBuffer } from "../buffers/send-buffer.ts";
import type { PreambleBytes, UpstreamPreamble } from "../connection/upstream-preamble.ts";
import { FAILURES, type Failure } from "../upstream/failure.ts";
import type { HttpUpstream, Target, UpstreamListener } from "../upstream/http-upstream.ts";
import type { UpstreamCluster, Waiter } from "../upstream/upstream-cluster.ts";
import { type Client, pinToClient } from "./ntlm-pinning.ts";
import { LIMITED_FIELD } from "./request/denial.ts";
import type { GrpcCall } from "./request/grpc-call.ts";
import { lineOfBytes, type RequestLine } from "./request/request-line.ts";
import type { ForwardPlan } from "./request/traffic-plan.ts";
import type { RequestContext } from "./request-context.ts";
import { Retries } from "./retries.ts";

const NEVER = Number.POSITIVE_INFINITY;
/** How often a request that its upstream did not begin with is asked again at once, before the route's retries have the word: an app
 *  that is about to leave says so once for each connection, one that has no room says it every time. */
const REFUSALS_MAX = 2;

const TOO_MANY = 429;

type State = "idle" | "waiting" | "connecting" | "sent" | "backing_off";

/** The connection that the request came by. */
export interface Requester extends Client {
  /** Its client has ended its direction, or is gone altogether, and the request at hand is its last. */
  readonly hasHalfClosed: boolean;
  /** Addresses that an upstream may be told of its client. */
  preambleFor(greetings: UpstreamPreamble | undefined): PreambleBytes | undefined;
  /** The app hung up when it heard that its client has ended: it took it for gone. */
  hangUp(): void;
}

/** The request that is tried. */
interface AttemptedRequest extends UpstreamListener {
  readonly connection: Requester;
  readonly plan: ForwardPlan | undefined;
  readonly upgrade: RequestView | undefined;
  readonly grpc: GrpcCall;
  readonly isRequestSent: boolean;
  isLogin: boolean;
  /** There is room for more of it. */
  resumeRequest(): void;
  /** Something may be due sooner than before. */
  armNext(): void;
  fail(failure: Failure): void;
  cut(): void;
}

export class Attempts implements Waiter {
  readonly #exchange: AttemptedRequest;
  readonly #context: RequestContext;
  /** The request, as far as it is unsent or may have to be sent again. */
  readonly #sendBuffer: SendBuffer;
  readonly #retries: Retries;
  #state: State = "idle";
  #upstream: HttpUpstream | undefined;
  /** Endpoint of the try under way, or of the last one. */
  target: Target | undefined;
  /** Why the last dial came to nothing: an errno, or what was wrong with the peer's certificate. */
  transportFailure: string | undefined;
  /** Our end of that connection. Undefined: it did not open, or no log asks for it. */
  localEnd: string | undefined;
  #position = -1;
  /** What the endpoint is chosen by, where hashes decide. */
  #hash: number | undefined;
  /** A field for the client, by which it is led to the same endpoint again. */
  newCookie: string | undefined;
  /** It goes on in HTTP/1.0, behind which an app may close without a word. */
  #isHttp10 = false;
  /** After a pooled connection died under a request: only a new one is sure to be alive. */
  #wantsNewConnection = false;
  #refusals = 0;
  #tryDueMs = NEVER;
  /** When the back-off, the dial or the wait for names is over. */
  #stepDueMs = NEVER;
  /** When names are waited for no longer. */
  #namesDueMs = NEVER;

  constructor(exchange: AttemptedRequest, context: RequestContext) {
    this.#exchange = exchange;
    this.#context = context;
    this.#sendBuffer = new SendBuffer(context.buffers);
    this.#retries = new Retries(context.deps.random);
  }

  /** A new request, of which nothing was sent yet. */
  reset(): void {
    this.target = undefined;
    this.transportFailure = undefined;
    this.localEnd = undefined;
    this.#position = -1;
    this.#wantsNewConnection = false;
    this.#refusals = 0;
    this.#namesDueMs = NEVER;
    this.#retries.reset();
    this.#sendBuffer.retain(this.#context.config.replayBytesMax);
  }

  /** Before the first try: `head` is another's afterwards. */
  computeHash({ cluster, source }: ForwardPlan, head: RequestHead, downstream: Stream): void {
    this.#isHttp10 = head.hostField < 0;
    const key = cluster?.view.hashKey;
    this.#hash = undefined;
    this.newCookie = undefined;
    if (key === undefined) return;
    const from = source === undefined ? downstream : { peerAddress: source };
    const made = key.ofRequest(head, from) ?? key.newCookie(this.#context.deps.random);
    this.#hash = typeof made === "object" ? made.hash : made;
    this.newCookie = typeof made === "object" ? made.field : undefined;
  }

  /** When runDue() has something to do. */
  get dueMs(): number {
    return Math.min(this.#tryDueMs, this.#stepDueMs);
  }

  /** The request is on its way to the last byte. */
  get isSent(): boolean {
    return this.#sendBuffer.unsentBytes === 0;
  }

  /** All that the route's policy allows were made. */
  get areExhausted(): boolean {
    return this.#retries.areExhausted(this.#exchange.plan);
  }

  /** How often an app was asked. */
  get attempts(): number {
    return this.target === undefined ? 0 : this.#retries.count + 1;
  }

  /** An upstream failed it, and it was tried again. */
  get wasRetried(): boolean {
    return this.#retries.count > 0;
  }

  /** From the copy for retries, until end(). Empty: the request was too large for one. */
  readLine(): RequestLine {
    return this.#sendBuffer.peek(lineOfBytes) ?? {};
  }

  /** Bytes of the request, in order. False: the upstream does not keep up. */
  send(bytes: Uint8Array, start: number, end: number): boolean {
    const upstream = this.#upstream;
    const stream = upstream?.isConnected === true ? upstream.stream : undefined;
    const isWritten = this.#sendBuffer.send(stream, bytes, start, end);
    this.passEnd();
    return isWritten;
  }

  /** An app may stop working for a client that has ended its direction, and hears of it as it would without us. */
  passEnd(): void {
    const { connection, upgrade } = this.#exchange;
    if (!connection.hasHalfClosed || upgrade !== undefined) return;
    if (this.#state === "sent" && this.isSent) this.#upstream?.endRequests();
  }

  onAvailable(): void {
    if (this.#state !== "waiting") return;
    this.attempt();
    this.#exchange.armNext();
  }

  /** The first try, or the next. */
  attempt(): void {
    const plan = this.#exchange.plan;
    const cluster = plan?.cluster;
    if (plan === undefined || cluster === undefined) return;
    this.#stepDueMs = NEVER;
    const { pinnedUpstreams: loggedIn } = this.#context;
    const own = this.#wantsNewConnection
      ? undefined
      : loggedIn.take(this.#exchange.connection, cluster);
    if (own !== undefined) {
      this.#exchange.isLogin = true;
      this.target = own.target;
      this.#reuse(own);
      return;
    }
    const position = plan.pinned === undefined ? cluster.pick(this.#retries.tried, this.#hash) : -1;
    const target = plan.pinned ?? cluster.target(position);
    if (target === undefined) {
      if (!this.#awaitsNames(cluster)) this.#exchange.fail(FAILURES.no_healthy_upstream);
      return;
    }
    this.#namesDueMs = NEVER;
    this.#position = position;
    this.target = target;
    const perTryMs = plan.retry?.perTryTimeoutMs;
    if (perTryMs !== undefined) this.#tryDueMs = this.#context.nowMs() + perTryMs;
    const idle = this.#wantsNewConnection ? undefined : cluster.takeIdle(target);
    if (idle !== undefined) this.#reuse(idle);
    else if (cluster.claimConnection()) {
      this.#state = "connecting";
      this.#stepDueMs = this.#context.nowMs() + cluster.view.limits.connectTimeoutMs;
      this.#use(
        cluster.dial(target, this.#exchange.connection.preambleFor(cluster.view.greetings)),
      );
    } else if (cluster.wait(this)) this.#state = "waiting";
    else this.#exchange.fail(FAILURES.overflow);
  }

  /** Nothing is known of its endpoints' names yet: the answer is waited for as long as a dial would be. */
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
    this.#state = "sent";
    if (this.#sendBuffer.unsentBytes > 0) this.writable();
  }

  #use(upstream: HttpUpstream): void {
    this.#upstream = upstream;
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

  // ---- what the upstream says

  connected(): void {
    this.#noteLocalEnd();
    this.#state = "sent";
    this.#stepDueMs = NEVER;
    this.writable();
  }

  writable(): void {
    const upstream = this.#upstream;
    if (upstream === undefined || !upstream.isConnected) return;
    if (!this.#sendBuffer.flush(upstream.stream)) return;
    this.#exchange.resumeRequest();
    this.passEnd();
  }

  connectFailed(code: string): void {
    this.transportFailure = code;
    this.#failed("connect_failure", FAILURES.connect_failure);
  }

  /** The connection ended before the response did. */
  lost(): void {
    if (this.#exchange.state === "responding") {
      this.reportLoss();
      this.drop();
      this.#exchange.cut();
      return;
    }
    const upstream = this.#upstream;
    if (upstream?.hasHalfClosed === true && !upstream.hasResponse) {
      this.#exchange.connection.hangUp();
      return;
    }
    // A pooled connection may be closed by its server while a request is on its way to it (RFC 9112 9.3.1): what may be sent
    // twice is, once, on a new connection, and nobody's health is blamed.
    const isSilent = upstream !== undefined && !upstream.hasResponse;
    const wasReused = isSilent && (upstream.wasInUse || upstream.isHostDown);
    const isFirstTime = !this.#wantsNewConnection;
    if (wasReused && isFirstTime && this.#exchange.isIdempotent && this.#sendBuffer.isReplayable) {
      this.#resend();
      return;
    }
    this.#failed("reset", FAILURES.upstream_reset);
  }

  /** The upstream has not begun with the request (RFC 9113 8.7), so any may be asked again, and nobody's health is blamed. */
  refused(): void {
    if (this.#refusals < REFUSALS_MAX && this.#sendBuffer.isReplayable) {
      this.#refusals++;
      this.#resend();
    } else this.#failed("refused", FAILURES.upstream_refused);
  }

  /** Nothing was sent yet, and there are other endpoints now. No retry is counted, and nobody's health is blamed. */
  redial(): void {
    this.#resend();
  }

  /** At once, and not where it was. */
  #resend(): void {
    this.drop();
    this.#wantsNewConnection = true;
    this.#sendBuffer.rewind();
    this.attempt();
    this.#exchange.armNext();
  }

  /** A response has begun: true if it is not wanted, since another try is to come. `isReusable`: it is whole. */
  retryOnStatus(status: number, isReusable: boolean): boolean {
    const { plan, grpc } = this.#exchange;
    const retry = plan?.retry;
    if (retry === undefined) return false;
    const isWanted = retriesStatus(retry, status) || retriesGrpcStatus(retry, grpc.status);
    if (!isWanted && status !== TOO_MANY) return false;
    const isLimited = this.#context.responseHead.find(LIMITED_FIELD) >= 0;
    if (isLimited ? !retry.on.includes("envoy-ratelimited") : !isWanted) return false;
    if (!this.#mayRetry()) return false;
    this.#reportStatus(status);
    this.drop(isReusable && this.#exchange.isRequestSent);
    this.#backOff();
    return true;
  }

  /** This try is the one that answers: its own timeout is met. */
  onResponse(status: number): void {
    this.#reportStatus(status);
    this.#tryDueMs = NEVER;
  }

  // ---- failing, and trying again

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
    this.reportLoss();
    this.drop();
    const retry = this.#exchange.plan?.retry;
    const wants = retry !== undefined && retriesFailure(retry, kind);
    if (wants && this.#mayRetry()) this.#backOff();
    else this.#exchange.fail(failure);
  }

  #mayRetry(): boolean {
    const { plan } = this.#exchange;
    return plan !== undefined && this.#sendBuffer.isReplayable && this.#retries.tryClaim(plan);
  }

  #backOff(): void {
    const { plan } = this.#exchange;
    if (plan === undefined) return;
    const waitMs = this.#retries.next(plan, this.#position);
    if (this.#context.deps.log.isDebug) this.#debug("retrying a request", { waitMs });
    this.#tryDueMs = NEVER;
    this.#sendBuffer.rewind();
    this.#state = "backing_off";
    this.#stepDueMs = this.#context.nowMs() + waitMs;
    this.#exchange.armNext();
  }

  /** A timeout of the try, the end of a back-off. */
  runDue(nowMs: number): void {
    if (nowMs >= this.#tryDueMs) {
      this.#failed("per_try_timeout", FAILURES.per_try_timeout);
      return;
    }
    if (nowMs < this.#stepDueMs) return;
    this.#stepDueMs = NEVER;
    if (this.#state === "backing_off") this.attempt();
    else if (this.#state === "connecting") {
      this.#failed("connect_failure", FAILURES.connect_timeout);
    } else if (this.#state === "waiting") {
      this.#exchange.plan?.cluster?.leave(this);
      this.attempt(); // and that fails: it is due
    }
  }

  // ---- ends

  #reportStatus(status: number): void {
    if (this.target !== undefined) this.#exchange.plan?.cluster?.reportStatus(this.target, status);
  }

  /** Its upstream gave no answer, or none that can be read. */
  reportLoss(): void {
    if (this.target !== undefined) this.#exchange.plan?.cluster?.report(this.target, "no_answer");
  }

  /** Lets go of the connection: back to its pool, closed in order, or, by default, reset in the middle. */
  drop(isReusable = false, isOver = false): void {
    if (this.#state === "waiting") this.#exchange.plan?.cluster?.leave(this);
    this.#state = "idle";
    const upstream = this.#upstream;
    if (upstream === undefined) return;
    this.#upstream = undefined;
    upstream.exchange = undefined;
    upstream.cluster.countActive(upstream.target, -1);
    const isKept = isReusable && !this.#isHttp10;
    if (isKept && this.#exchange.isLogin)
      pinToClient(upstream, this.#exchange.connection, this.#context.pinnedUpstreams);
    else if (isKept) upstream.cluster.release(upstream);
    else if (isOver) upstream.close();
    else upstream.abort();
  }

  /** The connection is a tunnel's now; it is the tunnel that ends it. */
  handOver(): void {
    const upstream = this.#upstream;
    this.#upstream = undefined;
    this.#state = "idle";
    upstream?.cluster.countActive(upstream.target, -1);
  }

  /** The request is over. */
  end(): void {
    this.#state = "idle";
    this.#tryDueMs = NEVER;
    this.#stepDueMs = NEVER;
    this.#sendBuffer.clear();
    this.#retries.release();
  }

  pauseResponse(): void {
    this.#upstream?.pause();
  }

  resumeResponse(): void {
    this.#upstream?.resume();
  }
}
