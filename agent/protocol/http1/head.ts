// A parsed HTTP/1.1 head (RFC 9110, RFC 9112), stored as offsets into the received bytes and valid
// as long as those are. The record is reused, so a message costs no allocation. read-request.ts and
// read-response.ts fill it; normalize.ts and edit.ts prepare it for the next hop.

import { equalBytes, NO_BYTES, readLatin1, readText } from "#agent/base/bytes.ts";
import { LOWER } from "./grammar.ts";
import { LastText } from "./last-text.ts";

export interface HeadLimits {
  /** Maximum size of the whole head, including the final CRLF. */
  readonly headBytesMax: number;
  /** Capped by the capacity of the Head record. */
  readonly headersMax: number;
  readonly isConnectAllowed: boolean;
}

export const HEAD_LIMITS: HeadLimits = {
  headBytesMax: 60 * 1024,
  headersMax: 100,
  isConnectAllowed: false,
};

/** The largest request head that a ListenerPolicy can allow. */
export const LARGE_HEAD_BYTES_MAX = 96 * 1024;

/** Bytes that an agent accepts from another agent beyond HEAD_LIMITS, for the fields that it added. */
export const ADDED_BYTES_MAX = 8192;

/** Identity headers that only the agent may set, regardless of the sender. */
export const FORGEABLE = ["x-forwarded-client-cert"];

/** Up to this many names, a search for each costs less than decoding the names of all fields. */
export const SEARCHED_NAMES_MAX = 16;

/** How the body is delimited, RFC 9112 6.3. */
export type BodyKind = "none" | "length" | "chunked" | "until_close";

/** RFC 9112 3.2. */
export type TargetForm = "origin" | "absolute" | "authority" | "asterisk";

/** Maps a field name to one of 32 bits, by its length and its first byte in lower case. */
export const nameBitOf = (length: number, first: number): number => 1 << (length + 5 * first);

/**
 * The part common to requests and responses. Fields are numbered in order of arrival. Field i is
 * fields[4 * i .. 4 * i + 3]: nameStart, nameEnd, valueStart, valueEnd, without surrounding
 * whitespace.
 */
export class Head {
  bytes: Uint8Array = NO_BYTES;
  /** Offset of the start line. An empty line before it is skipped (RFC 9112 2.2). */
  start = 0;
  /** Offset just past the empty line. */
  headEnd = 0;
  minorVersion = 1;
  fieldCount = 0;
  /**
   * The nameBitOf() bits of all names. A quick filter, because most lookups are for absent fields.
   */
  nameBits = 0;
  fields: Int32Array;
  /** 1 for fields that are not forwarded: hop-by-hop fields and those removed with drop(). */
  dropped: Uint8Array;
  droppedCount = 0;
  /** The Content-Length, or -1 if absent. */
  contentLength = -1;
  isChunked = false;
  bodyKind: BodyKind = "none";
  /** True if the connection may carry another message after this one (RFC 9112 9.3). */
  keepAlive = true;
  /** True for a request that offers an upgrade, and for a 101 response. */
  isUpgrade = false;
  /** True if Upgrade lists any protocol that carries HTTP requests, which would bypass policies. */
  namesHttp = false;
  /** True for `TE: trailers`. TE is forwarded only with exactly that value. */
  acceptsTrailers = false;
  expectsContinue = false;
  /** Index of the Host field, or -1 if absent. */
  hostField = -1;
  upgradeField = -1;
  /** True if Connection contains `close`. */
  isLast = false;
  connectionCount = 0;
  /** The size that the next agent presumably accepts from a client. forget() leaves it. */
  bytesMax = HEAD_LIMITS.headBytesMax;
  /** Names that are always dropped while parsing, indexed by length. See read-fields.ts. */
  readonly alsoDrop: readonly (readonly Uint8Array[])[];
  /** The values decoded so far, by field. Each rule and route may read the same long value. */
  readonly #values: (string | undefined)[];
  #hasValues = false;

  /**
   * `alsoDrop` lists lower-case names that a peer must not send through us, such as
   * x-forwarded-client-cert.
   */
  constructor(headersMax: number, alsoDrop: readonly string[]) {
    this.fields = new Int32Array(headersMax * 4);
    this.dropped = new Uint8Array(headersMax);
    this.alsoDrop = byLength(alsoDrop);
    this.#values = new Array(headersMax).fill(undefined);
  }

  /** Resets the record for the next message. */
  forget(bytes: Uint8Array, start: number): void {
    this.bytes = bytes;
    this.start = start;
    if (this.#hasValues) this.#values.fill(undefined, 0, this.fieldCount);
    this.#hasValues = false;
    this.fieldCount = 0;
    this.nameBits = 0;
    this.droppedCount = 0;
    this.contentLength = -1;
    this.isChunked = false;
    this.bodyKind = "none";
    this.isUpgrade = false;
    this.namesHttp = false;
    this.acceptsTrailers = false;
    this.expectsContinue = false;
    this.hostField = -1;
    this.upgradeField = -1;
    this.isLast = false;
    this.connectionCount = 0;
  }

  /**
   * Returns the index of the first field with that name at or after `from`, or -1. Dropped fields
   * are skipped, so policies match what the app will see.
   */
  find(lowerName: string, from = 0): number {
    const bit = nameBitOf(lowerName.length, lowerName.charCodeAt(0));
    return (this.nameBits & bit) === 0 ? -1 : this.#search(lowerName, from);
  }

  /** Separate from find(), to keep that small enough for inlining. */
  #search(lowerName: string, from: number): number {
    const { fields, dropped, fieldCount } = this;
    const length = lowerName.length;
    for (let i = from; i < fieldCount; i++) {
      const isLong = (fields[i * 4 + 1] as number) - (fields[i * 4] as number) === length;
      if (isLong && dropped[i] === 0 && this.isNamed(i, lowerName)) return i;
    }
    return -1;
  }

  isNamed(index: number, lowerName: string): boolean {
    const start = this.fields[index * 4] as number;
    const length = lowerName.length;
    if ((this.fields[index * 4 + 1] as number) - start !== length) return false;
    const { bytes } = this;
    for (let i = 0; i < length; i++) {
      if (LOWER[bytes[start + i] as number] !== lowerName.charCodeAt(i)) return false;
    }
    return true;
  }

  name(index: number): string {
    return readLatin1(
      this.bytes,
      this.fields[index * 4] as number,
      this.fields[index * 4 + 1] as number,
    );
  }

  /** The value as text. bytesOf() restores its bytes, also if they are not UTF-8. */
  value(index: number): string {
    this.#hasValues = true;
    this.#values[index] ??= readText(
      this.bytes,
      this.fields[index * 4 + 2] as number,
      this.fields[index * 4 + 3] as number,
    );
    return this.#values[index];
  }

  /**
   * Returns all values of a name joined with "," (RFC 9110 5.3), or undefined if absent. As in
   * Envoy, there is no space.
   */
  joined(lowerName: string): string | undefined {
    let at = this.find(lowerName);
    if (at < 0) return undefined;
    let text = this.value(at);
    for (at = this.find(lowerName, at + 1); at >= 0; at = this.find(lowerName, at + 1)) {
      text += `,${this.value(at)}`;
    }
    return text;
  }

  /** Returns the value of each field with that name. */
  values(lowerName: string): string[] {
    const values: string[] = [];
    for (let at = this.find(lowerName); at >= 0; at = this.find(lowerName, at + 1))
      values.push(this.value(at));
    return values;
  }

  /** Returns the value of a dropped field. Undefined unless exactly one has exactly that name. */
  droppedValue(lowerName: string): string | undefined {
    const { fields, dropped, fieldCount } = this;
    let found = -1;
    for (let i = 0; i < fieldCount; i++) {
      const isLong = (fields[i * 4 + 1] as number) - (fields[i * 4] as number) === lowerName.length;
      if (!isLong || dropped[i] === 0 || !this.isNamed(i, lowerName)) continue;
      if (found >= 0) return undefined;
      found = i;
    }
    return found < 0 ? undefined : this.value(found);
  }

  /**
   * Drops all fields with that name, hiding them from the next hop and from find(). Returns their
   * number.
   */
  drop(lowerName: string): number {
    let count = 0;
    for (let at = this.find(lowerName); at >= 0; at = this.find(lowerName, at + 1)) {
      this.dropField(at);
      count++;
    }
    return count;
  }

  /** Like drop() for each name, in linear time. A tenant may choose both the names and the fields. */
  dropAll(lowerNames: readonly string[]): void {
    if (lowerNames.length <= SEARCHED_NAMES_MAX) {
      for (let i = 0; i < lowerNames.length; i++) this.drop(lowerNames[i] as string);
      return;
    }
    const names = new Set(lowerNames);
    for (let i = 0; i < this.fieldCount; i++)
      if (names.has(this.name(i).toLowerCase())) this.dropField(i);
  }

  dropField(index: number): void {
    if (this.dropped[index] === 1) return;
    this.dropped[index] = 1;
    this.droppedCount++;
  }

  /** True if another agent accepts the head's size without its dropped fields and with `bytes` more. */
  hasRoomFor(bytes: number): boolean {
    const { fields, dropped } = this;
    let excess = this.headEnd - this.start + bytes - this.bytesMax - ADDED_BYTES_MAX;
    for (let i = 0; excess > 0 && i < this.fieldCount; i++)
      if (dropped[i] === 1) excess -= (fields[i * 4 + 3] as number) - (fields[i * 4] as number);
    return excess <= 0;
  }

  undropField(index: number): void {
    if (this.dropped[index] === 0) return;
    this.dropped[index] = 0;
    this.droppedCount--;
  }
}

export class RequestHead extends Head {
  methodStart = 0;
  methodEnd = 0;
  targetStart = 0;
  targetEnd = 0;
  targetForm: TargetForm = "origin";
  /** The path, without the query. For authority-form and asterisk-form, the whole target. */
  pathStart = 0;
  pathEnd = 0;
  /**
   * The TARGET flags (grammar.ts) of the bytes in the path. For absolute-form, of the target up to
   * the query.
   */
  pathMarks = 0;
  /** The query, without the question mark. Both offsets equal pathEnd if there is none. */
  queryStart = 0;
  queryEnd = 0;
  /** The authority from the Host field, including its port. */
  hostStart = 0;
  hostEnd = 0;
  /** True for HEAD, whose response has no body regardless of its fields. */
  isHead = false;
  /**
   * True for HTTP/0.9: a GET without version and fields, whose response is only content (RFC 1945
   * 4.1, 5). It cannot be edited in place.
   */
  isSimple = false;
  isConnect = false;
  /**
   * `https` if the client used TLS to this agent or to a trusted proxy. The request handler sets it
   * for each request.
   */
  scheme: "http" | "https" = "http";
  /** True at a gateway, which will write `scheme` to x-forwarded-proto if the head has none. */
  forwardsScheme = false;
  /** Holds the head once it was extended (extend.ts). It is reused for later requests. */
  ownBytes: Uint8Array = NO_BYTES;
  readonly #lastAuthority = new LastText();
  readonly #lastTarget = new LastText();
  #target: string | undefined;

  constructor(headersMax = HEAD_LIMITS.headersMax, alsoDrop: readonly string[] = []) {
    super(headersMax, alsoDrop);
  }

  override forget(bytes: Uint8Array, start: number): void {
    super.forget(bytes, start);
    this.scheme = "http";
    this.forwardsScheme = false;
    this.forgetTarget();
  }

  /** Discards the decoded target. Call it when the target's bytes change. */
  forgetTarget(): void {
    this.#target = undefined;
  }

  get method(): string {
    const { bytes, methodStart, methodEnd } = this;
    // Avoid decoding the two most common methods.
    if (equalBytes(bytes, methodStart, methodEnd, GET)) return "GET";
    if (equalBytes(bytes, methodStart, methodEnd, POST)) return "POST";
    return readLatin1(bytes, methodStart, methodEnd);
  }

  get authority(): string {
    return this.#lastAuthority.read(this.bytes, this.hostStart, this.hostEnd);
  }

  get path(): string {
    return readLatin1(this.bytes, this.pathStart, this.pathEnd);
  }

  get query(): string {
    return readText(this.bytes, this.queryStart, this.queryEnd);
  }

  /** The path and query as they are forwarded, after normalizeTarget(). */
  get target(): string {
    this.#target ??= this.#lastTarget.read(this.bytes, this.targetStart, this.targetEnd);
    return this.#target;
  }
}

export class ResponseHead extends Head {
  status = 0;
  reasonStart = 0;
  reasonEnd = 0;

  constructor(headersMax = HEAD_LIMITS.headersMax, alsoDrop: readonly string[] = []) {
    super(headersMax, alsoDrop);
  }

  /** True for 100, 102 and 103, which a final response follows. A 101 is itself final. */
  get isInterim(): boolean {
    return this.status < 200 && this.status !== 101;
  }
}

const GET = Uint8Array.of(71, 69, 84);
const POST = Uint8Array.of(80, 79, 83, 84);

function byLength(names: readonly string[]): Uint8Array[][] {
  const table: Uint8Array[][] = [];
  for (const name of names) {
    while (table.length <= name.length) table.push([]);
    table[name.length]?.push(Uint8Array.from(name, (c) => c.charCodeAt(0)));
  }
  return table;
}
