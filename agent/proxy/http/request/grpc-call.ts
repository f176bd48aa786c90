// What the request at hand is to gRPC, if it is: its deadline, its status, its messages, and how an answer of ours is said so that a gRPC
// client understands it. Part of an Exchange, and reused with it.
import type { RequestFamily } from "../../../observe/metrics/request-metrics.ts";
import {
  grpcMessage,
  grpcStatusOfHttp,
  isGrpc,
  parseGrpcTimeout,
  statusInHead,
  statusInTrailers,
} from "../../../protocol/grpc.ts";
import { MessageCounter } from "../../../protocol/grpc-messages.ts";
import type { BodyReader } from "../../../protocol/http1/body.ts";
import type { RequestHead, ResponseHead } from "../../../protocol/http1/head.ts";
import { type WebCall, webCallOf } from "./grpc-web-call.ts";
import type { LocalReply } from "./traffic-plan.ts";

const NEVER = Number.POSITIVE_INFINITY;

export class GrpcCall {
  isGrpc = false;
  /** From its beginning; Infinity: the caller waits for as long as it takes. */
  timeoutMs = NEVER;
  /** As far as it is known. */
  status = "";
  /** The client speaks gRPC-Web, and the app gRPC. */
  web: WebCall | undefined;
  readonly #requests = new MessageCounter();
  readonly #responses = new MessageCounter();

  forget(): void {
    this.isGrpc = false;
    this.timeoutMs = NEVER;
    this.status = "";
    this.web = undefined;
  }

  /** `body`: of the request, none of which was scanned yet. `takesWeb`: gRPC-Web is translated. */
  begin(head: RequestHead, body: BodyReader, takesWeb: boolean): void {
    this.web = takesWeb ? webCallOf(head) : undefined;
    this.isGrpc = this.web !== undefined || isGrpc(head);
    body.watcher = this.isGrpc ? this.#requests : undefined;
    if (!this.isGrpc) return;
    if (this.web !== undefined) body.watcher = this.web.watchRequest(this.#requests);
    this.#requests.begin();
    this.#responses.begin();
    const timeout = head.find("grpc-timeout");
    if (timeout >= 0) this.timeoutMs = parseGrpcTimeout(head.value(timeout)) ?? NEVER;
  }

  /** The head of a response came, which may yet be given up for another try's; `body` as above. */
  watch(head: ResponseHead, body: BodyReader): void {
    body.watcher = undefined;
    if (!this.isGrpc) return;
    this.#responses.begin();
    if (this.web !== undefined) this.web.isTranslated = false;
    if (isGrpc(head)) body.watcher = this.web?.watchResponse(this.#responses) ?? this.#responses;
  }

  /** A response begins, perhaps with its trailers only. */
  onResponseHead(head: ResponseHead): void {
    if (this.isGrpc) this.status = statusInHead(head) ?? "";
  }

  /** Adds the messages that were passed on and not told yet. */
  reportMessages(family: RequestFamily): void {
    family.messages(this.#requests.takeNew(), this.#responses.takeNew());
  }

  /** It ended. */
  ended({ trailers, trailerBytes }: BodyReader): void {
    if (!this.isGrpc || trailerBytes === 0) return;
    this.web?.setTrailers(trailers, trailerBytes);
    this.status = statusInTrailers(trailers, trailerBytes) ?? this.status;
  }

  get isFailed(): boolean {
    return this.status !== "" && this.status !== "0";
  }

  /** Undefined: it is no gRPC. */
  get label(): string | undefined {
    return this.isGrpc ? this.status : undefined;
  }

  /** An answer of ours, as a response of trailers only. */
  asGrpc(reply: LocalReply): LocalReply {
    const { grpcStatus } = reply;
    if (!this.isGrpc || (reply.status < 400 && grpcStatus === undefined)) return reply;
    this.status = grpcStatus === undefined ? grpcStatusOfHttp(reply.status) : `${grpcStatus}`;
    const trailers = [
      ["grpc-status", this.status],
      ["grpc-message", grpcMessage(reply.body.trim())],
    ] as const;
    const web = this.web?.trailersOnlyBody(trailers);
    const type = ["content-type", web?.type ?? "application/grpc"] as const;
    const asGrpc = [type, ...trailers];
    const others = reply.fields.filter(([name]) => !asGrpc.some(([own]) => own === name));
    const fields = [...(web === undefined ? asGrpc : [type]), ...others];
    return { ...reply, status: 200, body: "", bytes: web?.bytes, fields };
  }
}
