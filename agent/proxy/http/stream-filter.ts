// The interface of a filter that sees whole messages: it can hold and change heads, bodies and
// trailers in both directions. Plug-ins and the translation of gRPC-Web implement it.
//
//   client -> filter -> filter -> Exchange -> upstream      (RequestReceiver)
//   client <- Exchange <- filter <- filter <- upstream      (ResponseReceiver)
import type { Stream } from "#agent/base/net/net.ts";
import type { RequestHead, ResponseHead } from "#agent/protocol/http1/head.ts";
import type { Failure } from "#agent/proxy/upstream/failure.ts";
import type { StoredView } from "./request/head-view.ts";
import type { FieldPlan, ForwardPlan, LocalReply } from "./request/traffic-plan.ts";

/** The next step of a request: a filter, or the Exchange, which writes to the upstream. */
export interface RequestReceiver {
  /** Takes the body from its first byte, in the framing of the head. */
  onRequestBody(bytes: Uint8Array, start: number, end: number): void;
}

/** The next step of a response: a filter, or the Exchange, which writes to the client. */
export interface ResponseReceiver {
  /**
   * Takes the head with the edits of `plan`, and the body in head.bytes up to `stop`. [stop, limit)
   * is free space. Returns false if the head gets too large.
   */
  onResponseHead(
    head: ResponseHead,
    plan: FieldPlan | undefined,
    stop: number,
    limit: number,
  ): boolean;
  onResponseBody(bytes: Uint8Array, start: number, end: number): void;
  onResponseEnd(): void;
}

export const NO_FILTERS: readonly StreamFilter[] = [];

/**
 * A filter passes its output on at once, or queues it until flush(). Only one filter of a request
 * may queue, because the Exchange has one state of backpressure.
 */
export interface StreamFilter extends RequestReceiver, ResponseReceiver {
  /** The Exchange sets these three before it passes a body or a response. */
  exchange: FilteredExchange | undefined;
  upstream: RequestReceiver | undefined;
  downstream: ResponseReceiver | undefined;
  /** The request as authorization saw it, if the filter has run after that. */
  readonly authorized?: StoredView | undefined;
  /** True if the filter has the response's head, and the client does not. */
  readonly holdsResponseHead?: boolean;
  /**
   * Called before the request is forwarded. Gives `head` the framing of the filtered body. Returns
   * `fields` with the header lines that it adds, or undefined if the head gets too large.
   */
  onForward(head: RequestHead, fields: Uint8Array): Uint8Array | undefined;
  /** Returns false if the filter has already seen a response. The reply then bypasses it. */
  onLocalReply?(reply: LocalReply): boolean;
  /**
   * Filters a 101. Returns all edits of its head, or the reply that replaces it. After `wait`, the
   * filter calls `retry` from a flush(), and all filters get the 101 again.
   */
  onUpgrade?(
    head: ResponseHead,
    plan: FieldPlan | undefined,
    retry: () => void,
  ): FieldPlan | LocalReply | "wait";
  /** Sends queued output, which can end the exchange. Called in the same event as each input. */
  flush?(): void;
  /** Called once, when the request ends for any reason. */
  close?(): void;
}

/** The part of an Exchange that its StreamFilter uses. */
export interface FilteredExchange {
  readonly connection: { runProtected(task: () => void): void };
  readonly response: { readonly unsentBytes: number; readonly contentBytes: number };
  readonly plan: ForwardPlan | undefined;
  readonly attempts: {
    readonly attempts: number;
    readonly stream: Stream | undefined;
    readonly target: ForwardPlan["pinned"];
    readonly transportFailure: string | undefined;
  };
  readonly attemptStartMs: number;
  readonly flags: string;
  readonly clusterName: string | undefined;
  readonly details: string;
  readonly responseBytes: number;
  status: number;
  /** Reports whether the filter can take more of the request. */
  throttleRequest(isWaiting: boolean): void;
  pauseResponse(): void;
  resumeResponse(): void;
  /** Abandons the upstream and sends `reply`. If a response has begun, resets the connection. */
  interrupt(reply: LocalReply): void;
  giveUp(failure: Failure): void;
}
