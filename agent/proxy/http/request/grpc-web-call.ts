// Translates a gRPC-Web call to gRPC, like Envoy's grpc_web filter. It rewrites the request head,
// decodes base64 text, and moves the response's trailers into the body. A trailers-only response
// keeps them in the head.
import { bytesOf, concat } from "#agent/base/bytes.ts";
import {
  Base64Decoder,
  textOf,
  trailersMessage,
  WEB_TYPES,
  type WebForm,
  webFormOf,
} from "#agent/protocol/grpc-web.ts";
import type { ContentWatcher } from "#agent/protocol/http1/body.ts";
import type { RequestHead, ResponseHead } from "#agent/protocol/http1/head.ts";
import type { FieldPlan } from "./traffic-plan.ts";

const NOTHING = new Uint8Array(0);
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

export class WebCall {
  /** True if the request body is base64 and must be re-encoded. */
  readonly isText: boolean;
  readonly #responseForm: WebForm;
  readonly #decoding = new Base64Decoder();
  #isBase64 = true;
  /** Re-encoded bytes that have not been collected yet. */
  #request: Uint8Array[] = [];
  #response: Uint8Array[] = [];
  /** True if the current response is gRPC and is being translated. */
  isTranslated = false;
  #hasBody = false;
  #trailers: Uint8Array = NOTHING;

  constructor(isText: boolean, responseForm: WebForm = "binary") {
    this.isText = isText;
    this.#responseForm = responseForm;
  }

  /**
   * Returns a watcher for the request's content. It passes the content on to `messages` with base64
   * decoded.
   */
  watchRequest(messages: ContentWatcher): ContentWatcher {
    if (!this.isText) return messages;
    return {
      onContent: (bytes, start, end) => {
        const content = this.#isBase64 ? this.#decoding.read(bytes, start, end) : undefined;
        this.#isBase64 = content !== undefined;
        if (content === undefined) return;
        messages.onContent(content, 0, content.length);
        this.#request.push(...chunkOf(content));
      },
    };
  }

  /**
   * Returns `fields` plus the headers that gRPC requires, and drops the client's versions of them.
   */
  fieldsWith(fields: Uint8Array, head: RequestHead): Uint8Array {
    head.drop("content-type");
    head.acceptsTrailers = true;
    const te = head.find("te") < 0 ? "te: trailers\r\n" : "";
    if (this.isText) {
      head.drop("content-length");
      head.drop("transfer-encoding");
    }
    const own = `content-type: application/grpc\r\n${te}${this.isText ? CHUNKED : ""}`;
    return concat([fields, bytesOf(own)]);
  }

  /**
   * Returns the request bytes decoded since the last call, or undefined if they are not valid
   * base64.
   */
  takeRequest(isDone: boolean): Uint8Array | undefined {
    if (!this.#isBase64 || (isDone && !this.#decoding.isWhole)) return undefined;
    const bytes = concat(isDone ? [...this.#request, LAST_CHUNK] : this.#request);
    this.#request = [];
    return bytes;
  }

  /** Starts translating a gRPC response, possibly after an earlier one was discarded. */
  watchResponse(messages: ContentWatcher): ContentWatcher {
    this.isTranslated = true;
    this.#response = [];
    return {
      onContent: (bytes, start, end) => {
        messages.onContent(bytes, start, end);
        this.#add(bytes, start, end);
      },
    };
  }

  #add(bytes: Uint8Array, start: number, end: number): void {
    const isText = this.#responseForm === "text";
    this.#response.push(...chunkOf(isText ? textOf(bytes, start, end) : bytes.slice(start, end)));
  }

  /** Adds the gRPC-Web headers to the response's plan. The route's own edits take precedence. */
  responsePlan(head: ResponseHead, plan: FieldPlan | undefined): FieldPlan {
    const { drops = [], tail = NOTHING } = plan ?? {};
    this.#hasBody = head.bodyKind !== "none";
    const type = drops.includes("content-type")
      ? ""
      : `content-type: ${WEB_TYPES[this.#responseForm]}\r\n`;
    const framing = this.#hasBody && !head.isChunked ? CHUNKED : "";
    const own = this.#hasBody ? ["content-type", "trailer", "content-length"] : ["content-type"];
    return { drops: [...drops, ...own], tail: concat([tail, bytesOf(type + framing)]) };
  }

  /** Returns the response bytes translated since the last call. */
  takeResponse(): Uint8Array {
    const bytes = concat(this.#response);
    this.#response = [];
    return bytes;
  }

  /** `lines` is in BodyReader's trailer format. */
  setTrailers(lines: Uint8Array, length: number): void {
    if (length > 1) this.#trailers = trailersMessage(lines, length);
  }

  /** Returns the end of the response body, with the trailers. */
  takeEnd(): Uint8Array {
    if (!this.#hasBody) return NOTHING;
    this.#add(this.#trailers, 0, this.#trailers.length);
    return concat([this.takeResponse(), LAST_CHUNK]);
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
    const message = trailersMessage(lines, lines.length);
    const isText = this.#responseForm === "text";
    const bytes = isText ? textOf(message, 0, message.length) : message;
    return { type: WEB_TYPES[this.#responseForm], bytes };
  }
}
