// Writes the current response to the client. Handles keep-alive, HTTP/1.0 clients and the buffering
// of unsent bytes.
import type { Stream } from "#agent/base/net/net.ts";
import { BodyReader } from "#agent/protocol/http1/body.ts";
import type { RequestHead, ResponseHead } from "#agent/protocol/http1/head.ts";
import { encodeReply } from "#agent/protocol/http1/local-reply.ts";
import { SendBuffer } from "#agent/proxy/buffers/send-buffer.ts";
import type { ThreadContext } from "#agent/proxy/connection/thread-context.ts";
import { Dechunker } from "./request/dechunker.ts";
import type { ConnectionOption, HeadSender } from "./request/head-sender.ts";
import type { FieldPlan, LocalReply } from "./request/traffic-plan.ts";

type WriterContext = Pick<ThreadContext, "buffers"> & { readonly sender: HeadSender };

/** The downstream connection that receives the response. */
export interface ResponseSink {
  /** True if the connection closes after the current request, regardless of its headers. */
  readonly closesAfterThis: boolean;
  /** Called before a response that ends an upload. Returns true if the stream stays open for now. */
  delayReset(): boolean;
  sendResponse(bytes: Uint8Array, start: number, end: number): void;
}

const CHUNKED = { bodyKind: "chunked", contentLength: -1 } as const;
const HEAD_END = Buffer.from("\r\n\r\n");

export class ResponseWriter {
  readonly #exchange: { readonly connection: ResponseSink };
  readonly #context: WriterContext;
  readonly #sendBuffer: SendBuffer;
  /** True if the connection stays open for another request. */
  keepsAlive = true;
  /** See ResponseSink.delayReset(). */
  delaysReset = false;
  /** True once the whole response was passed to this writer. Some of it may be unsent. */
  isComplete = false;
  #isHead = false;
  /** An HTTP/1.0 client: no interim responses and no chunking. */
  isHttp10 = false;
  /** An HTTP/0.9 client: no response head either. */
  #isSimple = false;
  #dechunker: Dechunker | undefined;
  /** The body bytes passed to this writer, without chunk framing. */
  contentBytes = 0;
  #isChunked = false;
  /** Counts the content of a chunked body. A filter may have changed it since the upstream's scan. */
  #chunks: BodyReader | undefined;

  constructor(exchange: { readonly connection: ResponseSink }, context: WriterContext) {
    this.#exchange = exchange;
    this.#context = context;
    this.#sendBuffer = new SendBuffer(context.buffers);
  }

  get unsentBytes(): number {
    return this.#sendBuffer.unsentBytes;
  }

  /** True once the client's stream has accepted the whole response. */
  get isSent(): boolean {
    return this.isComplete && this.unsentBytes === 0;
  }

  /** Sets the defaults, which also apply to a request whose head cannot be parsed. */
  reset(): void {
    this.keepsAlive = true;
    this.delaysReset = false;
    this.isComplete = false;
    this.contentBytes = 0;
    this.#isHead = false;
    this.isHttp10 = false;
    this.#isSimple = false;
  }

  begin(head: RequestHead): void {
    this.#isHead = head.isHead;
    this.isHttp10 = head.minorVersion === 0;
    this.#isSimple = head.isSimple;
    this.keepsAlive = head.keepAlive;
  }

  /** An HTTP/1.0 client expects a close unless the response says otherwise (RFC 9112 C.2.2). */
  get #option(): ConnectionOption | undefined {
    if (!this.keepsAlive) return "close";
    return this.isHttp10 ? "keep-alive" : undefined;
  }

  /** Sends a local reply and returns its length in bytes. */
  sendReply({ status, body, bytes: content, fields }: LocalReply, isGrpc: boolean): number {
    const { connection } = this.#exchange;
    if (status >= 400 || !isGrpc) this.delaysReset = connection.delayReset();
    if (connection.closesAfterThis) this.keepsAlive = false;
    // HTTP/0.9 has no status, so an error body would look like content, or like a passed health
    // check.
    if (this.#isSimple && status >= 400) return 0;
    const bytes = encodeReply({
      status,
      body: content ?? body,
      fields:
        this.#option === "keep-alive" ? [...(fields ?? []), ["connection", "keep-alive"]] : fields,
      isLast: !this.keepsAlive,
      isHead: this.#isHead,
    });
    this.contentBytes =
      bytes.length - Buffer.prototype.indexOf.call(bytes, HEAD_END) - HEAD_END.length;
    connection.sendResponse(bytes, 0, bytes.length);
    return bytes.length;
  }

  /**
   * Sends the edited head and the body bytes that came with it. Returns the number of bytes, or -1
   * if the head does not fit.
   */
  sendHead(
    head: ResponseHead,
    plan: FieldPlan | undefined,
    bytes: Uint8Array,
    headEnd: number,
    stop: number,
    limit: number,
  ): number {
    const { connection } = this.#exchange;
    if (head.status >= 300 && head.bodyKind !== "until_close")
      this.delaysReset = connection.delayReset();
    if (head.bodyKind === "until_close" || connection.closesAfterThis) this.keepsAlive = false;
    const { sender } = this.#context;
    this.#beginCount(plan?.isChunked ?? head.bodyKind === "chunked");
    this.#count(bytes, headEnd, stop);
    const strips = this.isHttp10 && head.isChunked;
    if (strips) {
      this.keepsAlive = false; // only a close can end the decoded body
      head.drop("transfer-encoding");
      this.#dechunker = new Dechunker();
    }
    if (this.#isSimple) {
      if (headEnd < stop) this.#writeBody(bytes, headEnd, stop);
      return stop - headEnd;
    }
    const until = strips ? headEnd : stop;
    const room = until === stop ? limit : 0; // chunks that follow must not be overwritten
    const cut = sender.writeResponse(head, plan, this.#option, bytes, headEnd, until, room);
    if (cut < 0) return -1;
    const sent = sender.end - sender.start + stop - cut;
    connection.sendResponse(sender.bytes, sender.start, sender.end);
    if (cut < stop) this.#writeBody(bytes, cut, stop);
    return sent;
  }

  /** Sends a 1xx without its hop-by-hop headers. Returns false if the head does not fit. */
  sendInterim(head: ResponseHead, bytes: Uint8Array, headEnd: number): boolean {
    if (this.isHttp10) return true;
    const { sender } = this.#context;
    if (sender.writeResponse(head, undefined, undefined, bytes, headEnd, headEnd, 0) < 0)
      return false;
    this.#exchange.connection.sendResponse(sender.bytes, sender.start, sender.end);
    return true;
  }

  sendBody(bytes: Uint8Array, start: number, end: number): void {
    this.#count(bytes, start, end);
    this.#writeBody(bytes, start, end);
  }

  /** True if the response so far can end with trailers. Valid once its head is sent. */
  get takesTrailers(): boolean {
    return this.#isChunked && !this.isHttp10 && this.#chunks?.isBetweenChunks === true;
  }

  #beginCount(isChunked: boolean): void {
    this.#isChunked = isChunked;
    if (!this.#isChunked) return;
    this.#chunks ??= new BodyReader();
    this.#chunks.begin(CHUNKED);
  }

  #count(bytes: Uint8Array, start: number, end: number): void {
    const chunks = this.#isChunked ? this.#chunks : undefined;
    chunks?.scan(bytes, start, end);
    this.contentBytes = chunks?.contentBytes ?? this.contentBytes + end - start;
  }

  #writeBody(bytes: Uint8Array, start: number, end: number): void {
    const { connection } = this.#exchange;
    if (this.#dechunker === undefined) connection.sendResponse(bytes, start, end);
    else this.#dechunker.scan(bytes, start, end, (b, s, e) => connection.sendResponse(b, s, e));
  }

  /** Called by the connection, which owns the stream. Returns false on backpressure. */
  send(stream: Stream, bytes: Uint8Array, start: number, end: number): boolean {
    return this.#sendBuffer.send(stream, bytes, start, end);
  }

  /** Returns true if nothing is left unsent. */
  flush(stream: Stream): boolean {
    return this.#sendBuffer.flush(stream);
  }

  /** Called when the exchange returns to the pool. */
  clear(): void {
    this.#sendBuffer.clear();
    this.#dechunker = undefined;
  }
}
