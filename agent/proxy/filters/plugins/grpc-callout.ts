// The client side of a streaming gRPC call. It is an in-memory HTTP/1.1 connection, which
// agent/proxy/context/provider-calls.ts routes and the cluster converts to HTTP/2. All work runs
// after the current event, because the thread's heads are in use during one.
// https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md

import { bytesOf, NO_BYTES, readWord, writeWord } from "#agent/base/bytes.ts";
import { EDIT_HEADROOM, type Stream } from "#agent/base/net/net.ts";
import { BodyBuffer } from "#agent/plugin/http/body-buffer.ts";
import type { GrpcHandler, GrpcStatus, GrpcStream } from "#agent/plugin/plugin.ts";
import type { HeaderField } from "#agent/policy/routing.ts";
import { grpcStatusOfHttp, isGrpc } from "#agent/protocol/grpc.ts";
import { BodyReader } from "#agent/protocol/http1/body.ts";
import { HEAD_LIMITS, type ResponseHead } from "#agent/protocol/http1/head.ts";
import { NEED_MORE } from "#agent/protocol/http1/parse-error.ts";
import { readResponseHead } from "#agent/protocol/http1/read-response.ts";
import { type LocalClient, LocalStream } from "#agent/proxy/connection/local-stream.ts";
import { isFraming, pairsOf, parseLines, readFields } from "./wire.ts";

export interface GrpcCalloutDeps {
  /** Runs the task after the current event. */
  soon(task: () => void): void;
  /** The thread's shared record, which is unused between events. */
  readonly responseHead: ResponseHead;
  /** Serves the stream as a connection to the service, or resets it. */
  connect(stream: Stream): void;
  /** Reports the bytes that the call buffers now. False fails the call. */
  mayBuffer(bytes: number): boolean;
  /** Reports the length of a message that begins to arrive. False fails the call. */
  mayReceive(bytes: number): boolean;
  /** Called once, when the call ends for any reason. */
  release(): void;
}

const PREFIX_BYTES = 5;
const WRITE_BYTES_MAX = 16_384;
/** A connection may overwrite its input, so it receives a copy. */
const SCRATCH = new Uint8Array(WRITE_BYTES_MAX + EDIT_HEADROOM);
const CRLF = bytesOf("\r\n");
const LAST_CHUNK = bytesOf("0\r\n\r\n");

const local = (code: number, message: string): GrpcStatus => ({ code, message, trailers: [] });
const OVER_LIMIT = { ...local(8, "the call exceeded a limit"), isOverLimit: true };
const MALFORMED = local(13, "malformed gRPC response");
const LOST = local(14, "the service is unavailable, or has reset the call");

export class GrpcCallout implements GrpcStream, LocalClient {
  readonly #handler: GrpcHandler;
  readonly #deps: GrpcCalloutDeps;
  readonly #stream: LocalStream;
  readonly #received = emptyBuffer();
  readonly #unsent = emptyBuffer();
  /** The start of the next message. */
  readonly #content = emptyBuffer();
  /** Undefined until the response's head has arrived. */
  #body: BodyReader | undefined;
  #state: "new" | "open" | "over" = "new";
  #isEnded = false;
  #hasResponseEnded = false;
  /** While true, the proxy cannot write. */
  #isPaused = false;
  #isOverLimit = false;
  #isScheduled = false;

  /** `head` is that of a chunked request that closes its connection. */
  constructor(head: Uint8Array, handler: GrpcHandler, deps: GrpcCalloutDeps) {
    this.#handler = handler;
    this.#deps = deps;
    this.#stream = new LocalStream(this, deps);
    this.#queue(head);
  }

  get unsentBytes(): number {
    return this.#unsent.length;
  }

  send(message: Uint8Array): void {
    const before = bytesOf(`${(PREFIX_BYTES + message.length).toString(16)}\r\n\0\0\0\0\0`);
    writeWord(before, before.length - 4, message.length);
    for (const part of [before, message, CRLF]) this.#queue(part);
  }

  end(): void {
    this.#queue(LAST_CHUNK);
    this.#isEnded = true;
  }

  setPaused(isPaused: boolean): void {
    if (this.#isPaused && !isPaused) this.#schedule();
    this.#isPaused = isPaused;
  }

  cancel(): void {
    if (this.#isOver) return;
    this.#state = "over";
    this.#deps.release();
    this.#deps.soon(() => this.#stream.abort());
  }

  /** Closes the connection at once, so call it between events. The handler receives UNAVAILABLE later. */
  disconnect(): void {
    this.#stream.abort();
    this.onEnd();
  }

  onData(bytes: Uint8Array, start: number, end: number): number {
    if (this.#isPaused) return 0;
    this.#received.append(new BodyBuffer(bytes, start, end));
    this.#schedule();
    return end - start;
  }

  onEnd(): void {
    this.#hasResponseEnded = true;
    this.#schedule();
  }

  onResume(): void {
    this.#schedule();
  }

  get #isOver(): boolean {
    return this.#state === "over";
  }

  #finish(status: GrpcStatus): void {
    if (this.#isOver) return;
    this.cancel();
    this.#handler.onClose(status);
  }

  #queue(bytes: Uint8Array): void {
    if (this.#isEnded || this.#isOver) return;
    this.#isOverLimit ||= !this.#mayBuffer(bytes.length);
    if (!this.#isOverLimit) this.#unsent.append(new BodyBuffer(bytes));
    this.#schedule();
  }

  #mayBuffer(moreBytes: number): boolean {
    return this.#deps.mayBuffer(this.#unsent.length + this.#content.length + moreBytes);
  }

  #schedule(): void {
    if (this.#isScheduled) return;
    this.#isScheduled = true;
    this.#deps.soon(() => {
      this.#isScheduled = false;
      if (this.#isOverLimit) this.#finish(OVER_LIMIT);
      else if (!this.#isOver) this.#run();
    });
  }

  #run(): void {
    if (this.#state === "new") {
      this.#state = "open";
      this.#deps.connect(this.#stream);
    }
    const hasSent = this.#deliver(this.#unsent);
    if (this.#body === undefined) this.#readHead(this.#received);
    if (this.#body !== undefined) this.#readBody(this.#body, this.#received);
    if (this.#isOver) return;
    if (this.#hasResponseEnded) this.#finish(LOST);
    else if (!this.#mayBuffer(0)) this.#finish(OVER_LIMIT);
    else if (hasSent) this.#handler.onSent?.();
  }

  /** Lets the proxy write, and read from `unsent`. Returns true if it has read something. */
  #deliver(unsent: BodyBuffer): boolean {
    const before = unsent.length;
    if (!this.#hasResponseEnded && !this.#isPaused) this.#stream.unblock();
    while (unsent.length > 0 && !this.#hasResponseEnded && !this.#stream.isPaused) {
      const piece = unsent.content.subarray(0, WRITE_BYTES_MAX);
      SCRATCH.set(piece);
      unsent.consume(piece.length);
      this.#stream.send(SCRATCH, 0, piece.length);
    }
    return unsent.length < before;
  }

  #readHead(input: BodyBuffer): void {
    const head = this.#deps.responseHead;
    do {
      const { bytes, start, end } = input;
      const headEnd = readResponseHead(head, bytes, start, end, HEAD_LIMITS, false, false);
      if (headEnd < NEED_MORE) this.#finish(MALFORMED);
      if (headEnd < 0) return;
      input.consume(headEnd - start);
    } while (head.isInterim);
    const fields = pairsOf(readFields(head).filter((field) => !isFraming(field)));
    if (head.find("grpc-status") >= 0) this.#finish(statusIn(fields));
    else if (head.status !== 200 || !isGrpc(head))
      this.#finish(local(Number(grpcStatusOfHttp(head.status)), `HTTP status ${head.status}`));
    else {
      this.#body = new BodyReader(true);
      this.#body.begin(head);
      this.#handler.onHeaders?.([[":status", "200"], ...fields]);
    }
  }

  #readBody(body: BodyReader, input: BodyBuffer): void {
    while (input.length > 0 && !body.isDone && !this.#isOver) {
      const next = body.nextContent(input.bytes, input.start, input.end);
      if (next < 0) this.#finish(MALFORMED);
      else {
        this.#content.append(new BodyBuffer(input.bytes, body.contentStart, body.contentEnd));
        input.consume(next - input.start);
        this.#readMessages(this.#content);
      }
    }
    if (!body.isDone) return;
    const trailers = pairsOf(parseLines(body.trailers, body.trailerBytes));
    this.#finish(this.#content.length > 0 ? MALFORMED : statusIn(trailers));
  }

  #readMessages(content: BodyBuffer): void {
    while (content.length >= PREFIX_BYTES && !this.#isOver) {
      const { bytes, start } = content;
      const length = readWord(bytes, start + 1);
      // The request offers no compression.
      if (bytes[start] !== 0) this.#finish(MALFORMED);
      else if (!this.#deps.mayReceive(length)) this.#finish(OVER_LIMIT);
      else if (content.length < PREFIX_BYTES + length) return;
      else {
        content.consume(PREFIX_BYTES + length);
        this.#handler.onMessage(bytes.slice(start + PREFIX_BYTES, start + PREFIX_BYTES + length));
      }
    }
  }
}

const emptyBuffer = (): BodyBuffer => new BodyBuffer(NO_BYTES);

function statusIn(trailers: readonly HeaderField[]): GrpcStatus {
  const values = new Map(trailers);
  const code = values.get("grpc-status") ?? "";
  if (!/^\d{1,2}$/.test(code)) return MALFORMED;
  return { code: Number(code), message: values.get("grpc-message") ?? "", trailers };
}
