// Parses the server name (SNI) from a TLS ClientHello (RFC 8446 4.1.2, RFC 6066 3), so that a
// connection can be routed without terminating TLS. Sans-io: call it again with more bytes until it
// has a result.
//
//   record: 22 | version (2) | length (2)     one message may span several
//   message: 1 | length (3) | version (2) | random (32) | session id | cipher suites | compressions | extensions

export type ClientHello =
  /** `bytes` is the total length, from the start, that is needed before the result can change. */
  | { readonly is: "need_more"; readonly bytes: number }
  /** Not a ClientHello, or a malformed one. */
  | { readonly is: "malformed" }
  /**
   * `serverName` is lower case, without a trailing dot. Undefined if the SNI is absent or is an IP
   * address.
   */
  | {
      readonly is: "hello";
      readonly serverName: string | undefined;
      /** The first 16 bytes of an offered session ticket, which name its key (RFC 5077 4). */
      readonly ticketKeyName?: string | undefined;
      /** The client offers the ALPN protocol `istio`, as sidecars do. */
      readonly offersIstio?: true;
      /** The client offers only `h2`, as the tunnels of HBONE and `meshctl port-forward` do. */
      readonly offersOnlyHttp2?: true;
    };

/**
 * Maximum message size, as in Envoy's tls_inspector. With a post-quantum key share a ClientHello
 * has 1.8 KB.
 */
export const HELLO_BYTES_MAX = 16_384;
/**
 * Clients send one or two records, and each further one costs another full parse. So at most 16 KiB
 * plus 164 bytes are ever buffered.
 */
export const HELLO_RECORDS_MAX = 32;
const RECORD_HEADER_BYTES = 5;
const RECORD_BYTES_MAX = 16_384;
const MESSAGE_HEADER_BYTES = 4;
const SESSION_ID_BYTES_MAX = 32;
/** RFC 1035 2.3.4. */
const NAME_BYTES_MAX = 255;
const SERVER_NAME = 0;
const ALPN = 16;
const SESSION_TICKET = 35;
const PRE_SHARED_KEY = 41;
const KEY_NAME_BYTES = 16;
const HOST_NAME = 0;
/** DNS labels as used in practice, including underscores. */
const NAME = /^[a-z0-9_]([a-z0-9_-]*[a-z0-9_])?(\.[a-z0-9_]([a-z0-9_-]*[a-z0-9_])?)*$/;
/** Some clients send the dialled address as SNI, which RFC 6066 3 forbids. It counts as no name. */
const ADDRESS = /^(?:\d{1,3}(?:\.\d{1,3}){3}|[0-9a-f.]*:[0-9a-f:.]*)$/;

const MALFORMED: ClientHello = { is: "malformed" };

/**
 * Parses bytes[start..end), the start of a client's stream. A prefix of the input gives either
 * "need_more" or the same result as the whole.
 */
export function readClientHello(bytes: Uint8Array, start: number, end: number): ClientHello {
  const message = gather(bytes, start, end);
  if (message === "malformed") return MALFORMED;
  const { body, isWhole, wantedBytes } = message;
  const needMore: ClientHello = { is: "need_more", bytes: wantedBytes };
  if (body.length > 0 && body[0] !== 1) return MALFORMED;
  if (body.length < MESSAGE_HEADER_BYTES) return needMore;
  const length = new Fields(body, 1, MESSAGE_HEADER_BYTES).number(3);
  if (length === undefined || length > HELLO_BYTES_MAX) return MALFORMED;
  const until = MESSAGE_HEADER_BYTES + length;
  if (body.length < until) return needMore;
  // The record continues past the message, but nothing may follow a ClientHello in plaintext.
  if (body.length > until || !isWhole) return MALFORMED;
  return readMessage(new Fields(body, MESSAGE_HEADER_BYTES, until));
}

interface Gathered {
  readonly body: Uint8Array;
  /** True if the last record is complete. */
  readonly isWhole: boolean;
  /**
   * The end of the current record or of the next record header. Until the message header is
   * complete, the end of that.
   */
  readonly wantedBytes: number;
}

/** Concatenates the payloads of the records received so far. */
function gather(bytes: Uint8Array, start: number, end: number): Gathered | "malformed" {
  const body = new Uint8Array(Math.min(end - start, MESSAGE_HEADER_BYTES + HELLO_BYTES_MAX + 1));
  let filled = 0;
  let at = start;
  let isWhole = true;
  let wanted = RECORD_HEADER_BYTES;
  for (let records = 0; at < end && filled < body.length && isWhole; records++) {
    const length = records === HELLO_RECORDS_MAX ? undefined : recordBytes(bytes, at, end);
    if (length === undefined) return "malformed";
    const from = at + RECORD_HEADER_BYTES;
    wanted = from - start;
    if (length === 0) break;
    const until = Math.min(end, from + length);
    const part = bytes.subarray(from, Math.min(until, from + body.length - filled));
    body.set(part, filled);
    isWhole = until === from + length;
    // An oversized or wrong message can be rejected before its record ends.
    const headerLeft = MESSAGE_HEADER_BYTES - filled;
    filled += part.length;
    const soon = filled < MESSAGE_HEADER_BYTES ? Math.min(length, headerLeft) : length;
    wanted = isWhole ? until - start + 1 : from - start + soon;
    at = until;
    if (isComplete(body, filled)) break; // later bytes are not part of the ClientHello
  }
  return { body: body.subarray(0, filled), isWhole, wantedBytes: wanted };
}

/**
 * Returns the length in a handshake record's header, 0 if the header is incomplete, or undefined if
 * it is invalid.
 */
function recordBytes(bytes: Uint8Array, at: number, end: number): number | undefined {
  if (!looksLikeRecord(bytes, at, end)) return undefined;
  if (end - at < RECORD_HEADER_BYTES) return 0;
  const length = ((bytes[at + 3] as number) << 8) | (bytes[at + 4] as number);
  return length === 0 || length > RECORD_BYTES_MAX ? undefined : length;
}

function isComplete(body: Uint8Array, filled: number): boolean {
  if (filled < MESSAGE_HEADER_BYTES) return false;
  const length = new Fields(body, 1, MESSAGE_HEADER_BYTES).number(3) ?? 0;
  return filled >= MESSAGE_HEADER_BYTES + length;
}

/** True if the bytes so far match a handshake record of SSL 3.0 or later. */
function looksLikeRecord(bytes: Uint8Array, at: number, end: number): boolean {
  if (bytes[at] !== 22) return false;
  if (at + 1 < end && bytes[at + 1] !== 3) return false;
  return at + 2 >= end || (bytes[at + 2] as number) <= 4;
}

function readMessage(fields: Fields): ClientHello {
  const version = fields.number(2);
  if (version === undefined || version >> 8 !== 3) return MALFORMED;
  if (!fields.skip(32)) return MALFORMED;
  const session = fields.vector(1);
  const suites = fields.vector(2);
  const compressions = fields.vector(1);
  if (session === undefined || session.length > SESSION_ID_BYTES_MAX) return MALFORMED;
  if (suites === undefined || suites.length < 2 || suites.length % 2 > 0) return MALFORMED;
  if (compressions === undefined || compressions.length < 1) return MALFORMED;
  if (fields.length === 0) return { is: "hello", serverName: undefined };
  const extensions = fields.vector(2);
  if (extensions === undefined || fields.length > 0) return MALFORMED;
  return readExtensions(extensions);
}

function readExtensions(extensions: Fields): ClientHello {
  const seen = new Map<number, Fields>();
  let serverName: string | undefined;
  let ticket: Fields | undefined;
  while (extensions.length > 0) {
    const kind = extensions.number(2);
    const content = extensions.vector(2);
    if (kind === undefined || content === undefined || seen.has(kind)) return MALFORMED;
    seen.set(kind, content);
    if (kind === SESSION_TICKET) ticket = content;
    // RFC 8446 4.2.11: this extension is the last one. Servers try its first identity.
    if (kind === PRE_SHARED_KEY) ticket = content.vector(2)?.vector(2);
    if (kind !== SERVER_NAME) continue;
    const name = readServerName(content);
    if (name === undefined) return MALFORMED;
    if (!ADDRESS.test(name)) serverName = name;
  }
  return {
    is: "hello",
    serverName,
    ticketKeyName: ticket?.take(KEY_NAME_BYTES)?.text(),
    ...readOffers(seen.get(ALPN)?.vector(2)),
  };
}

/** RFC 7301 3.1. The server that terminates TLS rejects a malformed list. */
function readOffers(list: Fields | undefined): { offersIstio?: true; offersOnlyHttp2?: true } {
  const names: string[] = [];
  for (let name = list?.vector(1); name?.length; name = list?.vector(1)) names.push(name.text());
  if (names.includes("istio")) return { offersIstio: true };
  return names.join() === "h2" ? { offersOnlyHttp2: true } : {};
}

/**
 * Requires exactly one host name. RFC 6066 3 allows one name per type and defines no other type.
 */
function readServerName(content: Fields): string | undefined {
  const list = content.vector(2);
  if (list === undefined || content.length > 0) return undefined;
  const kind = list.number(1);
  const name = list.vector(2);
  if (kind !== HOST_NAME || name === undefined || list.length > 0) return undefined;
  if (name.length === 0 || name.length > NAME_BYTES_MAX) return undefined;
  const text = name.text().toLowerCase().replace(/\.$/, ""); // contrary to RFC 6066 3, some clients send the dot of `https://example.com./`
  return NAME.test(text) || ADDRESS.test(text) ? text : undefined;
}

/** A sequential reader. Its methods return undefined or false if too few bytes remain. */
class Fields {
  readonly #bytes: Uint8Array;
  #at: number;
  readonly #end: number;

  constructor(bytes: Uint8Array, at: number, end: number) {
    this.#bytes = bytes;
    this.#at = at;
    this.#end = end;
  }

  get length(): number {
    return this.#end - this.#at;
  }

  number(size: 1 | 2 | 3): number | undefined {
    if (this.length < size) return undefined;
    let value = 0;
    for (let i = 0; i < size; i++) value = (value << 8) | (this.#bytes[this.#at++] as number);
    return value;
  }

  skip(size: number): boolean {
    if (this.length < size) return false;
    this.#at += size;
    return true;
  }

  /** Reads a vector with a length prefix of `size` bytes. */
  vector(size: 1 | 2): Fields | undefined {
    const length = this.number(size);
    return length === undefined ? undefined : this.take(length);
  }

  take(length: number): Fields | undefined {
    if (length > this.length) return undefined;
    const from = this.#at;
    this.#at += length;
    return new Fields(this.#bytes, from, this.#at);
  }

  text(): string {
    let text = "";
    for (let i = this.#at; i < this.#end; i++)
      text += String.fromCharCode(this.#bytes[i] as number);
    return text;
  }
}
