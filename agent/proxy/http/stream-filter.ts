// The interface of a filter that sees whole messages: it can hold and change heads, bodies and
// trailers in both directions. An HttpFilter attaches one to its request. Plug-ins use it.
//
//   client -> onRequestBody() ... FilteredExchange.sendFilteredBody() -> upstream
//   client <- FilteredExchange.response ... sendHead(), sendBody()    <- upstream or local reply
import type { RequestHead, ResponseHead } from "#agent/protocol/http1/head.ts";
import type { StoredView } from "./request/head-view.ts";
import type { FieldPlan, LocalReply } from "./request/traffic-plan.ts";
import type { ResponseWriter } from "./response-writer.ts";

/** The methods only queue their input. flush() must follow within the same event. */
export interface StreamFilter {
  /** The request as authorization saw it, if the filter has run after that. */
  readonly authorized: StoredView | undefined;
  /** True if the filter has the response's head, and the client does not. */
  readonly holdsResponseHead: boolean;
  /**
   * Called before the request is forwarded. Gives `head` the framing of the filtered body. Returns
   * false if the head gets too large.
   */
  onForward(exchange: FilteredExchange, head: RequestHead): boolean;
  /** Takes the body from its first byte, in the client's framing. */
  onRequestBody(bytes: Uint8Array, start: number, end: number): void;
  /** Takes the response's head with the edits of `plan`. */
  onResponseHead(head: ResponseHead, plan: FieldPlan | undefined): void;
  onResponseBody(bytes: Uint8Array, start: number, end: number): void;
  onResponseEnd(): void;
  /** Returns false if the filter has already seen a response. The reply then bypasses it. */
  onLocalReply(exchange: FilteredExchange, reply: LocalReply): boolean;
  /** Filters a 101 at once. Returns all edits of its head, or the reply that replaces it. */
  onUpgrade(head: ResponseHead, plan: FieldPlan | undefined): FieldPlan | LocalReply;
  /** Runs the filter, and sends its output. That can end the exchange. */
  flush(): void;
  /** Called once, when the request ends for any reason. */
  close(): void;
}

/** The part of an Exchange that its StreamFilter uses. */
export interface FilteredExchange {
  readonly connection: { runProtected(task: () => void): void };
  readonly response: ResponseWriter;
  readonly plan: { readonly name: string } | undefined;
  readonly target: { readonly endpoint: { readonly id: string } } | undefined;
  readonly clusterName: string | undefined;
  readonly details: string;
  status: number;
  responseBytes: number;
  /** Takes body bytes in the framing that onForward() has chosen. */
  sendFilteredBody(bytes: Uint8Array, start: number, end: number): void;
  /** Reports whether the filter can take more of the request. */
  throttleRequest(isWaiting: boolean): void;
  pauseResponse(): void;
  resumeResponse(): void;
  /** Abandons the upstream and sends `reply`. If a response has begun, resets the connection. */
  interrupt(reply: LocalReply): void;
  /** Called when the filter has written the whole response. */
  complete(): void;
}
