// The span of one sampled request, encoded as OTLP while the request runs. Values are copied from
// the head at once, because its buffer is reused. Attributes and errors follow
// https://opentelemetry.io/docs/specs/semconv/http/http-spans/, plus Istio's tags.

import type { Stream } from "#agent/base/net/net.ts";
import type { FieldText } from "#agent/contracts/logs/logged-call.ts";
import type { Side, Tracing } from "#agent/policy/telemetry.ts";
import type { RequestHead } from "#agent/protocol/http1/head.ts";
import { OtlpWriter } from "#agent/protocol/otlp/otlp-writer.ts";
import { FORMATS, type TraceContext } from "#agent/protocol/trace-context.ts";
import type { FieldTail } from "#agent/proxy/http/request/field-tail.ts";
import { TextView } from "#agent/proxy/http/request/record-text.ts";
import type { RequestTrace, TracedRequest } from "#agent/proxy/http/request/request-trace.ts";
import type { ForwardPlan } from "#agent/proxy/http/request/traffic-plan.ts";
import { FAILURES } from "#agent/proxy/upstream/failure.ts";
import type { Target } from "#agent/proxy/upstream/http-upstream.ts";
import type { OtlpQueue } from "./otlp-queue.ts";

/** Field numbers of opentelemetry.proto.trace.v1.Span. */
const TRACE_ID = 1;
const SPAN_ID = 2;
const TRACE_STATE = 3;
const PARENT_ID = 4;
const NAME = 5;
const KIND = 6;
const START = 7;
const END = 8;
export const ATTRIBUTES = 9;
const STATUS = 15;

const KINDS = { server: 2, client: 3 } as const;
const ERROR = 2;
const TRACE_ID_VIEW = new TextView();
const TRACE_STATE_CHARS_MAX = 512;
/** Maximum cached encodings per endpoint. */
const SHARED_MAX = 8;
const OTHER = "_OTHER";
const METHODS = new Set("GET HEAD POST PUT DELETE CONNECT OPTIONS TRACE PATCH QUERY".split(" "));
/** UNKNOWN, DEADLINE_EXCEEDED, UNIMPLEMENTED, INTERNAL, UNAVAILABLE, DATA_LOSS. */
const GRPC_SERVER_ERRORS = ["2", "4", "12", "13", "14", "15"];

/** State shared by the client spans, or the server spans, of one workload. */
export interface SpanSource {
  readonly rule: Tracing;
  readonly queue: OtlpQueue;
  /** Encoded attributes that are the same for all requests. */
  readonly fixed: Uint8Array;
  /**
   * Names of the custom tags, which override our attributes of the same name. Undefined if there
   * are none.
   */
  readonly custom: ReadonlySet<string> | undefined;
  readonly shared: WeakMap<Target, readonly Shared[]>;
}

/** Encoded span fields, shared by all requests that match the other properties here. */
interface Shared {
  readonly method: string;
  readonly scheme: string;
  readonly status: number;
  readonly flags: string;
  readonly identity: string | undefined;
  readonly fields: Uint8Array;
}

export interface SpanDeps extends Pick<RequestTrace, "propagate"> {
  /** The current Unix time in milliseconds, with a fraction. */
  preciseWallMs(): number;
  release(span: Span): void;
}

export class Span implements RequestTrace {
  readonly #deps: SpanDeps;
  readonly #writer = new OtlpWriter();
  /** Hexadecimal digits. */
  readonly #traceId = new Uint8Array(32);
  #source: SpanSource;
  #method = "";
  #scheme = "";
  #startMs = 0;
  #respondedMs = 0;

  constructor(source: SpanSource, deps: SpanDeps) {
    this.#source = source;
    this.#deps = deps;
  }

  begin(source: SpanSource, context: TraceContext, head: RequestHead, waitedMs: number): void {
    const writer = this.#writer;
    this.#source = source;
    this.#startMs = this.#deps.preciseWallMs() - waitedMs;
    this.#respondedMs = 0;
    writer.length = 0;
    this.#traceId.set(context.traceId);
    writer.id(TRACE_ID, context.traceId);
    writer.id(SPAN_ID, context.spanId);
    if (context.hasParent) writer.id(PARENT_ID, context.parentId);
    const state = (context.formats & FORMATS.W3C) === 0 ? undefined : head.joined("tracestate");
    if (state && state.length <= TRACE_STATE_CHARS_MAX) writer.text(TRACE_STATE, state);
    writer.number(KIND, KINDS[source.rule.side]);
    const { method } = head;
    this.#method = METHODS.has(method) ? method : OTHER;
    this.#scheme = head.scheme;
    // The query is left out, because it may hold tokens.
    this.#tagBytes("url.path", head.bytes, head.pathStart, head.pathEnd);
    this.#tagBytes("http.host", head.bytes, head.hostStart, head.hostEnd);
    this.#tagHeader("user_agent.original", head, "user-agent");
    this.#tagHeader("guid:x-request-id", head, "x-request-id");
    for (const { name, header, value } of source.rule.tags) {
      if (header === undefined) continue;
      const field = head.find(header);
      if (field >= 0) this.#writeBytes(name, head.bytes, startOf(head, field), endOf(head, field));
      else if (value !== undefined) writer.attribute(ATTRIBUTES, name, value);
    }
  }

  /** Valid until the thread begins or reads another span. */
  get traceId(): FieldText {
    return TRACE_ID_VIEW.range(this.#traceId, 0, this.#traceId.length);
  }

  propagate(
    head: RequestHead,
    plan: ForwardPlan,
    tail: FieldTail,
    madeId: Uint8Array | undefined,
  ): void {
    this.#deps.propagate(head, plan, tail, madeId);
    if (madeId !== undefined) this.#tagBytes("guid:x-request-id", madeId, 0, madeId.length);
  }

  responding(): void {
    this.#respondedMs = this.#deps.preciseWallMs();
  }

  end(request: TracedRequest, downstream: Stream): void {
    const writer = this.#writer;
    const { attempts, grpc } = request;
    const { rule, queue } = this.#source;
    // End the span before the response's last write, because the client may end its own span before
    // this thread runs again.
    const isWhole = this.#respondedMs > 0 && !isCut(request);
    const endMs = isWhole ? this.#respondedMs : this.#deps.preciseWallMs();
    writer.time(START, this.#startMs);
    writer.time(END, Math.max(endMs, this.#startMs));
    this.#appendShared(request, downstream.mesh?.identity);
    if (grpc.label) this.#tag("rpc.grpc.status_code", Number(grpc.label));
    if (attempts.attempts > 1) this.#tag("http.request.resend_count", attempts.attempts - 1);
    this.#tag("client.address", downstream.peerAddress);
    this.#tag("ironmesh.decision_id", request.decision);
    const error = errorOf(request, rule.side);
    if (error !== undefined) {
      this.#tag("error.type", error);
      const start = writer.open(STATUS);
      writer.text(2, request.details);
      writer.number(3, ERROR);
      writer.close(start);
    }
    queue.add(writer.bytes, 1, writer.length);
    this.#deps.release(this);
  }

  /**
   * Appends the cached fields. Two thirds of a span are the same for many requests to one endpoint,
   * so they are encoded once.
   */
  #appendShared(request: TracedRequest, identity: string | undefined): void {
    const { target, status, flags } = request;
    const { shared } = this.#source;
    const method = this.#method;
    const scheme = this.#scheme;
    const known = (target && shared.get(target)) ?? [];
    for (const one of known) {
      const isAlike = one.status === status && one.flags === flags && one.identity === identity;
      if (!isAlike || one.method !== method || one.scheme !== scheme) continue;
      this.#writer.append(one.fields);
      return;
    }
    const start = this.#writer.length;
    this.#writeShared(request, identity);
    if (target === undefined || known.length >= SHARED_MAX) return;
    const fields = this.#writer.written.slice(start);
    shared.set(target, [...known, { method, scheme, status, flags, identity, fields }]);
  }

  #writeShared({ plan, target, status, flags }: TracedRequest, identity: string | undefined): void {
    const cluster = plan?.cluster?.view;
    const host = cluster?.service?.host;
    const verb = this.#method === OTHER ? "HTTP" : this.#method;
    this.#writer.text(NAME, host === undefined ? verb : `${verb} ${host}`);
    this.#writer.append(this.#source.fixed);
    this.#tag("http.request.method", this.#method);
    this.#tag("url.scheme", this.#scheme);
    if (status > 0) this.#tag("http.response.status_code", status);
    this.#tag("ironmesh.peer_identity", identity);
    this.#tag("upstream_cluster", cluster?.name);
    this.#tag("upstream_address", target?.endpoint.id);
    this.#tag("response_flags", flags);
  }

  #tag(key: string, value: string | number | undefined): void {
    if (value !== undefined && this.#source.custom?.has(key) !== true)
      this.#writer.attribute(ATTRIBUTES, key, value);
  }

  #tagHeader(key: string, head: RequestHead, name: string): void {
    const field = head.find(name);
    if (field >= 0) this.#tagBytes(key, head.bytes, startOf(head, field), endOf(head, field));
  }

  #tagBytes(key: string, bytes: Uint8Array, start: number, end: number): void {
    if (this.#source.custom?.has(key) !== true) this.#writeBytes(key, bytes, start, end);
  }

  /** Truncates a long value at a character boundary. */
  #writeBytes(key: string, bytes: Uint8Array, start: number, end: number): void {
    let stop = Math.min(end, start + this.#source.rule.tagBytesMax);
    while (stop < end && stop > start && ((bytes[stop] as number) & 0xc0) === 0x80) stop--;
    this.#writer.rawAttribute(ATTRIBUTES, key, bytes, start, stop);
  }
}

const startOf = (head: RequestHead, field: number): number => head.fields[4 * field + 2] as number;
const endOf = (head: RequestHead, field: number): number => head.fields[4 * field + 3] as number;

const isCut = ({ details }: TracedRequest): boolean =>
  details === FAILURES.upstream_cut.details || details === FAILURES.downstream_gone.details;

/**
 * Returns the span's `error.type`, or undefined if the request did not fail. A 4xx is an error only
 * for client spans.
 */
function errorOf(request: TracedRequest, side: Side): string | undefined {
  const { status, flags, details, grpc } = request;
  if (status === 0 || details === FAILURES.upstream_cut.details) return flags;
  if (status >= (side === "client" ? 400 : 500)) return `${status}`;
  const isGrpcError =
    grpc.isFailed && (side === "client" || GRPC_SERVER_ERRORS.includes(grpc.label ?? ""));
  return isGrpcError ? `grpc_${grpc.label}` : undefined;
}
