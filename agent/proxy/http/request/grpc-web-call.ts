// A call in gRPC-Web that goes on as gRPC, as Envoy's grpc_web filter has it: the request's head and text here, the answer's trailers in its
// body. Calls whose answer is trailers only keep them in the head.
import { bytesOf, concat } from "../../../base/bytes.ts";
import {
  Base64Decoder,
  textOf,
  trailersMessage,
  WEB_TYPES,
  type WebForm,
  webFormOf,
} from "../../../protocol/grpc-web.ts";
import type { ContentWatcher } from "../../../protocol/http1/body.ts";
import type { RequestHead, ResponseHead } from "../../../protocol/http1/head.ts";
import type { FieldPlan } from "./traffic-plan.ts";

const NOTHING = new Uint8Array(0);
const CRLF = bytesOf("\r\n");
const LAST_CHUNK = bytesOf("0\r\n\r\n");
const CHUNKED = "transfer-encoding: chunked\r\n";

const chunkOf = (content: Uint8Array): readonly Uint8Array[] =>
  content.length === 0 ? [] : [bytesOf(`${content.length.toString(16)}\r\n`), content, CRLF];

/** Undefined: the request is no gRPC-Web. Clients of HTTP/1.0 could not read the answer. */
export function webCallOf(head: RequestHead): WebCall | undefined {
  const form = head.minorVersion === 0 ? undefined : webFormOf(head, "content-type");
  if (form === undefined) return undefined;
  return new WebCall(form === "text" && head.bodyKind !== "none", webFormOf(head, "accept"));
}

export class WebCall {
  /** The request's body is written anew. */
  readonly isText: boolean;
  readonly #responseForm: WebForm;
  readonly #decoding = new Base64Decoder();
  #isBase64 = true;
  /** Written anew, and not taken yet. */
  #request: Uint8Array[] = [];
  #response: Uint8Array[] = [];
  /** The answer at hand is gRPC. */
  isTranslated = false;
  #hasBody = false;
  #trailers: Uint8Array = NOTHING;

  constructor(isText: boolean, responseForm: WebForm = "binary") {
    this.isText = isText;
    this.#responseForm = responseForm;
  }

  /** Is shown the request's content; `messages` the same without base64. */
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

  /** `fields` for the request, with those that gRPC asks for in place of the client's. */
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

  /** What came of the request's text since it was last asked. Undefined: it is no base64. */
  takeRequest(isDone: boolean): Uint8Array | undefined {
    if (!this.#isBase64 || (isDone && !this.#decoding.isWhole)) return undefined;
    const bytes = concat(isDone ? [...this.#request, LAST_CHUNK] : this.#request);
    this.#request = [];
    return bytes;
  }

  /** An answer in gRPC begins, perhaps after one that was given up. */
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

  /** The answer's fields, with those of gRPC-Web; what a route says of them holds. */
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

  /** What came of the answer's body since it was last asked. */
  takeResponse(): Uint8Array {
    const bytes = concat(this.#response);
    this.#response = [];
    return bytes;
  }

  /** As BodyReader keeps them. */
  setTrailers(lines: Uint8Array, length: number): void {
    if (length > 1) this.#trailers = trailersMessage(lines, length);
  }

  /** The end of the answer's body. */
  takeEnd(): Uint8Array {
    if (!this.#hasBody) return NOTHING;
    this.#add(this.#trailers, 0, this.#trailers.length);
    return concat([this.takeResponse(), LAST_CHUNK]);
  }

  /** The body of an answer that is trailers only. Browsers show a page those of a head only where its CORS policy says so. */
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
