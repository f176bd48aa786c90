// One request that passes plug-ins. It connects their pipeline to the proxy in two periods:
//
//   in the filter chain   the head passes phase by phase, and a plug-in that holds it pauses the request
//   in an Exchange        the body and the response stream through, with backpressure

import { Deadline, type Due } from "#agent/base/timer-wheel.ts";
import type { MessageHeaders } from "#agent/plugin/http/message-headers.ts";
import { Pipeline, type PipelineDeps } from "#agent/plugin/http/pipeline.ts";
import type { PluginFailure, PropertyValue } from "#agent/plugin/plugin.ts";
import { clientAddress } from "#agent/policy/authz/client-address.ts";
import type { EndUser } from "#agent/policy/end-user.ts";
import { limitOf, type PluginConfig } from "#agent/policy/plugins.ts";
import type { RequestHead, ResponseHead } from "#agent/protocol/http1/head.ts";
import { encodeReply } from "#agent/protocol/http1/local-reply.ts";
import { DECISION_FIELD } from "#agent/proxy/http/request/denial.ts";
import type { StoredView } from "#agent/proxy/http/request/head-view.ts";
import type { RequestTiming } from "#agent/proxy/http/request/request-timing.ts";
import {
  type FieldPlan,
  type LocalReply,
  localReply,
} from "#agent/proxy/http/request/traffic-plan.ts";
import type {
  FilteredExchange,
  RequestReceiver,
  ResponseReceiver,
  StreamFilter,
} from "#agent/proxy/http/stream-filter.ts";
import { FAILURES } from "#agent/proxy/upstream/failure.ts";
import type { PluginChain, PluginRequest } from "./plugin-chain.ts";
import { type RequestFacts, requestProperties, requestProperty } from "./properties.ts";
import { replyFor } from "./replies.ts";
import { frameRequest, viewOfFields } from "./request-head.ts";
import { FilteredResponse } from "./response.ts";
import { BodyDecoder, BodyEncoder } from "./wire.ts";

export class PluginExchange implements StreamFilter, PipelineDeps, RequestFacts, Due {
  readonly chain: PluginChain;
  readonly pipeline: Pipeline;
  readonly request: PluginRequest;
  readonly from: PluginRequest["from"];
  readonly startMs: number;
  readonly minorVersion: number;
  /** Undefined if the request has no body. */
  readonly decoder: BodyDecoder | undefined;
  /** The request's headers in each phase that it has entered. */
  readonly phases: (MessageHeaders | undefined)[] = [
    undefined,
    undefined,
    undefined,
    undefined,
    undefined,
  ];
  readonly proxiedClient: string | undefined;
  user: EndUser | undefined;
  authorizerMetadata: readonly Uint8Array[] | undefined;
  upstreamStream: PluginRequest["from"];
  upstreamLocalEnd: string | undefined;
  upstreamEndMs: number | undefined;
  authorized: StoredView | undefined;
  /** Called after a plug-in has acted, while one of them pauses the request. */
  onProgress: (() => void) | undefined;
  /** Undefined while the request is in the filter chain, and after its end. */
  exchange: FilteredExchange | undefined;
  upstream: RequestReceiver | undefined;
  downstream: ResponseReceiver | undefined;
  readonly #clientKey: string;
  readonly #isHead: boolean;
  readonly #timing: RequestTiming | undefined;
  /** Undefined unless the request's body is being forwarded. */
  #encoder: BodyEncoder | undefined;
  #response: FilteredResponse | undefined;
  #isEndQueued = false;
  /** Body bytes that the connection will deliver again, because it has parsed the request anew. */
  #replayedBytes = 0;
  #chargedBytes = 0;
  /** Set if the response is a 101. */
  #retryUpgrade: (() => void) | undefined;
  #finalProperties: ReadonlyMap<string, PropertyValue | undefined> | undefined;
  #deadline: Deadline | undefined;
  #isWaking = false;

  constructor(chain: PluginChain, request: PluginRequest) {
    const { head } = request;
    const pipeline = new Pipeline(chain.plugins, this);
    pipeline.requestStages = 0;
    chain.retain();
    this.chain = chain;
    this.pipeline = pipeline;
    this.request = request;
    this.from = request.from;
    this.startMs = chain.proxy.context.recentMs;
    this.minorVersion = head.minorVersion;
    if ("inbound" in request && request.isProxied) {
      const { caller, inbound, view } = request;
      this.proxiedClient = clientAddress({ caller, destination: inbound.reached, request: view });
    }
    this.#clientKey = request.clientKey;
    this.#isHead = head.isHead;
    this.#timing = request.filterState.timing;
    if (head.bodyKind === "none" || head.contentLength === 0) pipeline.end(pipeline.request);
    else this.decoder = new BodyDecoder(head, pipeline, pipeline.request);
  }

  get metadata(): Map<string, Uint8Array> {
    return this.pipeline.metadata;
  }

  /** Call it before the connection delivers the body from its start. */
  rewind(): void {
    this.#replayedBytes = this.decoder?.bytesSeen ?? 0;
  }

  /** Runs the plug-ins. Returns false if their buffers exceed the client's share of memory. */
  advance(): boolean {
    const { pipeline } = this;
    const { context, deps } = this.chain.proxy;
    this.#timing?.setInPlugins(true);
    pipeline.advance();
    const unsent = this.#encoder === undefined ? pipeline.request.body : undefined;
    unsent?.retain();
    const inRequest = pipeline.waitingStage("request");
    const stage = inRequest ?? pipeline.waitingStage("response");
    const waiting = inRequest?.request ?? stage?.response;
    this.#timing?.setInPlugins(waiting !== undefined);
    if (waiting !== undefined) {
      waiting.dueMs ??= context.nowMs() + limitOf(stage?.config, "waitTimeoutMs");
      this.#deadline ??= new Deadline(deps.wheel, this);
      this.#deadline.set(waiting.dueMs);
    }
    return this.#charge(pipeline.heldBytes + (unsent?.length ?? 0));
  }

  #charge(bytes: number): boolean {
    const growth = bytes - this.#chargedBytes;
    if (growth === 0) return true;
    const { proxy, namespace } = this.chain;
    const quota = proxy.context.pausedByteQuota;
    this.#chargedBytes = bytes;
    quota.take(this.#clientKey, growth, namespace);
    return growth < 0 || quota.hasCapacityFor(this.#clientKey, namespace);
  }

  onDue(): void {
    const { pipeline } = this;
    const stage = pipeline.waitingStage("request") ?? pipeline.waitingStage("response");
    if (stage === undefined) return;
    const message = this.chain.limitLog.exceeded(stage.config, "waitTimeoutMs");
    stage.fail({ is: "failure", reason: "timeout", message });
  }

  /** Returns the reply if a plug-in has stopped the request or its response. */
  takeInterruption(): LocalReply | undefined {
    const { interruption } = this.pipeline;
    const denial = this.#response?.denial;
    const reply = interruption?.is === "reply" ? interruption.reply : undefined;
    if (denial && reply && (reply.status < 300 || reply.grpcStatus === 0)) return denial;
    return interruption && this.attribute(replyFor(interruption), interruption.by);
  }

  /** Names the plug-in in the access log, the metrics and `meshctl explain`. */
  attribute(reply: LocalReply, by?: PluginConfig): LocalReply {
    const plugin = by?.name ?? this.chain.names;
    const labels = { plugin, reason: reply.details, response_code: `${reply.status}` };
    this.chain.proxy.deps.metrics.counter("ironmesh_plugin_replies_total", labels).add();
    if (by && reply.details.endsWith("_too_large"))
      this.chain.limitLog.exceeded(by, "bufferedBodyBytes");
    const details = `${reply.details}[${plugin}]`;
    // Timeouts and overloads are no decisions of the plug-in.
    if (reply.status < 400 || !reply.details.startsWith("plugin_")) return { ...reply, details };
    const view = viewOfFields(this.pipeline.request.headers?.received ?? [], this.user);
    const why = { cause: "connection", by: `${reply.details} ${plugin}` } as const;
    const decision = this.request.recordDenial(why, view);
    return { ...reply, details, decision, fields: [...reply.fields, [DECISION_FIELD, decision]] };
  }

  #invalid(by: PluginConfig | undefined): LocalReply {
    return this.attribute(localReply(FAILURES.plugin_invalid_message), by);
  }

  // ---- PipelineDeps

  wake(): void {
    if (this.#isWaking) return;
    this.#isWaking = true;
    this.chain.proxy.deps.http2.soon(() => {
      this.#isWaking = false;
      if (this.exchange === undefined) this.onProgress?.();
      else this.exchange.wakeFilters();
    });
  }

  onSkipped({ name: plugin }: PluginConfig, { reason }: PluginFailure): void {
    this.chain.proxy.deps.metrics
      .counter("ironmesh_plugin_skipped_total", { plugin, reason })
      .add();
  }

  property(name: string): PropertyValue | undefined {
    if (this.#finalProperties?.has(name)) return this.#finalProperties.get(name);
    return requestProperty(name, this, this.chain.proxy);
  }

  // ---- StreamFilter

  get blocksRequest(): boolean {
    return this.#encoder?.isDone === false && this.pipeline.waitingStage("request") !== undefined;
  }

  get blocksResponse(): boolean {
    return this.#response !== undefined && this.pipeline.waitingStage("response") !== undefined;
  }

  onForward(head: RequestHead, fields: Uint8Array): Uint8Array | undefined {
    const framing = frameRequest(head, this.pipeline.request);
    if (framing !== undefined && framing.bodyKind !== "none")
      this.#encoder = new BodyEncoder(framing);
    this.rewind();
    return framing && fields;
  }

  onRequestBody(bytes: Uint8Array, start: number, end: number): void {
    if (this.pipeline.requestStages === 0) return;
    const skipped = Math.min(this.#replayedBytes, end - start);
    this.#replayedBytes -= skipped;
    this.decoder?.read(bytes, start + skipped, end);
  }

  onResponseHead(head: ResponseHead, plan: FieldPlan | undefined, stop: number): boolean {
    this.upstreamStream = this.exchange?.attempts.stream;
    this.upstreamLocalEnd = this.upstreamStream?.localEnd;
    this.#response = new FilteredResponse(this.pipeline, head, plan, this.chain.heads);
    this.onResponseBody(head.bytes, head.headEnd, stop);
    return true;
  }

  onResponseBody(bytes: Uint8Array, start: number, end: number): void {
    this.#response?.decoder?.read(bytes, start, end);
  }

  onResponseEnd(): void {
    this.#response?.decoder?.end();
    this.#isEndQueued = true;
    if (this.upstreamStream !== undefined) this.upstreamEndMs = this.chain.proxy.context.recentMs;
  }

  onLocalReply(reply: LocalReply): boolean {
    const { scratch } = this.chain;
    const { status, fields, bytes: body = reply.body } = reply;
    const bytes = encodeReply({ status, fields, body, isHead: this.#isHead });
    const headEnd = scratch.parse(bytes, bytes.length, this.#isHead);
    if (headEnd < 0) return false;
    this.#encoder = undefined;
    this.pipeline.stopRequest();
    this.#response = new FilteredResponse(this.pipeline, scratch.head, undefined, this.chain.heads);
    if (reply.decision !== undefined) this.#response.denial = reply;
    this.onResponseBody(bytes, headEnd, bytes.length);
    this.onResponseEnd();
    return true;
  }

  onUpgrade(
    head: ResponseHead,
    plan: FieldPlan | undefined,
    retry: () => void,
  ): FieldPlan | LocalReply | "wait" {
    if (this.#response === undefined) this.onResponseHead(head, plan, head.headEnd);
    else if (plan !== undefined) head.dropAll(plan.drops);
    this.#retryUpgrade = retry;
    this.advance();
    const reply = this.takeInterruption();
    if (reply === undefined && !this.pipeline.response.hasHead) return "wait";
    return reply ?? this.#response?.upgradeEdits() ?? this.#invalid(undefined);
  }

  flush(): void {
    const { exchange, downstream, pipeline } = this;
    if (exchange === undefined || downstream === undefined) return;
    const hasMemory = (!pipeline.hasWork && this.#chargedBytes === 0) || this.advance();
    const reply = hasMemory ? this.takeInterruption() : localReply(FAILURES.too_many_paused);
    if (reply !== undefined) exchange.interrupt(reply);
    else if (this.#retryUpgrade !== undefined) this.#retryUpgrade();
    else if (this.#response?.send(exchange, downstream, this.chain.scratch, this.#isHead) === false)
      exchange.interrupt(this.#invalid(pipeline.response.resizedBy));
    else if (this.#isEndQueued && this.#response?.isSent === true) {
      this.#isEndQueued = false;
      downstream.onResponseEnd();
    } else this.#sendRequest(exchange);
  }

  #sendRequest(exchange: FilteredExchange): void {
    const { pipeline } = this;
    const encoder = this.#encoder;
    if (encoder === undefined || encoder.isDone) return;
    const body = encoder.take(pipeline.request);
    if (body === "mismatch") exchange.interrupt(this.#invalid(pipeline.request.resizedBy));
    else if (body !== undefined) this.upstream?.onRequestBody(body.bytes, body.start, body.end);
  }

  close(): void {
    // A callback that finishes later keeps the heads, and needs a copy of the reused exchange's values.
    if (this.pipeline.close() === "pending")
      this.#finalProperties = requestProperties(this, this.chain.proxy);
    else {
      for (let i = 0; i < this.phases.length; i++) this.phases[i]?.release();
      this.pipeline.response.headers?.release();
    }
    this.chain.release();
    this.exchange = undefined;
    this.onProgress = undefined;
    this.#encoder = undefined;
    this.#deadline?.cancel();
    this.#charge(0);
  }
}
