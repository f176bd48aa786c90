// The response's direction of an Exchange: from the upstream or a local reply, through the stream
// filters, to the ResponseWriter.

import { hasMark } from "#agent/base/net/net.ts";
import { MARK } from "#agent/base/net/stream-capabilities.ts";
import { PEER_FAULT } from "#agent/contracts/health/call-fault.ts";
import type { HeaderField } from "#agent/policy/routing.ts";
import { grpcStatusOfHttp } from "#agent/protocol/grpc.ts";
import type { ResponseHead } from "#agent/protocol/http1/head.ts";
import { FAILURES, type Failure } from "#agent/proxy/upstream/failure.ts";
import type { HttpUpstream } from "#agent/proxy/upstream/http-upstream.ts";
import type { FilterPipeline } from "./filter-pipeline.ts";
import type { ForwardedExchange } from "./forwarded-exchange.ts";
import { offersLogin } from "./ntlm-pinning.ts";
import { finishEdits, finishPlan, type ResponseInfo } from "./request/field-values.ts";
import {
  type FieldPlan,
  fieldsOf,
  type LocalReply,
  localReply,
  withField,
  withPlanCors,
} from "./request/traffic-plan.ts";
import type { RequestContext } from "./request-context.ts";
import type { RequestForwarder } from "./request-forwarder.ts";
import { isMeshError } from "./request-watcher.ts";
import type { ResponseReceiver } from "./stream-filter.ts";
import { NO_FILTERS } from "./stream-filter.ts";
import { isForwardableStatus, isValidUpgrade } from "./tunnel.ts";

const UNAUTHORIZED = 401;
const SERVICE_UNAVAILABLE = 503;

export class ResponseForwarder implements ResponseReceiver {
  readonly #exchange: ForwardedExchange;
  readonly #request: RequestForwarder;
  readonly #context: RequestContext;
  /** How far the response's head has come. A failure can replace it until the client has it. */
  #headAt: "upstream" | "filters" | "client" = "upstream";

  constructor(exchange: ForwardedExchange, request: RequestForwarder, context: RequestContext) {
    this.#exchange = exchange;
    this.#request = request;
    this.#context = context;
  }

  reset(): void {
    this.#headAt = "upstream";
  }

  /** True if the filters have the response's head, and the client does not. */
  get isHeldByFilters(): boolean {
    return this.#headAt === "filters";
  }

  // ---- the upstream's response

  /** Forwards a 1xx response, which is parsed in the thread's response head. */
  forwardInterim(bytes: Uint8Array, headEnd: number): void {
    const head = this.#context.responseHead;
    const { filterState, attempts } = this.#exchange;
    if (head.status === 100) {
      this.#request.onContinue();
      // A filter or a retry must not add one, because some clients send their body again for each.
      const { continuedBy = attempts.attempts } = filterState;
      filterState.continuedBy = attempts.attempts;
      if (continuedBy !== attempts.attempts) return;
    }
    // As in Envoy, a route's `remove` also applies to 103 Early Hints.
    for (const { remove } of this.#exchange.plan?.responseEdits ?? [])
      for (const name of remove) head.drop(name.toLowerCase());
    if (!this.#exchange.response.sendInterim(head, bytes, headEnd)) this.onInvalidResponse();
  }

  /**
   * Forwards the final head and the body bytes that came with it. `isReusable`: they are the whole
   * response, and nothing followed. Returns false if the response was discarded, for example for a
   * retry.
   */
  forwardResponse(stop: number, limit: number, isReusable: boolean): boolean {
    const exchange = this.#exchange;
    const head = this.#context.responseHead;
    exchange.grpc.onResponseHead(head);
    if (head.status === UNAUTHORIZED && offersLogin(head)) exchange.isLogin = true;
    if (
      exchange.upgrade !== undefined &&
      !isForwardableStatus(head.status, exchange.from.http2Client?.awaitsAccept)
    ) {
      this.onInvalidResponse();
      return false;
    }
    if (exchange.attempts.retryOnStatus(head.status, isReusable)) return false;
    if (exchange.grpc.isFailed) this.#forwardClientError();
    exchange.timing?.onResponse();
    if (exchange.entry !== undefined) {
      exchange.entry.responseStartMs = this.#context.nowMs();
      if (this.#context.deps.accessLog.readsResponses) exchange.entry.keepResponse(head);
    }
    const fields = this.#responseFields(head);
    if (head.status >= 400 && this.#replaceError(head, fields, isReusable)) return false;
    if (!this.#request.isSent) this.#request.onEarlyResponse(head);
    this.#headAt = "filters";
    if (!(this.#pipeline.toClient ?? this).onResponseHead(head, fields, stop, limit)) {
      this.onInvalidResponse();
      return false;
    }
    this.#countResponse(head.status);
    exchange.state = "responding";
    this.#request.pace.end();
    exchange.status = head.status;
    exchange.countMessages();
    return exchange.flushFilters(this.#pipeline.filters);
  }

  /** Of the 4xx statuses, only 429 becomes UNAVAILABLE. The flag distinguishes that from a failure. */
  #forwardClientError(): void {
    const exchange = this.#exchange;
    if (!hasMark(exchange.attempts.stream, MARK.clientError)) return;
    exchange.from.agent?.mark(MARK.clientError);
    const { status, flag } = FAILURES.rate_limited;
    if (exchange.grpc.status === grpcStatusOfHttp(status)) exchange.flags = flag;
  }

  #countResponse(status: number): void {
    this.#exchange.attempts.onResponse(status);
    for (const watcher of this.#exchange.filterState.watchers)
      watcher.onResponse?.(this.#context.nowMs());
  }

  /** Sends a watcher's reply instead of the upstream's response. Returns false if there is none. */
  #replaceError(head: ResponseHead, fields: FieldPlan | undefined, isReusable: boolean): boolean {
    const exchange = this.#exchange;
    const isOfMesh = hasMark(exchange.attempts.stream, MARK.meshError);
    if (isOfMesh) exchange.fault = PEER_FAULT;
    let reply: LocalReply | undefined;
    for (const watcher of exchange.filterState.watchers)
      reply ??= watcher.onErrorResponse?.(head, fields, isOfMesh);
    if (reply === undefined) {
      if (isOfMesh) exchange.from.agent?.mark(MARK.meshError);
      return false;
    }
    this.#countResponse(head.status);
    exchange.attempts.drop(isReusable && this.#request.isSent);
    this.#respondWith(reply);
    return true;
  }

  /** The end of the response's path. */
  onResponseHead(
    head: ResponseHead,
    plan: FieldPlan | undefined,
    stop: number,
    limit: number,
  ): boolean {
    const sent = this.#exchange.response.sendHead(
      head,
      plan,
      head.bytes,
      head.headEnd,
      stop,
      limit,
    );
    if (sent < 0) return false;
    this.#headAt = "client";
    this.#exchange.responseBytes += sent;
    return true;
  }

  onResponseBody(bytes: Uint8Array, start: number, end: number): void {
    this.#exchange.responseBytes += end - start;
    this.#exchange.response.sendBody(bytes, start, end);
  }

  onResponseEnd(): void {
    this.#exchange.finish();
    this.#exchange.connection.responseDone();
  }

  /** Returns the header edits of the route, followed by those of the filters and the affinity cookie. */
  #responseFields(head: ResponseHead): FieldPlan | undefined {
    const exchange = this.#exchange;
    if (exchange.plan === undefined) return undefined;
    const { response, filterResponse } = exchange.plan;
    const fields = response.late
      ? finishPlan(response, head, this.#responseInfo(head.status))
      : response;
    const filtered = filterResponse === undefined ? fields : filterResponse(head, fields);
    const { newCookie } = exchange.attempts;
    return newCookie === undefined ? filtered : withField(filtered, newCookie);
  }

  #responseInfo(status: number): ResponseInfo {
    const exchange = this.#exchange;
    const { flags, details, attempts } = exchange;
    const afterMs = this.#context.nowMs() - exchange.startMs;
    const upstream = exchange.target?.endpoint.id;
    return { status, flags, details, afterMs, attempts: attempts.attempts, upstream };
  }

  forwardBody(bytes: Uint8Array, start: number, end: number): void {
    this.#exchange.countMessages();
    const { filters, toClient = this } = this.#pipeline;
    toClient.onResponseBody(bytes, start, end);
    this.#exchange.flushFilters(filters);
  }

  onUpstreamEnd(isReusable: boolean, isOpen = false): void {
    const exchange = this.#exchange;
    if (isOpen && this.#request.continueAfterResponse()) return;
    // An early response may have crossed the body's last bytes.
    if (!isReusable && exchange.requestBody.contentBytes > 0)
      exchange.attempts.stream?.agent?.lingerOnClose();
    exchange.attempts.drop(isReusable && this.#request.isSent, true);
    const { filters, toClient = this } = this.#pipeline;
    if (this.#pipeline.hasFilters) exchange.awaitFilters();
    toClient.onResponseEnd();
    exchange.flushFilters(filters);
  }

  onInvalidResponse(): void {
    const exchange = this.#exchange;
    this.#request.onInvalidResponse();
    exchange.attempts.health.reportLoss();
    exchange.attempts.drop();
    if (exchange.state === "responding") exchange.cut(FAILURES.upstream_protocol_error);
    else exchange.fail(FAILURES.upstream_protocol_error);
  }

  /** Handles a 101 response. From here on, bytes are only relayed. */
  switchProtocols(upstream: HttpUpstream, bytes: Uint8Array, headEnd: number, end: number): void {
    const exchange = this.#exchange;
    const { upgrade } = exchange;
    const awaitsAccept = exchange.from.http2Client?.awaitsAccept;
    const mayBe = upgrade && isValidUpgrade(this.#context.responseHead, upgrade, awaitsAccept);
    // If the request is incomplete, its rest would be lost or be read as the start of the new
    // protocol.
    if (upgrade === undefined || !mayBe || !this.#request.isSent) {
      this.onInvalidResponse();
      return;
    }
    exchange.timing?.onResponse();
    exchange.status = 101;
    this.#headAt = "filters";
    exchange.state = "responding";
    const head = this.#context.responseHead;
    let fields = this.#responseFields(head);
    for (const filter of this.#pipeline.filters.toReversed()) {
      const edited = filter.onUpgrade?.(head, fields, () => upstream.repeatHead()) ?? fields;
      if (edited === "wait") {
        exchange.awaitFilters();
        upstream.holdHead(bytes, head.start, end);
        return;
      }
      if (edited !== undefined && "is" in edited) {
        exchange.interrupt(edited);
        return;
      }
      fields = edited;
    }
    exchange.timing?.reportTo(exchange.from);
    exchange.attempts.handOver();
    const stream = upstream.detach();
    exchange.finish();
    const tunnel = { request: upgrade, fields };
    exchange.connection.becomeTunnel(tunnel, upstream, stream, bytes, headEnd, end);
  }

  /** The upstream is read only while the client and all filters can take more. */
  applyBackpressure(wasBlocked: boolean): void {
    if (this.#pipeline.blocksResponse) this.#exchange.attempts.pauseResponse();
    else if (wasBlocked && this.#exchange.response.unsentBytes === 0) this.resume();
  }

  resume(): void {
    if (!this.#pipeline.blocksResponse) this.#exchange.attempts.resumeResponse();
  }

  // ---- local replies

  /** For a request that has no stream filter and no attempt. */
  replyUnfiltered(reply: LocalReply): void {
    this.#exchange.timing?.onResponse();
    this.#sendReply(this.#watchedReply(reply));
  }

  replyWithFailure(failure: Failure, fields: readonly HeaderField[] = []): void {
    const edits = finishEdits(
      this.#exchange.plan?.responseEdits ?? [],
      this.#responseInfo(failure.status),
    );
    this.#completeWith(localReply(failure, [...fieldsOf(edits), ...fields]));
  }

  /** Ends the response with a filter's reply. Returns false if only a reset can end it. */
  endWith(reply: LocalReply): boolean {
    // As in Envoy, a plug-in's late reply is a reset.
    if (this.#headAt === "client" || reply.status === 0)
      return this.#request.isDiscarded && this.#endWithTrailers(reply);
    this.#completeWith(withPlanCors(reply, this.#exchange.plan));
    return true;
  }

  /**
   * Without a proxy, a gRPC client gets UNAVAILABLE or DEADLINE_EXCEEDED from a lost or slow server.
   * It would report a reset as INTERNAL. Returns false if the response has not been ended.
   */
  endWithStatus(failure: Failure): boolean {
    if (failure.status < SERVICE_UNAVAILABLE) return false;
    const grpcStatus = Number(grpcStatusOfHttp(failure.status));
    return this.#endWithTrailers({ ...localReply(failure), grpcStatus });
  }

  /** Ends a begun gRPC response with the reply's status. */
  #endWithTrailers(reply: LocalReply): boolean {
    const end = this.#exchange.response.takesTrailers
      ? this.#exchange.grpc.endWith(reply)
      : undefined;
    if (end === undefined) return false;
    this.onResponseBody(end, 0, end.length);
    this.onResponseEnd();
    return true;
  }

  #completeWith(given: LocalReply): void {
    this.#exchange.timing?.onResponse();
    this.#respondWith(this.#watchedReply(this.#exchange.plan?.filterReply?.(given) ?? given));
  }

  #respondWith(reply: LocalReply): void {
    const exchange = this.#exchange;
    exchange.linkFilters();
    // Filters see one response. A reply that replaces it bypasses them, and their queues are dropped.
    const filters = this.#headAt === "upstream" ? this.#pipeline.filters : NO_FILTERS;
    this.#headAt = "filters";
    if (filters.findLast((filter) => filter.onLocalReply?.(exchange.grpc.asGrpc(reply)))) {
      exchange.status = reply.status;
      exchange.awaitFilters();
      exchange.flushFilters(this.#pipeline.filters);
    } else {
      this.#sendReply(reply);
      this.onResponseEnd();
    }
  }

  /** The client's agent may replace a reply that no watcher has replaced here. */
  #watchedReply(given: LocalReply): LocalReply {
    let reply = given;
    for (const watcher of this.#exchange.filterState.watchers)
      reply = watcher.onLocalReply?.(reply) ?? reply;
    const { from, grpc } = this.#exchange;
    if (isMeshError(reply)) from.agent?.mark(MARK.meshError);
    if (grpc.isGrpc && reply.status >= 400 && reply.status < 500)
      from.agent?.mark(MARK.clientError);
    return reply;
  }

  #sendReply(reply: LocalReply): void {
    const exchange = this.#exchange;
    const encoded = exchange.grpc.asGrpc(reply);
    exchange.status = encoded.status;
    exchange.responseBytes += exchange.response.sendReply(encoded, exchange.grpc.isGrpc);
  }

  get #pipeline(): FilterPipeline {
    return this.#exchange.filterState.pipeline;
  }
}
