// The response direction of a request with plug-ins: decodes the upstream's response or a local
// reply into the pipeline, and writes the pipeline's output to the client.

import { copyBytes } from "#agent/base/copy-bytes.ts";
import type { BodyBuffer } from "#agent/plugin/http/body-buffer.ts";
import {
  type Field,
  isPseudo,
  MessageHeaders,
  NO_FIELDS,
  valuesIn,
} from "#agent/plugin/http/message-headers.ts";
import type { Pipeline } from "#agent/plugin/http/pipeline.ts";
import { fromBinaryString } from "#agent/plugin/sandbox/guest-memory.ts";
import type { Framing } from "#agent/protocol/http1/body.ts";
import {
  ADDED_BYTES_MAX,
  type BodyKind,
  HEAD_LIMITS,
  type HeadLimits,
  ResponseHead,
} from "#agent/protocol/http1/head.ts";
import { reasonOf } from "#agent/protocol/http1/local-reply.ts";
import { readResponseHead } from "#agent/protocol/http1/read-response.ts";
import type { FieldPlan, LocalReply } from "#agent/proxy/http/request/traffic-plan.ts";
import type { FilteredExchange, ResponseReceiver } from "#agent/proxy/http/stream-filter.ts";
import type { HeadPool, StoredHead } from "./stored-head.ts";
import {
  addedLines,
  BodyDecoder,
  BodyEncoder,
  framingLine,
  framingOf,
  isFraming,
  lineOf,
  parseLines,
} from "./wire.ts";

const NO_BODY: Framing = { bodyKind: "none", contentLength: -1 };
const CHUNKED: Framing = { bodyKind: "chunked", contentLength: -1 };
const HEAD_BYTES_MAX = HEAD_LIMITS.headBytesMax + ADDED_BYTES_MAX;

/** A thread's memory for the response that it is encoding. */
export class ResponseScratch {
  readonly head: ResponseHead;
  readonly bytes = new Uint8Array(HEAD_BYTES_MAX);
  /** Only for writing text. Streams must not get it, because its slice() makes no copy. */
  readonly buffer = Buffer.from(this.bytes.buffer);
  readonly #limits: HeadLimits;

  constructor(headersMax: number) {
    this.head = new ResponseHead(headersMax);
    this.#limits = { ...HEAD_LIMITS, headersMax, headBytesMax: HEAD_BYTES_MAX };
  }

  /** Parses bytes[0..end) into `head`. Returns the head's end, or a negative number. */
  parse(bytes: Uint8Array, end: number, isHead: boolean): number {
    return readResponseHead(this.head, bytes, 0, end, this.#limits, isHead, false);
  }
}

export class FilteredResponse {
  /** Undefined if the response has no body. */
  readonly decoder: BodyDecoder | undefined;
  /** Set for a policy's denial, which no plug-in may turn into a success. */
  denial: LocalReply | undefined;
  readonly #pipeline: Pipeline;
  readonly #headers: MessageHeaders;
  readonly #status: number;
  readonly #stored: StoredHead;
  readonly #contentLength: number | undefined;
  readonly #received: BodyKind;
  /** True if the headers have a Transfer-Encoding. */
  readonly #hasCoding: boolean;
  /** The received head, until the first send(). After that event its record is reused. */
  #original: ResponseHead | undefined;
  /** Undefined until the head is sent. */
  #encoder: BodyEncoder | undefined;

  constructor(
    pipeline: Pipeline,
    head: ResponseHead,
    plan: FieldPlan | undefined,
    heads: HeadPool,
  ) {
    if (plan !== undefined) head.dropAll(plan.drops);
    const added = plan?.tail.length ? parseLines(plan.tail, plan.tail.length) : NO_FIELDS;
    // The translation to gRPC-Web frames the body anew.
    const framing = valuesIn(added, "transfer-encoding").length > 0 ? CHUNKED : head;
    if (added === NO_FIELDS) this.#original = head;
    if (head.find("content-length") >= 0) this.#contentLength = head.contentLength;
    this.#stored = heads.take().ofResponse(head, added);
    this.#pipeline = pipeline;
    this.#status = head.status;
    this.#hasCoding = head.isChunked || framing === CHUNKED;
    this.#received = framing.bodyKind;
    this.#headers = new MessageHeaders("response", this.#stored);
    pipeline.addHeaders(pipeline.response, this.#headers);
    if (framing.bodyKind === "none") pipeline.end(pipeline.response);
    else this.decoder = new BodyDecoder(framing, pipeline, pipeline.response);
  }

  get isSent(): boolean {
    return this.#encoder?.isDone === true;
  }

  /** Writes the pipeline's output. Returns false if the plug-ins have made it invalid. */
  send(
    exchange: FilteredExchange,
    to: ResponseReceiver,
    scratch: ResponseScratch,
    isHead: boolean,
  ): boolean {
    const message = this.#pipeline.response;
    if (this.#encoder === undefined) {
      const isValid = !message.hasHead || this.#sendHead(exchange, to, scratch, isHead);
      this.#original = undefined;
      return isValid;
    }
    const body = this.#encoder.take(message);
    if (body === undefined || body === "mismatch") return body === undefined;
    to.onResponseBody(body.bytes, body.start, body.end);
    return true;
  }

  #sendHead(
    exchange: FilteredExchange,
    to: ResponseReceiver,
    scratch: ResponseScratch,
    isHead: boolean,
  ): boolean {
    const message = this.#pipeline.response;
    const wanted = this.#numberOf(":status", this.#status) ?? this.#status;
    const status = this.denial === undefined ? wanted : this.#keepDenied(wanted);
    const declared = this.#numberOf("content-length", this.#contentLength);
    const hasBody = !isHead && status !== 204 && status !== 304;
    const framing = hasBody ? framingOf(message, declared, this.#received) : NO_BODY;
    const encoder = new BodyEncoder(framing);
    const body = encoder.take(message);
    if (body === "mismatch") return false;
    const keepsFraming = this.#keepsFraming(framing, declared, status);
    const isEditable = keepsFraming && status === this.#status;
    const isSent =
      (isEditable ? this.#sendEdited(to, body) : undefined) ??
      sendText(to, this.#headText(status, keepsFraming, framing), body, scratch, isHead);
    if (!isSent) return false;
    this.#encoder = encoder;
    exchange.status = status;
    return true;
  }

  /** The value of a numeric header after the plug-ins' changes. */
  #numberOf(name: string, received: number | undefined): number | undefined {
    if (!this.#headers.isRemoved(name)) return received;
    const [value] = this.#headers.values(name);
    return value === undefined ? undefined : Number(value);
  }

  /** Returns the status. Restores a gRPC denial's own status, because its HTTP status is 200. */
  #keepDenied(wanted: number): number {
    const headers = this.#headers;
    const own = headers.received.find(({ name }) => name === "grpc-status");
    const isError = headers.values("grpc-status").every((one) => /^[1-9]\d?$/.test(one));
    if (own !== undefined && !isError) headers.set(own.name, own.value);
    return wanted < 300 ? this.#status : wanted;
  }

  /** Edits the received bytes, if the body is still in them. Returns false on failure. */
  #sendEdited(to: ResponseReceiver, body: BodyBuffer | undefined): boolean | undefined {
    const head = this.#original;
    if (head === undefined) return undefined;
    const { bytes, headEnd } = head;
    if (body !== undefined && (body.bytes !== bytes || body.start !== headEnd)) return undefined;
    const plan = { drops: this.#headers.removed, tail: addedLines(this.#headers) };
    return to.onResponseHead(head, plan, body?.end ?? headEnd, 0);
  }

  /** True if the headers already state this framing. */
  #keepsFraming(
    { bodyKind, contentLength }: Framing,
    declared: number | undefined,
    status: number,
  ): boolean {
    if (bodyKind === "none")
      return status === 204 ? status === this.#status : !this.#hasCoding || declared === undefined;
    if ((bodyKind === "chunked") !== this.#hasCoding) return false;
    return bodyKind === "length" ? declared === contentLength : declared === undefined;
  }

  #headText(status: number, keepsFraming: boolean, framing: Framing): string {
    const { fields } = this.#headers;
    let text = `HTTP/1.1 ${status} ${status === this.#status ? this.#stored.lineText : reasonOf(status)}\r\n`;
    for (let i = 1; i < fields.length; i++) {
      const field = fields[i] as Field;
      if (keepsFraming || !isFraming(field)) text += lineOf(field);
    }
    return `${text}${keepsFraming ? "" : framingLine(framing)}\r\n`;
  }

  /** The edits that turn a 101 into the plug-ins' result. Undefined if they replace it. */
  upgradeEdits(): FieldPlan | undefined {
    const { received, fields, removed } = this.#headers;
    if (removed.includes(":status")) return undefined;
    const lines = fields.filter((one) => !isPseudo(one) && !isFraming(one)).map(lineOf);
    return { drops: received.map(({ name }) => name), tail: fromBinaryString(lines.join("")) };
  }
}

/** Sends a new head, which passes the strict parser first. Returns false on failure. */
function sendText(
  to: ResponseReceiver,
  text: string,
  body: BodyBuffer | undefined,
  scratch: ResponseScratch,
  isHead: boolean,
): boolean {
  const { bytes, head } = scratch;
  const headEnd = scratch.buffer.write(text, "latin1");
  if (scratch.parse(bytes, headEnd, isHead) !== text.length) return false;
  // One write carries the head and a small body.
  const isSmall = body !== undefined && headEnd + body.length <= bytes.length;
  if (isSmall) copyBytes(body.bytes, body.start, body.end, bytes, headEnd);
  const stop = isSmall ? headEnd + body.length : headEnd;
  if (!to.onResponseHead(head, undefined, stop, 0)) return false;
  if (body !== undefined && !isSmall) to.onResponseBody(body.bytes, body.start, body.end);
  return true;
}
