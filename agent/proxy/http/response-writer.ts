// The answer to the request at hand, as its client is to see it: persistence, HTTP/1.0, and what the client has not taken yet.
import type { Stream } from "../../base/net/net.ts";
import type { RequestHead, ResponseHead } from "../../protocol/http1/head.ts";
import { encodeReply } from "../../protocol/http1/local-reply.ts";
import { SendBuffer } from "../buffers/send-buffer.ts";
import { Dechunker } from "./request/dechunker.ts";
import type { FieldPlan, LocalReply } from "./request/traffic-plan.ts";
import type { RequestContext } from "./request-context.ts";

/** The connection that the answer goes to. */
export interface ResponseSink {
  /** No request follows the one at hand, whatever it says itself. */
  readonly closesAfterThis: boolean;
  sendResponse(bytes: Uint8Array, start: number, end: number): void;
}

export class ResponseWriter {
  readonly #exchange: { readonly connection: ResponseSink };
  readonly #context: RequestContext;
  readonly #sendBuffer: SendBuffer;
  /** The connection is for another request after this one. */
  keepsAlive = true;
  /** All of it was given to us, though perhaps not all is sent. */
  isComplete = false;
  #isHead = false;
  /** HTTP/1.0: no interim responses, no chunks, one request. */
  isHttp10 = false;
  /** HTTP/0.9: no heads either. */
  #isSimple = false;
  #dechunker: Dechunker | undefined;

  constructor(exchange: { readonly connection: ResponseSink }, context: RequestContext) {
    this.#exchange = exchange;
    this.#context = context;
    this.#sendBuffer = new SendBuffer(context.buffers);
  }

  get unsentBytes(): number {
    return this.#sendBuffer.unsentBytes;
  }

  /** To a request whose head cannot be read: nothing is known of the client. */
  reset(): void {
    this.keepsAlive = true;
    this.isComplete = false;
    this.#isHead = false;
    this.isHttp10 = false;
    this.#isSimple = false;
  }

  begin(head: RequestHead): void {
    this.#isHead = head.isHead;
    this.isHttp10 = head.minorVersion === 0;
    this.#isSimple = head.isSimple;
    this.keepsAlive = head.keepAlive && !this.isHttp10;
  }

  /** An answer of our own. Returns its length in bytes. */
  sendReply({ status, body, bytes: content, fields }: LocalReply): number {
    const { connection } = this.#exchange;
    if (connection.closesAfterThis) this.keepsAlive = false;
    // Without a status a failure would pass for the page, and a check for a sign of life.
    if (this.#isSimple && status >= 400) return 0;
    const bytes = encodeReply({
      status,
      body: content ?? body,
      fields,
      isLast: !this.keepsAlive,
      isHead: this.#isHead,
    });
    connection.sendResponse(bytes, 0, bytes.length);
    return bytes.length;
  }

  /** The head as the client is to see it, with what came of the body. Returns how many bytes that were; -1: it cannot be placed. */
  sendHead(
    head: ResponseHead,
    plan: FieldPlan | undefined,
    bytes: Uint8Array,
    headEnd: number,
    stop: number,
    limit: number,
  ): number {
    const { connection } = this.#exchange;
    if (head.bodyKind === "until_close" || connection.closesAfterThis) this.keepsAlive = false;
    const { sender } = this.#context;
    const strips = this.isHttp10 && head.isChunked;
    if (strips) {
      head.drop("transfer-encoding");
      this.#dechunker = new Dechunker();
    }
    if (this.#isSimple) {
      if (headEnd < stop) this.sendBody(bytes, headEnd, stop);
      return stop - headEnd;
    }
    const until = strips ? headEnd : stop;
    const room = until === stop ? limit : 0; // chunks that follow must not be overwritten
    const cut = sender.writeResponse(head, plan, !this.keepsAlive, bytes, headEnd, until, room);
    if (cut < 0) return -1;
    const sent = sender.end - sender.start + stop - cut;
    connection.sendResponse(sender.bytes, sender.start, sender.end);
    if (cut < stop) this.sendBody(bytes, cut, stop);
    return sent;
  }

  /** A 1xx, without what was for the hop it came over. False: it cannot be placed. */
  sendInterim(head: ResponseHead, bytes: Uint8Array, headEnd: number): boolean {
    if (this.isHttp10) return true;
    const { sender } = this.#context;
    if (sender.writeResponse(head, undefined, false, bytes, headEnd, headEnd, 0) < 0) return false;
    this.#exchange.connection.sendResponse(sender.bytes, sender.start, sender.end);
    return true;
  }

  sendBody(bytes: Uint8Array, start: number, end: number): void {
    const { connection } = this.#exchange;
    if (this.#dechunker === undefined) connection.sendResponse(bytes, start, end);
    else this.#dechunker.scan(bytes, start, end, (b, s, e) => connection.sendResponse(b, s, e));
  }

  /** For the connection, which has the stream. False: the client does not keep up. */
  send(stream: Stream, bytes: Uint8Array, start: number, end: number): boolean {
    return this.#sendBuffer.send(stream, bytes, start, end);
  }

  /** True: nothing is left unsent. */
  flush(stream: Stream): boolean {
    return this.#sendBuffer.flush(stream);
  }

  /** The exchange is given back. */
  clear(): void {
    this.#sendBuffer.clear();
    this.#dechunker = undefined;
  }
}
