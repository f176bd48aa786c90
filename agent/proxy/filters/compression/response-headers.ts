// Reads and edits a response's headers for compression. It sees them as the client would, with the
// edits of the route and of other filters.
import { bytesOf, readText } from "#agent/base/bytes.ts";
import type { FilterConfig } from "#agent/policy/local-workload.ts";
import type { ResponseHead } from "#agent/protocol/http1/head.ts";
import type { FieldPlan } from "#agent/proxy/http/request/traffic-plan.ts";
import { forbidsTransform } from "./negotiation.ts";

export type CompressionPolicy = FilterConfig<"compression">[number];

/** Compression would make these false (RFC 9530, RFC 3230, RFC 1864, RFC 9421). */
const INTEGRITY_FIELDS = [
  "content-digest",
  "repr-digest",
  "digest",
  "content-md5",
  "signature",
  "signature-input",
];
/** No wildcard matches these. They stay open for long, or compress their own messages. */
const STREAM_TYPES = /^(?:text\/event-stream|application\/(?:grpc|connect\+))/;
const VARIES = /(?:^|,)[ \t]*(?:\*|accept-encoding)[ \t]*(?:,|$)/i;

const nameIn = (line: string): string => line.slice(0, line.indexOf(":")).toLowerCase();

export class ResponseHeaders {
  readonly #head: ResponseHead;
  /** The lines to append, without CRLF. */
  #added: string[] = [];
  #isChunked: boolean;

  constructor(head: ResponseHead, plan: FieldPlan | undefined) {
    this.#head = head;
    this.#isChunked = plan?.isChunked ?? head.bodyKind === "chunked";
    if (plan === undefined) return;
    head.dropAll(plan.drops);
    this.#added = readText(plan.tail, 0, plan.tail.length).split("\r\n").slice(0, -1);
  }

  /** Replaces the plan that the constructor received. */
  get plan(): FieldPlan {
    const tail = bytesOf([...this.#added, ""].join("\r\n"));
    return { drops: [], tail, isChunked: this.#isChunked };
  }

  get(name: string): string | undefined {
    const values = this.#head.values(name);
    for (const line of this.#added)
      if (line[name.length] === ":" && nameIn(line) === name)
        values.push(line.slice(name.length + 1).trim());
    return values.length === 0 ? undefined : values.join(", ");
  }

  /** An undefined value removes the header. */
  set(name: string, value: string | undefined): void {
    this.#head.drop(name);
    this.#added = this.#added.filter((line) => line[name.length] !== ":" || nameIn(line) !== name);
    if (value !== undefined) this.#added.push(`${name}: ${value}`);
  }

  /** True if some client may get the representation compressed. A 206 or 304 can hide its type and size. */
  isNegotiated({ contentTypes, minBytes }: CompressionPolicy): boolean {
    const { status } = this.#head;
    if (status === 204 || status === 205 || this.get("content-encoding") !== undefined)
      return false;
    if (forbidsTransform(this.get("cache-control")) || this.#hasIntegrityField()) return false;
    const type = this.get("content-type")?.split(";", 1)[0]?.trim().toLowerCase();
    if (type === undefined || type === "multipart/byteranges")
      return status === 206 || status === 304;
    if (!contentTypes.some((pattern) => matchesType(pattern, type))) return false;
    return (
      status === 206 || status === 304 || Number(this.get("content-length") ?? minBytes) >= minBytes
    );
  }

  #hasIntegrityField(): boolean {
    const trailers = this.get("trailer")?.toLowerCase() ?? "";
    return INTEGRITY_FIELDS.some((name) => this.get(name) !== undefined || trailers.includes(name));
  }

  /** RFC 9110 12.5.5. It writes one line, because some caches read only one. */
  addVary(): void {
    const vary = this.get("vary");
    if (!vary) this.set("vary", "Accept-Encoding");
    else if (!VARIES.test(vary)) this.set("vary", `${vary}, Accept-Encoding`);
  }

  /** Removes the statements about the uncompressed bytes. The ETag becomes weak (RFC 9110 8.8.1). */
  markTransformed(): void {
    const etag = this.get("etag");
    if (etag !== undefined && !etag.startsWith("W/"))
      this.set("etag", etag.startsWith('"') ? `W/${etag}` : undefined);
    this.set("accept-ranges", undefined);
    this.set("content-length", undefined);
  }

  setFraming(length: number | "chunked"): void {
    this.#isChunked = length === "chunked";
    this.set("transfer-encoding", this.#isChunked ? "chunked" : undefined);
    if (!this.#isChunked) this.set("content-length", `${length}`);
  }
}

function matchesType(pattern: string, type: string): boolean {
  if (!pattern.includes("*") || STREAM_TYPES.test(type)) return pattern === type;
  return pattern.startsWith("*")
    ? type.endsWith(pattern.slice(1))
    : type.startsWith(pattern.slice(0, -1));
}

/** The end of a chunked body, without unannounced digests. Each line of `trailers` ends in CR. */
export function lastChunk(trailers: string): string {
  const lines = trailers
    .split("\r")
    .filter((line) => line !== "" && !INTEGRITY_FIELDS.includes(nameIn(line)));
  return ["0", ...lines, "\r\n"].join("\r\n");
}
