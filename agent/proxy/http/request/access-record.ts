// Builds HTTP access log records, with the field names of Istio's JSON access log. The request head
// is copied while it is available, and only if the log is enabled.

import type { Clock } from "#agent/base/clock.ts";
import type { Stream } from "#agent/base/net/net.ts";
import type { TlsParameters } from "#agent/base/net/tls-settings.ts";
import type {
  AccessRecord,
  FieldText,
  FieldValue,
  LoggedCall,
  RequestMetadata,
} from "#agent/contracts/logs/logged-call.ts";
import { REQUEST_ID_CHARS } from "#agent/observe/logs/request-id.ts";
import type { RequestHead, ResponseHead } from "#agent/protocol/http1/head.ts";
import type { Target } from "#agent/proxy/upstream/http-upstream.ts";
import type { GrpcCall } from "./grpc-call.ts";
import { HeadCopy } from "./head-copy.ts";
import { TextView, TimeView, withoutTokens } from "./record-text.ts";
import type { RequestLine } from "./request-line.ts";
import type { RequestTiming } from "./request-timing.ts";
import type { ForwardPlan } from "./traffic-plan.ts";

/** A thread reports one request at a time, so all requests share one record and its views. */
const RECORD: Record<string, FieldValue> = {};
const VIEWS = {
  startTime: new TimeView(),
  method: new TextView(),
  authority: new TextView(),
  path: new TextView(),
  requestId: new TextView(),
  userAgent: new TextView(),
  forwardedFor: new TextView(),
  header: new TextView(),
};

/** Copies of the heads of one request and its response. An Exchange reuses it. */
export class RequestEntry {
  /** Set if the request is sampled. */
  traceId: FieldText | undefined;
  /** When the upstream's response head arrived. */
  responseStartMs: number | undefined;
  /** When the last byte of the request arrived. 0 if it has no body. */
  requestEndMs: number | undefined;
  metadata: RequestMetadata | undefined;
  readonly request = new HeadCopy();
  response: HeadCopy | undefined;
  /** Offsets in `request`, which begins with the method. */
  #methodEnd = 0;
  #targetStart = 0;
  #targetEnd = 0;
  #hostStart = 0;
  #hostEnd = 0;
  /** The id generated for a request that had none. The next hop logs the same id. */
  readonly #madeId = new Uint8Array(REQUEST_ID_CHARS);
  #hasMadeId = false;

  begin(head: RequestHead): void {
    const { start } = head;
    this.#methodEnd = head.methodEnd - start;
    this.#targetStart = head.targetStart - start;
    this.#targetEnd = head.targetEnd - start;
    this.#hostStart = head.hostStart - start;
    this.#hostEnd = head.hostEnd - start;
    this.#hasMadeId = false;
    this.metadata = undefined;
    this.responseStartMs = undefined;
    this.requestEndMs = head.bodyKind === "none" ? 0 : undefined;
    this.request.copyFrom(head);
    this.response?.clear();
  }

  /**
   * Copies the head again if filters have moved it from `bytes` or dropped more fields, so that the
   * log shows no forged header.
   */
  update(head: RequestHead, bytes: Uint8Array, droppedCount: number): void {
    if (head.bytes === bytes && head.droppedCount === droppedCount) return;
    const { requestEndMs, metadata } = this;
    this.begin(head);
    this.requestEndMs = requestEndMs;
    this.metadata = metadata;
  }

  /** Copies the bytes, because text would cost every request an allocation. */
  keepMadeId(id: Uint8Array | undefined): void {
    this.#hasMadeId = id !== undefined;
    if (id !== undefined) this.#madeId.set(id);
  }

  keepResponse(head: ResponseHead): void {
    this.response ??= new HeadCopy();
    this.response.copyFrom(head);
  }

  get method(): FieldText {
    return VIEWS.method.range(this.request.bytes, 0, this.#methodEnd);
  }

  get authority(): FieldText {
    return VIEWS.authority.range(this.request.bytes, this.#hostStart, this.#hostEnd);
  }

  get path(): FieldText {
    return withoutTokens(VIEWS.path.range(this.request.bytes, this.#targetStart, this.#targetEnd));
  }

  get requestId(): FieldText | undefined {
    const received = VIEWS.requestId.header(this.request, "x-request-id");
    if (received !== undefined || !this.#hasMadeId) return received;
    return VIEWS.requestId.range(this.#madeId, 0, REQUEST_ID_CHARS);
  }
}

/** A finished request. */
export interface EndedRequest {
  readonly startMs: number;
  readonly entry: RequestEntry | undefined;
  readonly timing?: RequestTiming | undefined;
  readonly line?: RequestLine | undefined;
  readonly plan: ForwardPlan | undefined;
  readonly target: Target | undefined;
  /** 0 if the client got no response. */
  readonly status: number;
  readonly flags: string;
  readonly details: string;
  readonly decision: string | undefined;
  readonly requestBytes: number;
  readonly responseBytes: number;
  readonly grpc: Pick<GrpcCall, "isFailed" | "label">;
  readonly requestBody: { readonly contentBytes: number };
  readonly response: { readonly isHttp10: boolean; readonly contentBytes: number };
  readonly attempts: {
    readonly transportFailure: string | undefined;
    readonly localEnd?: string | undefined;
    readonly attempts: number;
  };
}

/** True for requests that an errors-only access log records. */
export const isFailed = ({ status, flags, grpc }: EndedRequest): boolean =>
  status >= 400 || status === 0 || flags !== "-" || grpc.isFailed;

/** Returns the HTTP/1 version, or undefined if the head could not be parsed. */
function versionOf({ entry, response }: EndedRequest): string | undefined {
  if (entry === undefined) return undefined;
  return response.isHttp10 ? "HTTP/1.0" : "HTTP/1.1";
}

/** Connection properties that are not part of the request. */
export interface Peers {
  readonly downstreamAddress: string;
  readonly downstreamIdentity: string | undefined;
  readonly localAddress: string;
  readonly serverName: string | undefined;
  /** The certificate of a gateway's client, as an element of x-forwarded-client-cert. */
  readonly certificate?: string | undefined;
  readonly tls?: TlsParameters | undefined;
}

/** The access log's view of a finished request. */
export class EndedCall implements LoggedCall {
  readonly traffic: LoggedCall["traffic"];
  readonly durationMs: number;
  readonly #request: EndedRequest;
  readonly #downstream: Stream;
  readonly #handler: { peersOf(downstream: Stream): Peers };
  readonly #clock: Clock;
  #record: AccessRecord | undefined;

  constructor(
    request: EndedRequest,
    downstream: Stream,
    handler: { peersOf(downstream: Stream): Peers },
    traffic: LoggedCall["traffic"],
    durationMs: number,
    clock: Clock,
  ) {
    this.traffic = traffic;
    this.durationMs = durationMs;
    this.#request = request;
    this.#downstream = downstream;
    this.#handler = handler;
    this.#clock = clock;
  }

  get status(): number | undefined {
    return this.#request.status || undefined;
  }
  get flags(): string {
    return this.#request.flags;
  }
  get isFailed(): boolean {
    return isFailed(this.#request);
  }
  get grpcStatus(): string | undefined {
    return this.#request.grpc.label;
  }
  get requestBytes(): number {
    return this.#request.requestBytes;
  }
  get responseBytes(): number {
    return this.#request.responseBytes;
  }
  get attempts(): number {
    return this.#request.attempts.attempts;
  }
  get requestMs(): number | undefined {
    return this.#sinceStart(this.#request.entry?.requestEndMs);
  }
  get responseMs(): number | undefined {
    return this.#sinceStart(this.#request.entry?.responseStartMs);
  }
  get sentMs(): number | undefined {
    return this.#sinceStart(this.#request.timing?.sentMs);
  }
  get poolReadyMs(): number | undefined {
    return this.#request.timing?.poolReadyMs;
  }
  get tls(): TlsParameters | undefined {
    return this.#handler.peersOf(this.#downstream).tls;
  }
  get certificate(): string | undefined {
    return this.#handler.peersOf(this.#downstream).certificate;
  }
  get metadata(): RequestMetadata | undefined {
    return this.#request.entry?.metadata;
  }
  get record(): AccessRecord {
    this.#record ??= fillRecord(
      this.#request,
      this.#downstream,
      this.#handler.peersOf(this.#downstream),
      this.durationMs,
      this.#clock.wallMs(),
    );
    return this.#record;
  }

  #sinceStart(atMs: number | undefined): number | undefined {
    return atMs === undefined ? undefined : Math.max(0, atMs - this.#request.startMs);
  }

  header(of: "request" | "response", name: string): FieldText | undefined {
    const { entry } = this.#request;
    const value = VIEWS.header.header(of === "request" ? entry?.request : entry?.response, name);
    return value !== undefined && URL_HEADERS.includes(name) ? withoutTokens(value) : value;
  }
}

const URL_HEADERS = ["referer", "location"];

function fillRecord(
  request: EndedRequest,
  downstream: Stream,
  peers: Peers,
  durationMs: number,
  wallMs: number,
): AccessRecord {
  const { entry, plan, timing } = request;
  const named = entry ?? request.line;
  const record = RECORD;
  record["start_time"] = VIEWS.startTime.at(wallMs - durationMs);
  record["method"] = named?.method;
  record["path"] = named?.path;
  record["protocol"] = downstream.http2Client ? "HTTP/2" : versionOf(request);
  record["response_code"] = request.status;
  record["grpc_status"] = request.grpc.label;
  record["response_flags"] = request.flags;
  record["response_code_details"] = request.details;
  record["decision_id"] = request.decision;
  record["upstream_transport_failure_reason"] = request.attempts.transportFailure;
  record["bytes_received"] = request.requestBody.contentBytes;
  record["bytes_sent"] = request.response.contentBytes;
  record["duration"] = Math.round(durationMs);
  record["duration_queue"] = timing?.durationOf("queue");
  record["duration_connect"] = timing?.durationOf("connect");
  record["duration_plugins"] = timing?.durationOf("plugins");
  record["duration_network"] = timing?.durationOf("network");
  record["duration_app"] = timing?.durationOf("app");
  record["duration_retry"] = timing?.durationOf("retry");
  record["duration_transfer"] = timing?.durationOf("transfer");
  record["user_agent"] = VIEWS.userAgent.header(entry?.request, "user-agent");
  record["x_forwarded_for"] = VIEWS.forwardedFor.header(entry?.request, "x-forwarded-for");
  record["request_id"] = named?.requestId;
  record["trace_id"] = named?.traceId;
  record["authority"] = entry?.authority;
  record["upstream_host"] = request.target?.endpoint.id;
  record["upstream_local_address"] = request.attempts.localEnd;
  record["upstream_cluster"] = plan?.cluster?.view.name;
  record["downstream_local_address"] = peers.localAddress;
  record["downstream_remote_address"] = peers.downstreamAddress;
  record["downstream_peer_identity"] = peers.downstreamIdentity;
  record["requested_server_name"] = peers.serverName;
  record["route_name"] = plan?.name;
  return record;
}
