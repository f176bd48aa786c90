// Converts HTTP/2 messages to HTTP/1.1 for the data plane. The input must have passed
// frames/field-rules.ts, which rejects anything that HTTP/1.1 cannot express. Cookies are joined
// (RFC 9113 8.2.3) and `:authority` becomes `host` (8.3.1). For a WebSocket (RFC 8441 5) we
// generate the key and accept values of the HTTP/1.1 handshake (RFC 6455 4).
import { bytesOf } from "#agent/base/bytes.ts";
import type { MessageFacts } from "./frames/field-rules.ts";
import { copy } from "./hpack/copy.ts";
import { COOKIE, type FieldList } from "./hpack/field-list.ts";

/** How the body that follows is delimited. */
export type Framing = "none" | "length" | "chunked" | "tunnel";

/**
 * Chooses the framing for content that follows. HTTP/1.1 has no trailers with a Content-Length, so
 * trailers that are not expected are dropped (RFC 9110 6.5.1).
 */
export const framingOf = ({ contentLength, awaitsTrailers }: MessageFacts): Framing =>
  contentLength >= 0 && !awaitsTrailers ? "length" : "chunked";

const HTTP11 = bytesOf(" HTTP/1.1\r\n");
const HOST_FIELD = bytesOf("host: ");
const CHUNKED_FIELD = bytesOf("transfer-encoding: chunked\r\n");
const NO_LENGTH_FIELD = bytesOf("content-length: 0\r\n");
const HTTP_SCHEME = bytesOf("http");
const HTTPS_SCHEME = bytesOf("https");
/**
 * Carries the scheme, which HTTP/1.1 has no field for: the client used TLS, terminated by a proxy
 * in front of the mesh. An HTTP/2 app gets it back as `:scheme`.
 */
export const SCHEME_NAME = "x-ironmesh-scheme";
const HTTPS_FIELD = bytesOf(`${SCHEME_NAME}: https\r\n`);
const NO_HOST_FIELD = bytesOf("host:\r\n");
const STATUS_LINE = bytesOf("HTTP/1.1 ");
const CRLF = bytesOf("\r\n");
const COLON = bytesOf(": ");
const SEMICOLON = bytesOf("; ");
const SCHEME_END = bytesOf("://");
const COOKIE_FIELD = bytesOf("cookie: ");
const GET = bytesOf("GET");
const UPGRADE_FIELDS = bytesOf("connection: upgrade\r\nupgrade: websocket\r\n");
const SWITCHING_LINE = bytesOf("HTTP/1.1 101 Switching Protocols\r\n");
const KEY_NAME = bytesOf("sec-websocket-key");
const ACCEPT_NAME = bytesOf("sec-websocket-accept");
const LENGTH_NAME = bytesOf("content-length");
/** Fields that HTTP/2 does not use for a WebSocket. They are ignored if present. */
const OF_THE_HANDSHAKE = [KEY_NAME, ACCEPT_NAME, LENGTH_NAME];
const OF_THE_LENGTH = [LENGTH_NAME];
const NO_FIELDS: readonly Uint8Array[] = [];

/** Room for a head's start line and added fields. */
const LINES_BYTES = 256;
const FIELD_LINE_BYTES = 4;

/** An upper bound for the output of the writers below. */
export const headBytesMax = (fields: FieldList): number =>
  fields.end + fields.count * FIELD_LINE_BYTES + LINES_BYTES;

/**
 * Writes a request head and returns its end. The target is in origin-form. For schemes other than
 * http and https it is in absolute-form, which the request parser then rejects. `key` is the
 * Sec-WebSocket-Key for a WebSocket request.
 */
export function writeRequest(
  fields: FieldList,
  facts: MessageFacts,
  framing: Framing,
  key: string | undefined,
  out: Uint8Array,
  to: number,
): number {
  const { method, scheme, authority, host } = facts;
  const isHttps = !facts.isConnect && fields.isValue(scheme, HTTPS_SCHEME);
  let at = key === undefined ? value(fields, method, out, to) : put(out, to, GET);
  out[at++] = 32;
  at = writeTarget(fields, facts, isHttps, out, at);
  at = put(out, at, HTTP11);
  if (authority >= 0) {
    at = put(out, at, HOST_FIELD);
    at = put(out, value(fields, authority, out, at), CRLF);
  } else if (host < 0) at = put(out, at, NO_HOST_FIELD);
  if (isHttps) at = put(out, at, HTTPS_FIELD);
  const skipped = key === undefined ? replacedBy(facts, framing) : OF_THE_HANDSHAKE;
  at = writeFields(fields, facts, host >= 0 && authority >= 0, skipped, out, at);
  if (framing === "chunked") at = put(out, at, CHUNKED_FIELD);
  else if (key !== undefined) at = writeHandshake(KEY_NAME, key, out, at);
  return put(out, at, CRLF);
}

function writeTarget(
  fields: FieldList,
  { path, scheme, authority, isConnect }: MessageFacts,
  isHttps: boolean,
  out: Uint8Array,
  to: number,
): number {
  if (isConnect) return value(fields, authority, out, to);
  if (isHttps || fields.isValue(scheme, HTTP_SCHEME)) return value(fields, path, out, to);
  const at = put(out, value(fields, scheme, out, to), SCHEME_END);
  return value(fields, path, out, authority < 0 ? at : value(fields, authority, out, at));
}

/** Chunked framing replaces Content-Length. */
const replacedBy = ({ contentLength }: MessageFacts, framing: Framing): readonly Uint8Array[] =>
  contentLength >= 0 && framing === "chunked" ? OF_THE_LENGTH : NO_FIELDS;

function writeHandshake(name: Uint8Array, text: string, out: Uint8Array, to: number): number {
  let at = put(out, put(out, put(out, to, UPGRADE_FIELDS), name), COLON);
  for (let i = 0; i < text.length; i++) out[at++] = text.charCodeAt(i);
  return put(out, at, CRLF);
}

/** Writes the 101 for an HTTP/2 2xx that opens a WebSocket. `accept` matches the client's key. */
export function writeSwitch(
  fields: FieldList,
  facts: MessageFacts,
  accept: string,
  out: Uint8Array,
  to: number,
): number {
  const at = writeHandshake(ACCEPT_NAME, accept, out, put(out, to, SWITCHING_LINE));
  return put(out, writeFields(fields, facts, false, OF_THE_HANDSHAKE, out, at), CRLF);
}

/** `isEmpty`: the message could have had content, but ends with its head. */
export function writeResponse(
  fields: FieldList,
  facts: MessageFacts,
  framing: Framing,
  isEmpty: boolean,
  out: Uint8Array,
  to: number,
): number {
  let at = put(out, to, STATUS_LINE);
  at = value(fields, 0, out, at);
  out[at++] = 32; // an empty reason, RFC 9112 4
  at = put(out, at, CRLF);
  at = writeFields(fields, facts, false, replacedBy(facts, framing), out, at);
  if (framing === "chunked") at = put(out, at, CHUNKED_FIELD);
  else if (isEmpty && facts.contentLength < 0) at = put(out, at, NO_LENGTH_FIELD);
  return put(out, at, CRLF);
}

/** Writes the last chunk and the trailer section. */
export function writeTrailers(
  fields: FieldList,
  facts: MessageFacts,
  out: Uint8Array,
  to: number,
): number {
  out[to] = 48;
  const at = writeFields(fields, facts, false, NO_FIELDS, out, put(out, to + 1, CRLF));
  return put(out, at, CRLF);
}

function writeFields(
  fields: FieldList,
  facts: MessageFacts,
  skipsHost: boolean,
  skipped: readonly Uint8Array[],
  out: Uint8Array,
  to: number,
): number {
  let at = to;
  let hasCookie = false;
  for (let i = facts.firstRegular; i < fields.count; i++) {
    if (skipsHost && i === facts.host) continue;
    if (skipped.length > 0 && isAnyOf(fields, i, skipped)) continue;
    if (facts.cookies > 1 && fields.isNamed(i, COOKIE)) {
      if (!hasCookie) at = writeCookies(fields, i, out, at);
      hasCookie = true;
      continue;
    }
    copy(fields.bytes, fields.nameStart(i), fields.nameEnd(i), out, at);
    at = put(out, at + fields.nameEnd(i) - fields.nameStart(i), COLON);
    at = put(out, value(fields, i, out, at), CRLF);
  }
  return at;
}

/** A separate function, because a closure inside the loop would allocate for every field. */
const isAnyOf = (fields: FieldList, index: number, names: readonly Uint8Array[]): boolean =>
  names.some((name) => fields.isNamed(index, name));

function writeCookies(fields: FieldList, first: number, out: Uint8Array, to: number): number {
  let at = value(fields, first, out, put(out, to, COOKIE_FIELD));
  for (let i = first + 1; i < fields.count; i++) {
    if (fields.isNamed(i, COOKIE)) at = value(fields, i, out, put(out, at, SEMICOLON));
  }
  return put(out, at, CRLF);
}

function value(fields: FieldList, index: number, out: Uint8Array, to: number): number {
  const start = fields.valueStart(index);
  const end = fields.valueEnd(index);
  copy(fields.bytes, start, end, out, to);
  return to + end - start;
}

function put(out: Uint8Array, to: number, bytes: Uint8Array): number {
  for (let i = 0; i < bytes.length; i++) out[to + i] = bytes[i] as number;
  return to + bytes.length;
}

/** Room for a chunk's size in hexadecimal and the line ends around its content. */
export const CHUNK_OVERHEAD = 12;

/** Writes a chunk's size line. */
export function writeChunkSize(out: Uint8Array, to: number, size: number): number {
  let shift = 0;
  while (size >>> (shift + 4) > 0) shift += 4;
  let at = to;
  for (; shift >= 0; shift -= 4) {
    const digit = (size >>> shift) & 15;
    out[at++] = digit < 10 ? 48 + digit : 87 + digit;
  }
  return put(out, at, CRLF);
}

export const LAST_CHUNK = bytesOf("0\r\n\r\n");
export const CHUNK_END = CRLF;
