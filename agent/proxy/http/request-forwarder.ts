// The request's direction of an Exchange: from the client, through the stream filters, to the current
// attempt.
//
// A 2xx response does not end a request (RFC 9112 9.5, RFC 9113 8.1). The exchange stays in
// `responding` until the request is sent too, or either side closes.
import { BodyReader } from "#agent/protocol/http1/body.ts";
import type { RequestHead, ResponseHead } from "#agent/protocol/http1/head.ts";
import { NEED_MORE } from "#agent/protocol/http1/parse-error.ts";
import { FAILURES } from "#agent/proxy/upstream/failure.ts";
import type { FilterPipeline } from "./filter-pipeline.ts";
import type { ForwardedExchange } from "./forwarded-exchange.ts";
import { BodyPace } from "./request/body-pace.ts";
import { storedView } from "./request/head-view.ts";
import type { ForwardPlan } from "./request/traffic-plan.ts";
import type { RequestContext } from "./request-context.ts";
import { checkBody } from "./request-watcher.ts";
import type { RequestReceiver } from "./stream-filter.ts";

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

export class RequestForwarder implements RequestReceiver {
  readonly pace = new BodyPace();
  readonly #exchange: ForwardedExchange;
  readonly #context: RequestContext;
  /** Scans the client's body. */
  readonly #body: BodyReader;
  /** Scans the body that the upstream gets. With a filter, that is not the client's. */
  #sentBody: BodyReader;
  #filteredBody: BodyReader | undefined;
  #upload: Upload = "until_response";
  #isUpstreamBlocked = false;

  constructor(exchange: ForwardedExchange, context: RequestContext) {
    this.#exchange = exchange;
    this.#context = context;
    this.#body = exchange.requestBody;
    this.#sentBody = this.#body;
  }

  reset(): void {
    this.#body.contentBytes = 0;
    this.#sentBody = this.#body;
    this.#isUpstreamBlocked = false;
  }

  begin(head: RequestHead, defaultBodyTimeoutMs: number): void {
    this.#upload = head.expectsContinue ? "awaiting_continue" : "until_response";
    // A gRPC stream may be idle for as long as its client likes.
    if (this.#body.isDone || this.#exchange.grpc.isGrpc) return;
    const windowMs = this.#context.config.bodyTimeoutMs || defaultBodyTimeoutMs;
    this.pace.begin(head.bodyKind, windowMs, this.#context.recentMs, head.expectsContinue); // the request may have been paused since it started
  }

  /**
   * Writes the upstream's head to the thread's sender. The arguments are those of Exchange.forward().
   * Returns where the body bytes that the sender has not taken begin, -1 if the head gets too large,
   * or a parse error.
   */
  encodeHead(
    plan: ForwardPlan,
    head: RequestHead,
    identityFields: Uint8Array,
    bytes: Uint8Array,
    headEnd: number,
    stop: number,
    end: number,
    limit: number,
  ): number {
    const exchange = this.#exchange;
    const { sender, headView } = this.#context;
    let fields = this.#pipeline.hasFilters
      ? this.#filterHead(head, identityFields)
      : identityFields;
    if (fields === undefined) return -1;
    exchange.upgrade = head.isUpgrade
      ? (this.#pipeline.filters.find(({ authorized }) => authorized)?.authorized ??
        storedView(headView))
      : undefined;
    exchange.attempts.readHead(plan, head, exchange.from);
    const room = headEnd === end && head.bytes === bytes ? limit : 0; // a filter may have moved it
    // The translation comes last, because routes and plug-ins see and change the client's request.
    if (exchange.grpc.web !== undefined) {
      this.#pipeline.add(exchange.grpc.web, "last");
      fields = exchange.grpc.web.onForward(head, fields);
    }
    if (this.#pipeline.hasFilters) this.#beginFilteredBody(head);
    const until = this.#pipeline.hasFilters ? headEnd : stop; // filters re-encode the body
    const all = exchange.grpc.isGrpc ? exchange.grpc.fieldsWithTimeout(fields, head, plan) : fields;
    const cut = sender.writeRequest(head, all, plan, bytes, headEnd, until, room, exchange.trace);
    if (cut >= 0) exchange.entry?.keepMadeId(sender.madeId);
    return cut;
  }

  /** See StreamFilter.onForward(). Reads the head again, because the filters may have changed it. */
  #filterHead(head: RequestHead, given: Uint8Array): Uint8Array | undefined {
    const exchange = this.#exchange;
    const fields = this.#pipeline.onForward(head, given);
    exchange.readHead(head);
    exchange.grpc.begin(head, this.#body, exchange.grpc.web !== undefined);
    return fields;
  }

  #beginFilteredBody(head: RequestHead): void {
    this.#exchange.linkFilters();
    this.#body.watcher = undefined;
    this.#filteredBody ??= new BodyReader();
    this.#sentBody = this.#filteredBody;
    this.#sentBody.begin(head);
    this.#exchange.grpc.watchRequest(this.#sentBody);
  }

  /** Sends the output of encodeHead(), and the rest of the body in bytes[cut..stop). */
  sendHead(bytes: Uint8Array, cut: number, stop: number): void {
    const { sender } = this.#context;
    this.#send(sender.bytes, sender.start, sender.end);
    if (cut < stop || this.#pipeline.hasFilters) this.sendBody(bytes, cut, stop);
  }

  /** Forwards further body bytes, which requestBody has already scanned. */
  sendBody(bytes: Uint8Array, start: number, end: number): void {
    const exchange = this.#exchange;
    if (this.#upload === "discarded") return;
    const reject = checkBody(exchange.filterState.watchers, this.#body.contentBytes);
    if (reject !== undefined) {
      this.#upload = "discarded";
      exchange.interrupt(reject());
      return;
    }
    const { filters, toUpstream = this } = this.#pipeline;
    toUpstream.onRequestBody(bytes, start, end);
    exchange.flushFilters(filters);
    this.endIfUploaded();
  }

  /** Ends an exchange that `isUploading`, if the last byte is written. */
  endIfUploaded(): void {
    if (this.isUploading && this.isSent) this.#onUploadSent();
  }

  onRequestBody(bytes: Uint8Array, start: number, end: number): void {
    if (this.#pipeline.hasFilters && this.#sentBody.scan(bytes, start, end) < NEED_MORE)
      this.#exchange.giveUp(FAILURES.plugin_invalid_message);
    else this.#send(bytes, start, end);
  }

  #send(bytes: Uint8Array, start: number, end: number): void {
    const exchange = this.#exchange;
    exchange.requestBytes += end - start;
    for (const watcher of exchange.filterState.watchers)
      watcher.onRequestBytes?.(bytes, start, end);
    const isWritten = exchange.attempts.send(bytes, start, end);
    exchange.countMessages();
    this.#isUpstreamBlocked = !isWritten;
    this.#pace(isWritten);
  }

  #pace(isWritten: boolean): void {
    const exchange = this.#exchange;
    if (this.#body.isDone) {
      this.pace.end();
      for (const watcher of exchange.filterState.watchers)
        watcher.onRequestEnd?.(this.#context.recentMs);
    } else if (!isWritten) this.pace.suspend();
    else exchange.arm(this.pace.dueMs);
    if (!isWritten) exchange.connection.pauseRequest();
  }

  /** Called when the upstream can accept more of the request. */
  resume(): void {
    this.#isUpstreamBlocked = false;
    if (this.#pipeline.blocksRequest) return;
    this.pace.resume(this.#context.nowMs());
    this.#exchange.arm(this.pace.dueMs);
    if (this.isUploading && this.isSent) this.#onUploadSent();
    else this.#exchange.connection.resumeRequest();
  }

  #onUploadSent(): void {
    const dial = this.#exchange.target?.dialHttp;
    // A closed mesh stream would not resend its last bytes, so the peer's agent closes first.
    if (dial?.is === "mesh") this.#exchange.attempts.stream?.endWrite();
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
    this.#exchange.responseForwarder.onUpstreamEnd(isReusable);
  }

  /**
   * True once the last byte of the request is written. Before that the upstream connection must not
   * be reused, because its server would read the next request as the rest of this body.
   */
  get isSent(): boolean {
    return this.#sentBody.isDone && this.#exchange.attempts.isSent;
  }

  /** The client is read only while the upstream and all filters can take more. */
  applyBackpressure(wasBlocked: boolean): void {
    const isFree = !this.#pipeline.blocksRequest && !this.#isUpstreamBlocked;
    if (!this.#sentBody.isDone) this.#pace(isFree);
    if (isFree && wasBlocked) this.resume();
  }

  /** True if a watcher has rejected the body. */
  get isDiscarded(): boolean {
    return this.#upload === "discarded";
  }

  onContinue(): void {
    if (this.#upload === "awaiting_continue") this.#upload = "until_response";
    this.pace.continued(this.#context.nowMs());
    this.#exchange.arm(this.pace.dueMs);
  }

  /** Called with a final head that arrives before the request is sent. */
  onEarlyResponse(head: ResponseHead): void {
    const exchange = this.#exchange;
    // Without a 100, the server may expect no body, and would read it as the next request.
    if (head.status >= 300 || this.#upload !== "until_response") return;
    // A gRPC status ends the call in both directions.
    if (exchange.grpc.isGrpc || exchange.upgrade !== undefined) return;
    // For this client, only a close ends a chunked response. A filter can make any response chunked.
    if (exchange.response.isHttp10 && (head.isChunked || this.#pipeline.hasFilters)) return;
    this.#upload = "full_duplex";
    const { from } = exchange;
    from.http2Client?.enableFullDuplex();
    // These streams are pooled, and an unrelated request must not wait behind this upload.
    if (from.mesh !== undefined || from.http2Client !== undefined)
      exchange.response.keepsAlive = false;
  }

  /** Called when the response ends on an open connection. Returns true if the request goes on. */
  continueAfterResponse(): boolean {
    if (!this.isFullDuplex || this.isSent) return false;
    this.#upload = "after_response";
    return true;
  }

  onInvalidResponse(): void {
    this.#upload = "until_response";
  }

  /** Stops watching the request body, which may be endless and has no consumer any more. */
  ignoreRest(): void {
    this.pace.end();
    this.#body.watcher = undefined;
  }

  /** Returns true if the whole body was passed on. */
  end(): boolean {
    // The bytes that a watcher has rejected may have ended the body.
    const isWhole = this.#sentBody.isDone && !this.isDiscarded;
    this.#upload = "until_response";
    this.ignoreRest();
    return isWhole;
  }

  get #pipeline(): FilterPipeline {
    return this.#exchange.filterState.pipeline;
  }
}
