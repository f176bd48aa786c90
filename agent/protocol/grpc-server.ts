// Serves gRPC calls with one request message, on a virtual connection of http2/server-connection.ts.
// That connection presents each call as an HTTP/1.1 request, and delivers a head in one piece.
// https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md
import { bytesOf, concat } from "#agent/base/bytes.ts";
import { GRPC_STATUSES } from "#agent/base/net/grpc-status.ts";
import type { Stream, StreamHandler } from "#agent/base/net/net.ts";
import { grpcMessage, isGrpc } from "./grpc.ts";
import { BodyReader } from "./http1/body.ts";
import { HEAD_LIMITS, RequestHead } from "./http1/head.ts";
import { readRequestHead } from "./http1/read-request.ts";

export interface GrpcFailure {
  readonly status:
    | "INVALID_ARGUMENT"
    | "PERMISSION_DENIED"
    | "RESOURCE_EXHAUSTED"
    | "UNIMPLEMENTED"
    | "INTERNAL"
    | "UNAVAILABLE";
  readonly message: string;
}

export interface GrpcService {
  /** `head` is valid only during the call. A failure ends the gRPC call. */
  checkHead(head: RequestHead): GrpcFailure | undefined;
  onRequest(call: GrpcCall, message: Uint8Array): void;
  /** The call has ended, or the client has cancelled it. */
  onOver(call: GrpcCall): void;
}

const PREFIX_BYTES = 5;
const REQUEST_BYTES_MAX = 8_192;
const HEAD =
  "HTTP/1.1 200 OK\r\ncontent-type: application/grpc\r\ntransfer-encoding: chunked\r\n\r\n";

export class GrpcCall implements StreamHandler {
  /** `/SERVICE/METHOD`. Empty until the head has arrived. */
  path = "";
  readonly #stream: Stream;
  readonly #service: GrpcService;
  readonly #body = new BodyReader();
  #request: Uint8Array = new Uint8Array();
  #unsent: Uint8Array = bytesOf(HEAD);
  #nextMessage: Uint8Array | undefined;
  #trailers: Uint8Array | undefined;
  #state: "open" | "ending" | "over" = "open";

  constructor(stream: Stream, service: GrpcService) {
    this.#stream = stream;
    this.#service = service;
    stream.handler = this;
  }

  /** Replaces a message that still waits for the client's window, so each must carry the whole state. */
  send(message: Uint8Array): void {
    if (this.#state !== "open") return;
    const prefix = new Uint8Array(PREFIX_BYTES);
    new DataView(prefix.buffer).setUint32(1, message.length);
    const size = bytesOf(`${(PREFIX_BYTES + message.length).toString(16)}\r\n`);
    this.#nextMessage = concat([size, prefix, message, bytesOf("\r\n")]);
    this.onWritable();
  }

  /** Without a failure, the status is OK. */
  end(failure?: GrpcFailure): void {
    if (this.#state !== "open") return;
    this.#state = "ending";
    const code = GRPC_STATUSES.get(failure?.status ?? "OK")?.code;
    const text = failure === undefined ? "" : `grpc-message: ${grpcMessage(failure.message)}\r\n`;
    this.#trailers = bytesOf(`0\r\ngrpc-status: ${code}\r\n${text}\r\n`);
    this.onWritable();
  }

  onOpen(): void {}

  onData(_: Stream, bytes: Uint8Array, start: number, end: number): void {
    let at = this.path === "" ? this.#readHead(bytes, start, end) : start;
    const body = this.#body;
    while (this.#state === "open" && !body.isDone && at < end) {
      at = body.nextContent(bytes, at, end);
      this.#request = concat([this.#request, bytes.subarray(body.contentStart, body.contentEnd)]);
      if (at < 0) this.onEnd();
      else if (this.#request.length > REQUEST_BYTES_MAX)
        this.end({
          status: "RESOURCE_EXHAUSTED",
          message: `the request exceeds ${REQUEST_BYTES_MAX} bytes`,
        });
    }
    if (this.#state === "open" && body.isDone) this.#onBody(this.#request);
  }

  #readHead(bytes: Uint8Array, start: number, end: number): number {
    const head = new RequestHead();
    const headEnd = readRequestHead(head, bytes, start, end, HEAD_LIMITS);
    if (headEnd < 0 || head.method !== "POST" || !isGrpc(head)) {
      this.onEnd();
      return end;
    }
    this.path = head.path;
    this.#body.begin(head);
    const failure = this.#service.checkHead(head);
    if (failure !== undefined) this.end(failure);
    return headEnd;
  }

  #onBody(body: Uint8Array): void {
    const length = body.subarray(1, PREFIX_BYTES).reduce((sum, byte) => sum * 256 + byte, 0);
    if (body[0] === 0 && body.length === PREFIX_BYTES + length)
      this.#service.onRequest(this, body.subarray(PREFIX_BYTES));
    else
      this.end({
        status: "UNIMPLEMENTED",
        message: "the request must be one uncompressed message",
      });
  }

  onWritable(): void {
    while (this.#state !== "over" && (this.#unsent.length > 0 || this.#takeNext())) {
      const count = this.#stream.write(this.#unsent, 0, this.#unsent.length);
      if (count === 0) return;
      this.#unsent = this.#unsent.subarray(count);
    }
    if (this.#state === "ending") this.onEnd();
  }

  #takeNext(): boolean {
    this.#unsent = this.#nextMessage ?? this.#trailers ?? this.#unsent;
    if (this.#nextMessage === undefined) this.#trailers = undefined;
    this.#nextMessage = undefined;
    return this.#unsent.length > 0;
  }

  onEnd(): void {
    this.#stream.close();
    this.onClose();
  }

  onClose(): void {
    this.#state = "over";
    this.#service.onOver(this);
  }
}
