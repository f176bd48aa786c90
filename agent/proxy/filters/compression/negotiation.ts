// Selects a content coding from a request's Accept-Encoding (RFC 9110 12.5.3), and decides which
// media types get one.
import type { Encoding } from "#agent/contracts/filters/content-encoder.ts";
import type { FilterConfig } from "#agent/policy/local-workload.ts";
import type { RequestHead } from "#agent/protocol/http1/head.ts";
import { readWeights } from "#agent/protocol/http1/weights.ts";

export type CompressionPolicy = FilterConfig<"compression">[number];

/** A longer header is not parsed. Browsers send about 30 bytes. */
const HEADER_CHARS_MAX = 256;
/** No wildcard matches these. They stay open for long, or compress their own messages. */
const STREAM_TYPES = /^(?:text\/event-stream|application\/(?:grpc|connect\+))/;

/** RFC 9111 5.2.1.6 and 5.2.2.6. */
export const forbidsTransform = (cacheControl: string | undefined): boolean =>
  cacheControl !== undefined && /no-transform/i.test(cacheControl);

/** The decisions of one policy. It caches the last of each, because most messages repeat the header. */
export class Negotiation {
  readonly #policy: CompressionPolicy;
  #acceptEncoding: string | undefined;
  #encoding: Encoding | undefined;
  #contentType: string | undefined;
  #isCompressible: boolean | undefined;

  constructor(policy: CompressionPolicy) {
    this.#policy = policy;
  }

  /** The offered encoding with the highest weight, and the first among equals. Undefined: identity. */
  selectEncoding(head: RequestHead): Encoding | undefined {
    const header = head.joined("accept-encoding");
    if (header === undefined || header.length > HEADER_CHARS_MAX) return undefined;
    // Without chunks, an HTTP/1.0 client could take a truncated body for a complete one.
    if (head.minorVersion === 0 || forbidsTransform(head.joined("cache-control"))) return undefined;
    if (header !== this.#acceptEncoding) {
      this.#acceptEncoding = header;
      this.#encoding = preferredEncoding(header, this.#policy.encodings);
    }
    return this.#encoding;
  }

  /** Undefined if the Content-Type does not state the representation's type. */
  isCompressible(contentType: string | undefined): boolean | undefined {
    if (contentType !== this.#contentType) {
      const type = contentType?.split(";", 1)[0]?.trim().toLowerCase();
      this.#contentType = contentType;
      this.#isCompressible =
        type === undefined || type === "multipart/byteranges"
          ? undefined
          : this.#policy.contentTypes.some((pattern) => matchesType(pattern, type));
    }
    return this.#isCompressible;
  }
}

function preferredEncoding(header: string, offered: readonly Encoding[]): Encoding | undefined {
  const weights = readWeights(header);
  const weightOf = (name: string): number => weights.get(name) ?? weights.get("*") ?? 0;
  const highest = Math.max(weightOf("identity"), ...offered.map(({ name }) => weightOf(name)));
  return highest > 0 ? offered.find(({ name }) => weightOf(name) === highest) : undefined;
}

function matchesType(pattern: string, type: string): boolean {
  if (!pattern.includes("*") || STREAM_TYPES.test(type)) return pattern === type;
  return pattern.startsWith("*")
    ? type.endsWith(pattern.slice(1))
    : type.startsWith(pattern.slice(0, -1));
}
