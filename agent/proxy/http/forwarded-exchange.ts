// What the forwarders of both directions need from their Exchange and its client.
import type { Stream } from "#agent/base/net/net.ts";
import type { BodyReader } from "#agent/protocol/http1/body.ts";
import type { RequestHead } from "#agent/protocol/http1/head.ts";
import type { Failure } from "#agent/proxy/upstream/failure.ts";
import type { HttpUpstream, Target } from "#agent/proxy/upstream/http-upstream.ts";
import type { Requester } from "./attempted-request.ts";
import type { Attempts } from "./attempts.ts";
import type { FilterState } from "./filter-state.ts";
import type { GrpcCall } from "./request/grpc-call.ts";
import type { StoredView } from "./request/head-view.ts";
import type { RequestTiming } from "./request/request-timing.ts";
import type { StreamInfo } from "./request/stream-info.ts";
import type { ForwardPlan, LocalReply } from "./request/traffic-plan.ts";
import type { ResponseSink, ResponseWriter } from "./response-writer.ts";
import type { StreamFilter } from "./stream-filter.ts";
import type { Upgrade } from "./tunnel.ts";

export interface ClientConnection extends Requester, ResponseSink {
  /** Applies backpressure, because the upstream is not keeping up with the request. */
  pauseRequest(): void;
  resumeRequest(): void;
  /** Nothing more will be sent for this request. */
  responseDone(): void;
  /** Called when `up` responded with a 101, whose head is bytes[..headEnd). */
  becomeTunnel(
    upgrade: Upgrade,
    upstream: HttpUpstream,
    up: Stream,
    bytes: Uint8Array,
    headEnd: number,
    end: number,
  ): void;
}

export type ExchangeState = "over" | "delayed" | "trying" | "responding";

/** exchange.ts documents the members. */
export interface ForwardedExchange extends StreamInfo {
  readonly connection: ClientConnection;
  readonly from: Stream;
  readonly attempts: Attempts;
  readonly response: ResponseWriter;
  readonly responseForwarder: { onUpstreamEnd(isReusable: boolean): void };
  readonly requestBody: BodyReader;
  readonly grpc: GrpcCall;
  readonly plan: ForwardPlan | undefined;
  readonly target: Target | undefined;
  readonly filterState: FilterState;
  readonly timing: RequestTiming | undefined;
  state: ExchangeState;
  upgrade: StoredView | undefined;
  isLogin: boolean;
  readHead(head: RequestHead): void;
  countMessages(): void;
  linkFilters(): void;
  flushFilters(filters: readonly StreamFilter[]): boolean;
  awaitFilters(): void;
  arm(dueMs: number): void;
  interrupt(reply: LocalReply): void;
  giveUp(failure: Failure): void;
  fail(failure: Failure): void;
  cut(failure: Failure): void;
  finish(): void;
}
