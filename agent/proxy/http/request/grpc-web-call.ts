// Translates a gRPC-Web call to gRPC, like Envoy's grpc_web filter. It rewrites the request head,
// decodes base64 text, and moves the response's trailers into the body. A trailers-only response
// keeps them in the head.
import { bytesOf, concat, NO_BYTES } from "#agent/base/bytes.ts";
import { isGrpc } from "#agent/protocol/grpc.ts";
import {
  Base64Decoder,
  textOf,
  trailersMessage,
  WEB_TYPES,
  type WebForm,
  webFormOf,
} from "#agent/protocol/grpc-web.ts";
import { BodyReader } from "#agent/protocol/http1/body.ts";
import type { RequestHead, ResponseHead } from "#agent/protocol/http1/head.ts";
import type {
  FilteredExchange,
  RequestReceiver,
  ResponseReceiver,
  StreamFilter,
} from "#agent/proxy/http/stream-filter.ts";
import { FAILURES } from "#agent/proxy/upstream/failure.ts";
import type { FieldPlan } from "./traffic-plan.ts";

const CRLF = bytesOf("\r\n");
const LAST_CHUNK = bytesOf("0\r\n\r\n");
const CHUNKED = "transfer-encoding: chunked\r\n";

const chunkOf = (content: Uint8Array): readonly Uint8Array[] =>
  content.length === 0 ? [] : [bytesOf(`${content.length.toString(16)}\r\n`), content, CRLF];

/**
 * Returns undefined if the request is not gRPC-Web, or if it uses HTTP/1.0, whose clients could not
 * read the response.
 */
export function webCallOf(head: RequestHead): WebCall | undefined {
  const form = head.minorVersion === 0 ? undefined : webFormOf(head, "content-type");
  if (form === undefined) return undefined;
  return new WebCall(form === "text" && head.bodyKind !== "none", webFormOf(head, "accept"));
}

export class WebCall implements StreamFilter {
  exchange: FilteredExchange | undefined;
  upstream: RequestReceiver | undefined;
  downstream: ResponseReceiver | undefined;
  readonly #responseForm: WebForm;
  readonly #decoder = new Base64Decoder();
  /** Undefined unless the request's body is base64. */
  readonly #request: BodyReader | undefined;
  /** Undefined unless the response is gRPC and has a body. */
  #response: BodyReader | undefined;

  constructor(isText: boolean, responseForm: WebForm = "binary") {
    if (isText) this.#request = new BodyReader();
    this.#responseForm = responseForm;
  }

  /** Adds the headers that gRPC requires, and drops the client's versions of them. */
  onForward(head: RequestHead, fields: Uint8Array): Uint8Array {
    head.drop("content-type");
    head.acceptsTrailers = true;
    const te = head.find("te") < 0 ? "te: trailers\r\n" : "";
    if (this.#request !== undefined) {
      this.#request.begin(head);
      head.drop("content-length");
      head.drop("transfer-encoding");
      head.bodyKind = "chunked";
    }
    const own = `content-type: application/grpc\r\n${te}${this.#request ? CHUNKED : ""}`;
    return concat([fields, bytesOf(own)]);
  }

  onRequestBody(bytes: Uint8Array, start: number, end: number): void {
    const reader = this.#request;
    if (start === end) return;
    if (reader === undefined) {
      this.upstream?.onRequestBody(bytes, start, end);
      return;
    }
    const text = readContent(reader, bytes, start, end);
    const content = this.#decoder.read(text, 0, text.length);
    if (content === undefined || (reader.isDone && !this.#decoder.isWhole))
      this.exchange?.giveUp(FAILURES.no_base64);
    else {
      const chunks = concat([...chunkOf(content), reader.isDone ? LAST_CHUNK : NO_BYTES]);
      this.upstream?.onRequestBody(chunks, 0, chunks.length);
    }
  }

  onResponseHead(
    head: ResponseHead,
    plan: FieldPlan | undefined,
    stop: number,
    limit: number,
  ): boolean {
    if (!isGrpc(head)) return this.downstream?.onResponseHead(head, plan, stop, limit) === true;
    const { bytes, headEnd } = head;
    if (head.bodyKind !== "none") this.#response = new BodyReader(true);
    this.#response?.begin(head);
    const content = this.#response && readContent(this.#response, bytes, headEnd, stop);
    if (!this.downstream?.onResponseHead(head, this.#editHead(head, plan), headEnd, 0))
      return false;
    if (content !== undefined) this.#send(content);
    return true;
  }

  /** Adds the gRPC-Web headers to the response's plan. The route's own edits take precedence. */
  #editHead(head: ResponseHead, plan: FieldPlan | undefined): FieldPlan {
    const { drops = [], tail = NO_BYTES } = plan ?? {};
    const hasBody = head.bodyKind !== "none";
    const type = drops.includes("content-type")
      ? ""
      : `content-type: ${WEB_TYPES[this.#responseForm]}\r\n`;
    const framing = hasBody && !head.isChunked ? CHUNKED : "";
    const own = hasBody ? ["content-type", "trailer", "content-length"] : ["content-type"];
    return {
      drops: [...drops, ...own],
      tail: concat([tail, bytesOf(type + framing)]),
      isChunked: hasBody,
    };
  }

  onResponseBody(bytes: Uint8Array, start: number, end: number): void {
    if (this.#response === undefined) this.downstream?.onResponseBody(bytes, start, end);
    else this.#send(readContent(this.#response, bytes, start, end));
  }

  onResponseEnd(): void {
    if (this.#response !== undefined) {
      const { trailers, trailerBytes } = this.#response;
      this.#send(trailerBytes > 1 ? trailersMessage(trailers, trailerBytes) : NO_BYTES, LAST_CHUNK);
    }
    this.downstream?.onResponseEnd();
  }

  #send(content: Uint8Array, last: Uint8Array = NO_BYTES): void {
    const chunks = concat([...chunkOf(this.#encode(content)), last]);
    if (chunks.length > 0) this.downstream?.onResponseBody(chunks, 0, chunks.length);
  }

  #encode(content: Uint8Array): Uint8Array {
    return this.#responseForm === "text" ? textOf(content, 0, content.length) : content;
  }

  /**
   * Builds the body of a trailers-only reply. Browsers expose response headers to a page only if
   * its CORS policy allows that.
   */
  trailersOnlyBody(fields: readonly (readonly [name: string, value: string])[]): {
    readonly type: string;
    readonly bytes: Uint8Array;
  } {
    const lines = bytesOf(fields.map(([name, value]) => `${name}:${value}\r`).join(""));
    const bytes = this.#encode(trailersMessage(lines, lines.length));
    return { type: WEB_TYPES[this.#responseForm], bytes };
  }
}

/** Copies the content without its framing, which the connection has already validated. */
function readContent(
  reader: BodyReader,
  bytes: Uint8Array,
  start: number,
  end: number,
): Uint8Array {
  const runs: Uint8Array[] = [];
  reader.watcher = { onContent: (_, from, to) => runs.push(bytes.subarray(from, to)) };
  if (start < end) reader.scan(bytes, start, end);
  reader.watcher = undefined;
  return concat(runs);
}
