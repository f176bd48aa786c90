// The interface of a filter that sees whole messages: it can hold and change heads, bodies and
// trailers in both directions. Plug-ins, compression and gRPC-Web are examples.
//
//   client -> filter -> filter -> Exchange -> upstream      (RequestReceiver)
//   client <- Exchange <- filter <- filter <- upstream      (ResponseReceiver)
import type { Stream } from "#agent/base/net/net.ts";
import type { RequestHead, ResponseHead } from "#agent/protocol/http1/head.ts";
import type { Failure } from "#agent/proxy/upstream/failure.ts";
import type { StoredView } from "./request/head-view.ts";
import type { FieldPlan, ForwardPlan, LocalReply } from "./request/traffic-plan.ts";

/** The next step of a request: a filter, or the RequestForwarder. */
export interface RequestReceiver {
  /** Takes the body from its first byte, in the framing of the head. */
  onRequestBody(bytes: Uint8Array, start: number, end: number): void;
}

/** The next step of a response: a filter, or the ResponseForwarder. */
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
 * A filter passes its output on at once, or queues it until a flush(). Any number of filters may
 * queue. A filter must accept input even while it blocks, because its neighbour may still have some.
 * It sees at most one response. It must not end the exchange from onResponseHead().
 */
export interface StreamFilter extends RequestReceiver, ResponseReceiver {
  /** The values that plug-ins store, for the access log. */
  readonly metadata?: Map<string, Uint8Array>;
  /** The Exchange sets these three before it passes a body or a response. */
  exchange: FilteredExchange | undefined;
  upstream: RequestReceiver | undefined;
  downstream: ResponseReceiver | undefined;
  /** The request as authorization saw it, if the filter has run after that. */
  readonly authorized?: StoredView | undefined;
  /** Backpressure, read after each flush(). The client is not read while any filter sets it. */
  readonly blocksRequest?: boolean;
  /** The same for the upstream. */
  readonly blocksResponse?: boolean;
  /**
   * Called before the request is forwarded. Gives `head` the framing of the filtered body. Returns
   * `fields` with the header lines that it adds, or undefined if the head gets too large.
   */
  onForward(head: RequestHead, fields: Uint8Array): Uint8Array | undefined;
  /** Returns true to pass the reply on as the response. Not called once a response has arrived. */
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
  /** Sends queued output, which can end the exchange. Called at least once in the event of each input. */
  flush?(): void;
  /** Called once, when the request ends for any reason. */
  close?(): void;
}

/** The part of an Exchange that its StreamFilter uses. */
export interface FilteredExchange {
  readonly response: { readonly contentBytes: number };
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
  /** Flushes all filters. Call it from a filter's own event, such as a timer, never from a hook. */
  wakeFilters(): void;
  /** Abandons the upstream and sends `reply`. If a response has begun, resets the connection. */
  interrupt(reply: LocalReply): void;
  giveUp(failure: Failure): void;
}
