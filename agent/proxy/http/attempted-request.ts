// What the upstream attempts need from their request and its client.

import type { RequestView } from "#agent/policy/request-view.ts";
import type { HeaderField } from "#agent/policy/routing.ts";
import type { PreambleBytes, UpstreamPreamble } from "#agent/proxy/connection/upstream-preamble.ts";
import type { Failure } from "#agent/proxy/upstream/failure.ts";
import type { Target, UpstreamListener } from "#agent/proxy/upstream/http-upstream.ts";
import type { Client } from "./ntlm-pinning.ts";
import type { GrpcCall } from "./request/grpc-call.ts";
import type { RequestTiming } from "./request/request-timing.ts";
import type { ForwardPlan } from "./request/traffic-plan.ts";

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
export interface AttemptedRequest extends UpstreamListener {
  readonly connection: Requester;
  readonly plan: ForwardPlan | undefined;
  readonly upgrade: RequestView | undefined;
  readonly grpc: GrpcCall;
  readonly requestForwarder: UpstreamListener["requestForwarder"] & {
    readonly isSent: boolean;
    resume(): void;
  };
  readonly requestBytes: number;
  readonly startMs: number;
  readonly timing: RequestTiming | undefined;
  isLogin: boolean;
  /** Called when an attempt has failed, and the next one follows in `waitMs`. */
  onRetry(waitMs: number): void;
  /** Called if the last attempt has not reached the local app. */
  onUnprocessed(): void;
  /** Re-arms the timer, because a deadline may have moved earlier. */
  armNext(): void;
  isPastDeadline(nowMs: number): boolean;
  fail(failure: Failure, fields?: readonly HeaderField[]): void;
  cut(failure: Failure, flag?: string): void;
}
