// Scans an HTTP/1.1 message body to find its end, without copying it (RFC 9112 6 and 7). The state
// is a few numbers, so input may be split at any byte. The states for chunked coding name the next
// expected input. A bare CR or LF, or any other unexpected byte, is rejected.
//
//   SIZE_FIRST -> SIZE -> [extensions] -> SIZE_LF -> DATA -> DATA_CR -> DATA_LF -> SIZE_FIRST ...
//                           size 0: SIZE_LF -> LINE -> NAME -> VALUE -> VALUE_LF -> LINE ... -> END_LF -> done
//   extensions: EXT_NAME_FIRST -> EXT_NAME -> [EXT_VALUE_FIRST -> EXT_VALUE, or EXT_QUOTED <-> EXT_ESCAPED -> EXT_END] -> ; or CR
import { NO_BYTES } from "#agent/base/bytes.ts";
import { FIELD_VALUE, FOLDED, HEX, TOKEN } from "./grammar.ts";
import type { BodyKind } from "./head.ts";
import {
  NEED_MORE,
  REFUSED_CHUNK_END,
  REFUSED_CHUNK_EXTENSION,
  REFUSED_CHUNK_SIZE,
  REFUSED_TRAILER,
} from "./parse-error.ts";

/** Maximum hexadecimal digits in a chunk size, including leading zeros. */
const SIZE_DIGITS_MAX = 12;
/** Maximum bytes of extensions per chunk. */
const EXTENSION_BYTES_MAX = 256;
/**
 * By how much a message's extensions may exceed its content. It allows a signature on each chunk,
 * but not a body of almost only extensions.
 */
const EXTENSION_EXCESS_MAX = 16_384;
/** Maximum size of a message's trailer fields, including line ends. */
const TRAILER_BYTES_MAX = 8192;
/** Initial size of the trailer buffer. */
const TRAILER_BYTES_FIRST = 256;

const DATA = 0; // fixed-length bodies start and stay in this state
const SIZE_FIRST = 1;
const SIZE = 2;
const SIZE_LF = 4;
const DATA_CR = 5;
const DATA_LF = 6;
const LINE = 7;
const NAME = 8;
const VALUE = 9;
const VALUE_LF = 10;
const END_LF = 11;
const EXT_NAME_FIRST = 12;
const EXT_NAME = 13;
const EXT_VALUE_FIRST = 14;
const EXT_VALUE = 15;
const EXT_QUOTED = 16;
const EXT_ESCAPED = 17;
const EXT_END = 18;

const CR = 13;
const LF = 10;
const QUOTE = 34;
const SEMICOLON = 59;
const EQUALS = 61;
const BACKSLASH = 92;
/** FNV-1a. */
const HASH_START = 0x811c9dc5 | 0;

/**
 * Fields that control framing, routing, the hop, authentication or content decoding are forbidden
 * in trailers (RFC 9110 6.5.1). Names are compared by a hash of their FOLDED form, because a name
 * may arrive in pieces. A harmless name with the same 32-bit hash would be rejected too.
 */
const NOT_IN_TRAILERS: Set<number> = new Set(
  [
    "transfer-encoding",
    "content-length",
    "host",
    "connection",
    "keep-alive",
    "proxy-connection",
    "te",
    "trailer",
    "upgrade",
    "authorization",
    "content-encoding",
    "content-type",
    "content-range",
    "proxy-authorization",
    "www-authenticate",
    "proxy-authenticate",
    "cookie",
    "set-cookie",
    "cache-control",
    "expect",
    "max-forwards",
    "range",
    "forwarded",
    "x-forwarded-client-cert",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-port",
    "x-forwarded-proto",
    "x-real-ip",
  ].map((name) => {
    let hash = HASH_START;
    for (let i = 0; i < name.length; i++) hash = hashOf(hash, name.charCodeAt(i));
    return hash;
  }),
);

function hashOf(hash: number, byte: number): number {
  return Math.imul(hash ^ (FOLDED[byte] as number), 0x01000193);
}

/**
 * Forbids a name in trailers. Used for headers that the agent writes itself, so that a peer cannot
 * forge them.
 */
export function forbidTrailer(name: string): void {
  let hash = HASH_START;
  for (let i = 0; i < name.length; i++) hash = hashOf(hash, name.charCodeAt(i));
  NOT_IN_TRAILERS.add(hash);
}

/** True if a complete lower-case name is allowed in trailers. */
export function mayBeTrailer(bytes: Uint8Array, start: number, end: number): boolean {
  let hash = HASH_START;
  for (let i = start; i < end; i++) hash = hashOf(hash, bytes[i] as number);
  return !NOT_IN_TRAILERS.has(hash);
}

/** Receives the content of a scanned body, run by run and without framing. */
export interface ContentWatcher {
  onContent(bytes: Uint8Array, start: number, end: number): void;
}

/** How a head says that its body is delimited. */
export interface Framing {
  readonly bodyKind: BodyKind;
  readonly contentLength: number;
}

export class BodyReader {
  /** True once the message has ended. Following bytes belong to the next one. */
  isDone = true;
  /** Bytes of this body scanned so far, chunk framing included. */
  bytesSeen = 0;
  /** The same without the framing. */
  contentBytes = 0;
  /** The run of content found by the last nextContent(). */
  contentStart = 0;
  contentEnd = 0;
  /** Watcher of the current body. Code that calls begin() must set or clear it. */
  watcher: ContentWatcher | undefined;
  /**
   * If true, the trailer section is stored without line feeds: each field ends in CR, and one more
   * CR ends the section.
   */
  readonly #keepsTrailers: boolean;
  /** The trailers are in [0, trailerBytes). */
  trailers: Uint8Array = NO_BYTES;
  trailerBytes = 0;
  #kind: BodyKind = "none";
  #state = DATA;
  /** In DATA, the remaining bytes. In SIZE, the size so far. */
  #left = 0;
  /** Bytes of the current element, checked against its limit. */
  #count = 0;
  #hash = 0;
  /** Extension bytes in excess of content bytes. */
  #excess = 0;

  constructor(keepsTrailers = false) {
    this.#keepsTrailers = keepsTrailers;
  }

  /** True if a chunk or the last chunk may follow. */
  get isBetweenChunks(): boolean {
    return this.#state === SIZE_FIRST;
  }

  /** Starts the body of a parsed head. */
  begin(framing: Framing): void {
    this.bytesSeen = 0;
    this.contentBytes = 0;
    this.#kind = framing.bodyKind;
    this.#state = framing.bodyKind === "chunked" ? SIZE_FIRST : DATA;
    this.#left = framing.bodyKind === "length" ? framing.contentLength : 0;
    this.#count = 0;
    this.#excess = 0;
    this.trailerBytes = 0;
    this.isDone =
      framing.bodyKind === "none" || (framing.bodyKind === "length" && this.#left === 0);
  }

  /**
   * Scans bytes[start..end). Returns the offset where the message ends and sets isDone, or
   * NEED_MORE if all bytes belong to it, or an error code.
   */
  scan(bytes: Uint8Array, start: number, end: number): number {
    let p = start;
    while (!this.isDone && p < end) {
      p = this.nextContent(bytes, p, end);
      if (p < 0) return p;
      if (this.watcher !== undefined && this.contentStart < this.contentEnd)
        this.watcher.onContent(bytes, this.contentStart, this.contentEnd);
    }
    return this.isDone ? p : NEED_MORE;
  }

  /**
   * Like scan(), but stops after each run of content, for a next hop without chunked coding. The
   * run is bytes[contentStart..contentEnd), has at most `contentMax` bytes, and may be empty.
   * Returns the offset to continue at, or an error code.
   */
  nextContent(bytes: Uint8Array, start: number, end: number, contentMax = end): number {
    this.contentStart = start;
    this.contentEnd = start;
    let p = start;
    let refused = 0;
    while (refused === 0 && !this.isDone && p < end) {
      if (this.#state === DATA) {
        p = this.#takeData(p, Math.min(end, p + contentMax));
        this.contentBytes += p - this.contentStart;
        break;
      }
      refused = this.#take(bytes[p] as number);
      p++;
    }
    this.bytesSeen += p - start;
    return refused < 0 ? refused : p;
  }

  /**
   * Called when the peer half-closes. Returns true if the body is complete or is delimited by
   * close, and false if it is truncated.
   */
  end(): boolean {
    if (this.#kind === "until_close") this.isDone = true;
    return this.isDone;
  }

  #takeData(start: number, end: number): number {
    this.contentStart = start;
    this.contentEnd = end;
    if (this.#kind === "until_close") return end;
    const count = Math.min(end - start, this.#left);
    this.#left -= count;
    this.contentEnd = start + count;
    if (this.#left === 0) {
      if (this.#kind === "chunked") this.#state = DATA_CR;
      else this.isDone = true;
    }
    return this.contentEnd;
  }

  #take(byte: number): number {
    switch (this.#state) {
      case SIZE_FIRST:
      case SIZE:
        return this.#takeSize(byte);
      case SIZE_LF:
        return this.#takeSizeEnd(byte);
      case DATA_CR:
        return this.#expect(byte, CR, DATA_LF, REFUSED_CHUNK_END);
      case DATA_LF:
        return this.#expect(byte, LF, SIZE_FIRST, REFUSED_CHUNK_END);
      case VALUE_LF:
        return this.#expect(byte, LF, LINE, REFUSED_TRAILER);
      case END_LF:
        if (byte !== LF) return REFUSED_TRAILER;
        this.isDone = true;
        return 0;
      case LINE:
      case NAME:
      case VALUE:
        return this.#takeTrailer(byte);
      default:
        return this.#takeExtension(byte);
    }
  }

  #expect(byte: number, wanted: number, next: number, refusal: number): number {
    this.#state = next;
    return byte === wanted ? 0 : refusal;
  }

  /**
   * Rejects whitespace after the size. RFC 9112 7.1.1 allows tolerating it, but parsers that differ
   * there would frame the message differently.
   */
  #takeSize(byte: number): number {
    const digit = HEX[byte] as number;
    if (this.#state === SIZE_FIRST) {
      this.#left = 0;
      this.#count = 0;
      if (digit === 255) return REFUSED_CHUNK_SIZE;
      this.#state = SIZE;
    }
    if (digit !== 255) {
      this.#left = this.#left * 16 + digit;
      return ++this.#count > SIZE_DIGITS_MAX ? REFUSED_CHUNK_SIZE : 0;
    }
    this.#count = 0;
    if (byte === CR) this.#state = SIZE_LF;
    else if (byte === SEMICOLON) this.#state = EXT_NAME_FIRST;
    else return REFUSED_CHUNK_SIZE;
    return 0;
  }

  /**
   * Strictly parses token [ "=" ( token / quoted-string ) ], without whitespace. The meaning is
   * ignored (RFC 9112 7.1.1), but the end must be unambiguous.
   */
  #takeExtension(byte: number): number {
    this.#count++;
    this.#excess++;
    if (this.#count > EXTENSION_BYTES_MAX || this.#excess > EXTENSION_EXCESS_MAX) {
      return REFUSED_CHUNK_EXTENSION;
    }
    switch (this.#state) {
      case EXT_NAME_FIRST:
        return this.#takeFirst(byte, EXT_NAME);
      case EXT_NAME:
        if (byte === EQUALS) this.#state = EXT_VALUE_FIRST;
        return byte === EQUALS || TOKEN[byte] === 1 ? 0 : this.#endExtension(byte);
      case EXT_VALUE_FIRST:
        if (byte === QUOTE) this.#state = EXT_QUOTED;
        return byte === QUOTE ? 0 : this.#takeFirst(byte, EXT_VALUE);
      case EXT_VALUE:
        return TOKEN[byte] === 1 ? 0 : this.#endExtension(byte);
      case EXT_QUOTED:
      case EXT_ESCAPED:
        return this.#takeQuoted(byte);
      default:
        return this.#endExtension(byte);
    }
  }

  #takeFirst(byte: number, next: number): number {
    this.#state = next;
    return TOKEN[byte] === 1 ? 0 : REFUSED_CHUNK_EXTENSION;
  }

  #takeQuoted(byte: number): number {
    if (this.#state === EXT_ESCAPED) this.#state = EXT_QUOTED;
    else if (byte === QUOTE) this.#state = EXT_END;
    else if (byte === BACKSLASH) this.#state = EXT_ESCAPED;
    return FIELD_VALUE[byte] === 1 ? 0 : REFUSED_CHUNK_EXTENSION;
  }

  #endExtension(byte: number): number {
    if (byte === CR) this.#state = SIZE_LF;
    else if (byte === SEMICOLON) this.#state = EXT_NAME_FIRST;
    else return REFUSED_CHUNK_EXTENSION;
    return 0;
  }

  #takeSizeEnd(byte: number): number {
    this.#state = this.#left === 0 ? LINE : DATA;
    this.#count = 0;
    this.#excess = Math.max(0, this.#excess - this.#left);
    return byte === LF ? 0 : REFUSED_CHUNK_SIZE;
  }

  #takeTrailer(byte: number): number {
    if (++this.#count > TRAILER_BYTES_MAX) return REFUSED_TRAILER;
    if (this.#keepsTrailers) this.#storeTrailerByte(byte);
    switch (this.#state) {
      case LINE:
        this.#hash = HASH_START;
        this.#state = byte === CR ? END_LF : NAME;
        return byte === CR ? 0 : this.#takeName(byte, true);
      case NAME:
        return this.#takeName(byte, false);
      default:
        if (byte === CR) this.#state = VALUE_LF;
        return byte === CR || FIELD_VALUE[byte] === 1 ? 0 : REFUSED_TRAILER;
    }
  }

  #storeTrailerByte(byte: number): void {
    if (this.trailers.length === 0) this.trailers = new Uint8Array(TRAILER_BYTES_FIRST);
    if (this.trailerBytes === this.trailers.length) {
      const larger = new Uint8Array(2 * this.trailers.length);
      larger.set(this.trailers);
      this.trailers = larger;
    }
    this.trailers[this.trailerBytes++] = byte;
  }

  #takeName(byte: number, isFirst: boolean): number {
    if (TOKEN[byte] === 1) {
      this.#hash = hashOf(this.#hash, byte);
      return 0;
    }
    this.#state = VALUE;
    return byte !== 58 || isFirst || NOT_IN_TRAILERS.has(this.#hash) ? REFUSED_TRAILER : 0;
  }
}
