// Builds HTTP access log records, with the field names of Istio's JSON access log. The request head
// is copied while it is available, and only if the log is enabled.

import { readLatin1, readText } from "#agent/base/bytes.ts";
import type { Clock } from "#agent/base/clock.ts";
import type { AccessRecord, LoggedCall } from "#agent/base/format/logged-call.ts";
import type { Stream } from "#agent/base/net/net.ts";
import type { TlsParameters } from "#agent/base/net/tls-settings.ts";
import { REQUEST_ID_CHARS } from "#agent/observe/logs/request-id.ts";
import { paramName } from "#agent/policy/jwt/token-locations.ts";
import type { RequestHead, ResponseHead } from "#agent/protocol/http1/head.ts";
import type { Target } from "#agent/proxy/upstream/http-upstream.ts";
import type { GrpcCall } from "./grpc-call.ts";
import { HeadCopy } from "./head-copy.ts";
import type { RequestLine } from "./request-line.ts";
import type { RequestTiming } from "./request-timing.ts";
import type { ForwardPlan } from "./traffic-plan.ts";

/** Copies of the heads of one request and its response. An Exchange reuses it. */
export class RequestEntry {
  /** Set if the request is sampled. */
  traceId: string | undefined;
  /** When the upstream's response head arrived. */
  responseStartMs: number | undefined;
  /** When the last byte of the request arrived. 0 if it has no body. */
  requestEndMs: number | undefined;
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
    const { requestEndMs } = this;
    this.begin(head);
    this.requestEndMs = requestEndMs;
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

  get method(): string {
    return readLatin1(this.request.bytes, 0, this.#methodEnd);
  }

  get authority(): string {
    return readLatin1(this.request.bytes, this.#hostStart, this.#hostEnd);
  }

  get path(): string {
    return withoutTokens(readText(this.request.bytes, this.#targetStart, this.#targetEnd));
  }

  get requestId(): string | undefined {
    const made = this.#hasMadeId ? readLatin1(this.#madeId, 0, REQUEST_ID_CHARS) : undefined;
    return this.request.joined("x-request-id") ?? made;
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
  readonly response: { readonly isHttp10: boolean };
  readonly attempts: {
    readonly transportFailure: string | undefined;
    readonly localEnd?: string | undefined;
    readonly attempts: number;
  };
}

/** True for requests that an errors-only access log records. */
export const isFailed = ({ status, flags, grpc }: EndedRequest): boolean =>
  status >= 400 || status === 0 || flags !== "-" || grpc.isFailed;

/**
 * Query parameters that hold tokens: that of RFC 6750 2.3, and those named by this host's
 * RequestAuthentications.
 */
const HIDDEN = new Set(["access_token"]);
export const hideParam = (name: string): void => void HIDDEN.add(paramName(name));

function withoutTokens(target: string): string {
  const query = target.indexOf("?") + 1;
  if (query === 0) return target;
  const redacted = target
    .slice(query)
    .replace(/(?<=^|[&;])([^&;=]*)=[^&;]*/g, (part, name) =>
      HIDDEN.has(paramName(name)) ? `${name}=-` : part,
    );
  return target.slice(0, query) + redacted;
}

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
  get record(): AccessRecord {
    this.#record ??= requestRecord(
      this.#request,
      this.#downstream,
      this.#handler.peersOf(this.#downstream),
      {
        durationMs: this.durationMs,
        wallMs: this.#clock.wallMs(),
      },
    );
    return this.#record;
  }

  #sinceStart(atMs: number | undefined): number | undefined {
    return atMs === undefined ? undefined : Math.max(0, atMs - this.#request.startMs);
  }

  header(of: "request" | "response", name: string): string | undefined {
    const value = this.#request.entry?.[of]?.joined(name);
    return value !== undefined && URL_HEADERS.includes(name) ? withoutTokens(value) : value;
  }
}

const URL_HEADERS = ["referer", "location"];

function requestRecord(
  request: EndedRequest,
  downstream: Stream,
  peers: Peers,
  { durationMs, wallMs }: { durationMs: number; wallMs: number },
): AccessRecord {
  const { entry, plan, timing } = request;
  const named = entry ?? request.line;
  return {
    start_time: new Date(wallMs - durationMs).toISOString(),
    method: named?.method,
    path: named?.path,
    protocol: downstream.wireProtocol ?? versionOf(request),
    response_code: request.status,
    grpc_status: request.grpc.label,
    response_flags: request.flags,
    response_code_details: request.details,
    decision_id: request.decision,
    upstream_transport_failure_reason: request.attempts.transportFailure,
    bytes_received: request.requestBytes,
    bytes_sent: request.responseBytes,
    duration: Math.round(durationMs),
    duration_queue: timing?.durationOf("queue"),
    duration_connect: timing?.durationOf("connect"),
    duration_plugins: timing?.durationOf("plugins"),
    duration_network: timing?.durationOf("network"),
    duration_app: timing?.durationOf("app"),
    duration_retry: timing?.durationOf("retry"),
    duration_transfer: timing?.durationOf("transfer"),
    user_agent: entry?.request.joined("user-agent"),
    x_forwarded_for: entry?.request.joined("x-forwarded-for"),
    request_id: named?.requestId,
    trace_id: named?.traceId,
    authority: entry?.authority,
    upstream_host: request.target?.endpoint.id,
    upstream_local_address: request.attempts.localEnd,
    upstream_cluster: plan?.cluster?.view.name,
    downstream_local_address: peers.localAddress,
    downstream_remote_address: peers.downstreamAddress,
    downstream_peer_identity: peers.downstreamIdentity,
    requested_server_name: peers.serverName,
    route_name: plan?.name,
  };
}
