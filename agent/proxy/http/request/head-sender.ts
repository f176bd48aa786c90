// Serializes an edited head and the start of its body into as few pieces as possible. It edits in
// place if nothing follows the head, and otherwise builds both in the thread's scratch area. There
// is one per thread, and its output is valid only during the current event.

import { bytesOf, concat } from "#agent/base/bytes.ts";
import { copyBytes } from "#agent/base/copy-bytes.ts";
import type { Network } from "#agent/base/net/net.ts";
import type { RequestIds } from "#agent/observe/logs/request-id.ts";
import type { Rewrite } from "#agent/policy/routing.ts";
import {
  editInPlace,
  editInto,
  type RequestRewrite,
  rewriteInto,
} from "#agent/protocol/http1/edit.ts";
import type { RequestHead, ResponseHead } from "#agent/protocol/http1/head.ts";
import { REFUSED_DOT_SEGMENT } from "#agent/protocol/http1/parse-error.ts";
import { dropAllLookAlikes } from "#agent/protocol/http1/strip.ts";
import { FieldTail } from "./field-tail.ts";
import type { RequestTrace } from "./request-trace.ts";
import { rewriteOf } from "./rewrite.ts";
import { SCHEME_NAME, takesScheme } from "./scheme-field.ts";
import type { FieldPlan, ForwardPlan } from "./traffic-plan.ts";

const AS_IT_IS: RequestRewrite = { target: undefined, authority: undefined };
/** A longer copy of the path could make a request too large for its app. */
const ORIGINAL_BYTES_MAX = 4_096;
const ORIGINAL_PATH = originalField("x-envoy-original-path");
const ORIGINAL_HOST = originalField("x-envoy-original-host");
const CRLF = bytesOf("\r\n");
const CONNECTION_FIELDS = {
  close: bytesOf("connection: close\r\n"),
  "keep-alive": bytesOf("connection: keep-alive\r\n"),
};

/** The value of a response's Connection field (RFC 9112 9.3). */
export type ConnectionOption = keyof typeof CONNECTION_FIELDS;

function originalField(name: string): { readonly name: string; readonly prefix: Uint8Array } {
  return { name, prefix: bytesOf(`${name}: `) };
}

export class HeadSender {
  /** The output is bytes[start..end). */
  bytes: Uint8Array;
  start = 0;
  end = 0;
  #hasMadeId = false;
  readonly #network: Network;
  readonly #requestIds: RequestIds;
  readonly #tail: FieldTail;
  /** End of the scratch space for heads. The FieldTail follows it. */
  readonly #limit: number;

  constructor(deps: { network: Network; requestIds: RequestIds }) {
    this.#network = deps.network;
    this.#requestIds = deps.requestIds;
    this.bytes = deps.network.scratch.bytes;
    this.#tail = new FieldTail(deps.network.scratch);
    this.#limit = this.#tail.start;
  }

  /**
   * The x-request-id generated for the last request. Undefined if it had one, or if its route sets
   * or removes it.
   */
  get madeId(): Uint8Array | undefined {
    return this.#hasMadeId ? this.#requestIds.lastBytes : undefined;
  }

  /**
   * Writes the request head, followed by as much of bytes[headEnd..stop) as fits. Returns the
   * offset up to which `bytes` was consumed, -1 if the head is too long, or REFUSED_DOT_SEGMENT for an
   * unsafe rewrite. [headEnd, limit) may be overwritten, unless `limit` is 0.
   */
  writeRequest(
    head: RequestHead,
    identityFields: Uint8Array,
    plan: ForwardPlan,
    bytes: Uint8Array,
    headEnd: number,
    stop: number,
    limit: number,
    trace?: RequestTrace,
  ): number {
    const tail = this.#requestTail(head, identityFields, plan.request);
    trace?.propagate(head, plan, tail, this.madeId);
    if (head.find(SCHEME_NAME) >= 0 && !takesScheme(plan)) head.drop(SCHEME_NAME);
    if (plan.rewrite !== undefined) this.#addOriginals(head, plan.rewrite);
    if (tail.isFull) return -1;
    const rewrite = plan.rewrite === undefined ? undefined : rewriteOf(plan.rewrite, plan, head);
    if (rewrite === undefined && plan.rewrite !== undefined) return -1;
    if (rewrite === "dot_segment") return REFUSED_DOT_SEGMENT;
    if (rewrite === undefined && !head.isSimple)
      return this.#write(head, tail, bytes, headEnd, stop, limit);
    const { scratch } = this.#network;
    const end = rewriteInto(
      head,
      rewrite ?? AS_IT_IS,
      tail.bytes,
      tail.start,
      tail.end,
      scratch.bytes,
      scratch.start,
      this.#limit,
    );
    return this.#appendBody(end, bytes, headEnd, stop);
  }

  /** Like writeRequest(), for a response. */
  writeResponse(
    head: ResponseHead,
    plan: FieldPlan | undefined,
    option: ConnectionOption | undefined,
    bytes: Uint8Array,
    headEnd: number,
    stop: number,
    limit: number,
  ): number {
    const tail = this.#tail;
    tail.reset();
    if (plan !== undefined) {
      head.dropAll(plan.drops);
      tail.append(plan.tail);
    }
    if (option !== undefined) tail.append(CONNECTION_FIELDS[option]);
    if (plan !== undefined && tail.isFull)
      return this.#writeLong(head, plan.tail, option, bytes, headEnd, stop);
    if (tail.isEmpty && head.droppedCount === 0 && head.minorVersion === 1) {
      this.bytes = bytes;
      this.start = head.start;
      this.end = stop;
      return stop;
    }
    return this.#write(head, tail, bytes, headEnd, stop, headEnd === stop ? limit : 0);
  }

  /** For fields that exceed the FieldTail, such as the session cookies of an ext_authz provider. */
  #writeLong(
    head: ResponseHead,
    fields: Uint8Array,
    option: ConnectionOption | undefined,
    bytes: Uint8Array,
    headEnd: number,
    stop: number,
  ): number {
    const all = option === undefined ? fields : concat([fields, CONNECTION_FIELDS[option]]);
    if (!head.hasRoomFor(all.length)) return -1;
    return this.#write(head, { bytes: all, start: 0, end: all.length }, bytes, headEnd, stop, 0);
  }

  #requestTail(head: RequestHead, identityFields: Uint8Array, plan: FieldPlan): FieldTail {
    const tail = this.#tail;
    tail.reset();
    const { drops } = plan;
    dropAllLookAlikes(head, drops);
    // Do not generate an id that the route sets or removes.
    this.#hasMadeId = head.find("x-request-id") < 0 && !drops.includes("x-request-id");
    if (this.#hasMadeId) tail.end = this.#requestIds.write(tail.bytes, tail.end);
    // A tracestate without a traceparent is meaningless, and must not attach to another trace.
    if (head.find("tracestate") >= 0 && head.find("traceparent") < 0) head.drop("tracestate");
    tail.append(identityFields);
    tail.append(plan.tail);
    return tail;
  }

  /** Sends the app the path and host from before a rewrite, as Envoy does. */
  #addOriginals(head: RequestHead, { uri, uriRegex, authority }: Rewrite): void {
    if ((uri ?? uriRegex) !== undefined)
      this.#addOriginal(head, ORIGINAL_PATH, head.targetStart, head.targetEnd);
    if (authority !== undefined)
      this.#addOriginal(head, ORIGINAL_HOST, head.hostStart, head.hostEnd);
  }

  #addOriginal(head: RequestHead, field: typeof ORIGINAL_PATH, start: number, end: number): void {
    head.drop(field.name);
    if (start === end || end - start > ORIGINAL_BYTES_MAX) return;
    this.#tail.append(field.prefix);
    this.#tail.append(head.bytes, start, end);
    this.#tail.append(CRLF);
  }

  #write(
    head: RequestHead | ResponseHead,
    tail: Pick<FieldTail, "bytes" | "start" | "end">,
    bytes: Uint8Array,
    headEnd: number,
    stop: number,
    limit: number,
  ): number {
    if (limit > 0) {
      const start = head.start;
      const end = editInPlace(head, tail.bytes, tail.start, tail.end, limit);
      if (end >= 0) {
        this.bytes = bytes;
        this.start = start;
        this.end = end;
        return headEnd;
      }
    }
    const { scratch } = this.#network;
    const end = editInto(
      head,
      tail.bytes,
      tail.start,
      tail.end,
      scratch.bytes,
      scratch.start,
      this.#limit,
    );
    return this.#appendBody(end, bytes, headEnd, stop);
  }

  /** Appends the start of the body to the head, which ends at `end` in the scratch area. */
  #appendBody(end: number, bytes: Uint8Array, headEnd: number, stop: number): number {
    if (end < 0) return -1;
    const { scratch } = this.#network;
    const length = Math.min(stop - headEnd, this.#limit - end);
    if (length > 0) {
      if (bytes === scratch.bytes) {
        scratch.bytes.copyWithin(end, headEnd, headEnd + length);
      } else copyBytes(bytes, headEnd, headEnd + length, scratch.bytes, end);
    }
    this.bytes = scratch.bytes;
    this.start = scratch.start;
    this.end = end + length;
    return headEnd + length;
  }
}
