// The gRPC state of the current request: deadline, status and message counts. Also converts local
// replies to a form that gRPC clients understand. Part of an Exchange, and reused with it.
import { bytesOf, concat } from "#agent/base/bytes.ts";
import {
  grpcMessage,
  grpcStatusOfHttp,
  grpcTimeoutField,
  grpcTypeOf,
  isGrpc,
  parseGrpcTimeout,
  statusInHead,
  statusInTrailers,
} from "#agent/protocol/grpc.ts";
import { MessageCounter } from "#agent/protocol/grpc-messages.ts";
import type { BodyReader } from "#agent/protocol/http1/body.ts";
import type { RequestHead, ResponseHead } from "#agent/protocol/http1/head.ts";
import { type WebCall, webCallOf } from "./grpc-web-call.ts";
import type { ForwardPlan, LocalReply } from "./traffic-plan.ts";

const NEVER = Number.POSITIVE_INFINITY;
const DEADLINE_EXCEEDED = "4";
/** Clients round their grpc-timeout up, and the request may take longer to arrive than its cancellation. */
const DEADLINE_SHARE_MIN = 0.8;

let lastTimeout: { readonly ms: number; readonly field: Uint8Array } = {
  ms: NEVER,
  field: new Uint8Array(0),
};

export class GrpcCall {
  isGrpc = false;
  /** The grpc-timeout, counted from the start of the request. Infinity if there is none. */
  timeoutMs = NEVER;
  /** The grpc-status, or "" until it is known. */
  status = "";
  /** True for gRPC, and for gRPC-Web whether it is translated or not. */
  hasStatus = false;
  /** Set if the client uses gRPC-Web and the app gRPC. */
  web: WebCall | undefined;
  /** Any other response would look complete with trailers, for example to a cache. */
  #hasGrpcResponse = false;
  readonly #requests = new MessageCounter();
  readonly #responses = new MessageCounter();

  forget(): void {
    this.isGrpc = false;
    this.hasStatus = false;
    this.#hasGrpcResponse = false;
    this.timeoutMs = NEVER;
    this.status = "";
    this.web = undefined;
  }

  /**
   * `body` is the request's body reader, which must not have scanned anything yet. `takesWeb`:
   * translate gRPC-Web.
   */
  begin(head: RequestHead, body: BodyReader, takesWeb: boolean): void {
    this.web = takesWeb ? webCallOf(head) : undefined;
    const type = grpcTypeOf(head);
    this.hasStatus = type !== undefined;
    this.isGrpc = this.web !== undefined || type === "grpc";
    this.watchRequest(body);
    if (!this.isGrpc) return;
    this.#responses.begin();
    const timeout = head.find("grpc-timeout");
    if (timeout >= 0) this.timeoutMs = parseGrpcTimeout(head.value(timeout)) ?? NEVER;
  }

  /** Counts the request's messages from the start of this body. */
  watchRequest(body: BodyReader): void {
    body.watcher = this.isGrpc ? this.#requests : undefined;
    if (this.isGrpc) this.#requests.begin();
  }

  /** Replaces the call's grpc-timeout if the route allows an attempt less time, as Envoy does. */
  fieldsWithTimeout(fields: Uint8Array, head: RequestHead, plan: ForwardPlan): Uint8Array {
    const routeMs = Math.min(plan.timeoutMs ?? NEVER, plan.retry?.perTryTimeoutMs ?? NEVER);
    if (routeMs >= this.timeoutMs) return fields;
    head.drop("grpc-timeout");
    if (lastTimeout.ms !== routeMs)
      lastTimeout = { ms: routeMs, field: bytesOf(grpcTimeoutField(routeMs)) };
    return fields.length === 0 ? lastTimeout.field : concat([fields, lastTimeout.field]);
  }

  /**
   * Starts counting the messages of a response, which may still be discarded for a retry. `body`
   * must not have scanned anything yet.
   */
  watch(head: ResponseHead, body: BodyReader): void {
    body.watcher = undefined;
    if (!this.isGrpc) return;
    this.#responses.begin();
    this.#hasGrpcResponse = isGrpc(head);
    if (this.#hasGrpcResponse) body.watcher = this.#responses;
  }

  /** Reads the status from a response head, for trailers-only responses. */
  onResponseHead(head: ResponseHead): void {
    if (this.isGrpc) this.status = statusInHead(head) ?? "";
  }

  /** The request messages forwarded since the last call. */
  takeRequestCount(): number {
    return this.#requests.takeNew();
  }

  takeResponseCount(): number {
    return this.#responses.takeNew();
  }

  /** Reads the status from the trailers of a finished response. */
  ended({ trailers, trailerBytes }: BodyReader): void {
    if (!this.isGrpc || trailerBytes === 0) return;
    this.status = statusInTrailers(trailers, trailerBytes) ?? this.status;
  }

  /** Records the status that the client has seen, if its deadline is why it has cancelled the call. */
  onCancelled(elapsedMs: number): void {
    if (elapsedMs >= DEADLINE_SHARE_MIN * this.timeoutMs) this.status ||= DEADLINE_EXCEEDED;
  }

  get isFailed(): boolean {
    return this.status !== "" && this.status !== "0";
  }

  /** The status as a metric label. Undefined if the request is not gRPC. */
  get label(): string | undefined {
    return this.isGrpc ? this.status : undefined;
  }

  /** The last chunk and the trailers that end a begun response with the reply's status. */
  endWith({ grpcStatus, body }: LocalReply): Uint8Array | undefined {
    if (!this.#hasGrpcResponse || this.web !== undefined || !grpcStatus) return undefined;
    this.status = `${grpcStatus}`;
    return bytesOf(
      `0\r\ngrpc-status: ${grpcStatus}\r\ngrpc-message: ${grpcMessage(body.trim())}\r\n\r\n`,
    );
  }

  /** Converts a local error reply to a trailers-only gRPC response. */
  asGrpc(reply: LocalReply): LocalReply {
    const { grpcStatus } = reply;
    if (!this.isGrpc || (reply.status < 400 && grpcStatus === undefined)) return reply;
    this.status = grpcStatus === undefined ? grpcStatusOfHttp(reply.status) : `${grpcStatus}`;
    const trailers = [
      ["grpc-status", this.status],
      ["grpc-message", grpcMessage(reply.bytes === undefined ? reply.body.trim() : reply.body)],
    ] as const;
    const web = this.web?.trailersOnlyBody(trailers);
    const type = ["content-type", web?.type ?? "application/grpc"] as const;
    const asGrpc = [type, ...trailers];
    const others = reply.fields.filter(([name]) => !asGrpc.some(([own]) => own === name));
    const fields = [...(web === undefined ? asGrpc : [type]), ...others];
    return { ...reply, status: 200, body: "", bytes: web?.bytes, fields };
  }
}
