// Strictly validates the fields of an HTTP/2 message (RFC 9113 8.2 and 8.3). A message that breaks
// a rule is malformed (8.1.1), and no part of it is forwarded.
import { bytesOf } from "#agent/base/bytes.ts";
import { mayBeTrailer } from "#agent/protocol/http1/body.ts";
import {
  FIELD_VALUE,
  isName,
  LOWER,
  METHOD,
  QUERY,
  TARGET,
  TOKEN,
} from "#agent/protocol/http1/grammar.ts";
import { COOKIE, type FieldList } from "#agent/protocol/http2/hpack/field-list.ts";
import { CODE } from "./frame.ts";

const CONTENT_LENGTH = bytesOf("content-length");
const CONTENT_TYPE = bytesOf("content-type");
const TRAILER = bytesOf("trailer");
const GRPC = bytesOf("application/grpc");
const HOST = bytesOf("host");
const TE = bytesOf("te");
const TRAILERS = bytesOf("trailers");
const HEAD = bytesOf("HEAD");
const CONNECT = bytesOf("CONNECT");
const METHOD_FIELD = bytesOf(":method");
const SCHEME_FIELD = bytesOf(":scheme");
const PATH_FIELD = bytesOf(":path");
const AUTHORITY_FIELD = bytesOf(":authority");
const STATUS_FIELD = bytesOf(":status");
const PROTOCOL_FIELD = bytesOf(":protocol");
const WEBSOCKET = bytesOf("websocket");
/** Connection-specific fields, which HTTP/2 forbids (RFC 9113 8.2.2). */
const CONNECTION_FIELDS = [
  "connection",
  "keep-alive",
  "proxy-connection",
  "transfer-encoding",
  "upgrade",
].map(bytesOf);

const COLON = 58;
const SLASH = 47;
const STAR = 42;
const SP = 32;
const HTAB = 9;
/** The same limit as in the HTTP/1.1 parser. */
const LENGTH_DIGITS_MAX = 15;
const NONE = -1;

/** Why a message is malformed. Used as a metric label. */
export type Malformed =
  | "field_name"
  | "field_value"
  | "connection_field"
  | "pseudo_field"
  | "content_length"
  | "host"
  | "trailer_field"
  | "protocol_unsupported";

/** A stream error. Also used as a metric label. */
export type StreamError =
  | Malformed
  | "flow_control"
  | "stream_closed"
  | "data_before_head"
  | "trailers_not_last"
  | "fields_in_tunnel"
  | "no_connect"
  | "interim_flood"
  | "fields_too_long";

/** Returns the RST_STREAM code for a stream error. */
export function codeOf(error: StreamError): number {
  switch (error) {
    case "flow_control":
      return CODE.flowControlError;
    case "stream_closed":
      return CODE.streamClosed;
    case "interim_flood":
      return CODE.enhanceYourCalm;
    default:
      return CODE.protocolError;
  }
}

/**
 * Properties of a request or response, derived from its fields. One record is reused for all
 * messages. Positions are indices into the field list, or -1 if absent.
 */
export class MessageFacts {
  method = NONE;
  scheme = NONE;
  path = NONE;
  authority = NONE;
  host = NONE;
  protocol = NONE;
  status = 0;
  /** Index of the first field after the pseudo-header fields. */
  firstRegular = 0;
  contentLength = NONE;
  /**
   * True if trailers are announced (RFC 9110 6.6.2), or if this is gRPC, whose status is in them.
   */
  awaitsTrailers = false;
  cookies = 0;
  isHead = false;
  /** True for a plain CONNECT, without `:protocol`. */
  isConnect = false;

  forget(): void {
    this.method = NONE;
    this.scheme = NONE;
    this.path = NONE;
    this.authority = NONE;
    this.host = NONE;
    this.protocol = NONE;
    this.status = 0;
    this.firstRegular = 0;
    this.contentLength = NONE;
    this.awaitsTrailers = false;
    this.cookies = 0;
    this.isHead = false;
    this.isConnect = false;
  }
}

/** Validates a request and fills `facts`. Returns undefined if it is valid. */
export function readRequestFields(fields: FieldList, facts: MessageFacts): Malformed | undefined {
  facts.forget();
  let at = 0;
  for (; at < fields.count && isPseudo(fields, at); at++) {
    if (!notePseudo(fields, at, facts)) return "pseudo_field";
  }
  facts.firstRegular = at;
  return readRegular(fields, facts, at) ?? settleRequest(fields, facts);
}

/** Like readRequestFields(), for a response. */
export function readResponseFields(fields: FieldList, facts: MessageFacts): Malformed | undefined {
  facts.forget();
  if (fields.count === 0 || !fields.isNamed(0, STATUS_FIELD)) return "pseudo_field";
  facts.status = statusOf(fields);
  // RFC 9113 8.6: HTTP/2 has no 101.
  if (facts.status < 100 || facts.status > 599 || facts.status === 101) return "pseudo_field";
  facts.firstRegular = 1;
  return readRegular(fields, facts, 1);
}

/**
 * Like readRequestFields(), for trailers. Fields that control a message are forbidden there in
 * every HTTP version (RFC 9110 6.5.1).
 */
export function readTrailerFields(fields: FieldList, facts: MessageFacts): Malformed | undefined {
  facts.forget();
  const malformed = readRegular(fields, facts, 0);
  if (malformed !== undefined) return malformed;
  for (let i = 0; i < fields.count; i++) {
    if (!mayBeTrailer(fields.bytes, fields.nameStart(i), fields.nameEnd(i))) return "trailer_field";
  }
  return undefined;
}

const isPseudo = (fields: FieldList, index: number): boolean =>
  fields.nameEnd(index) > fields.nameStart(index) &&
  fields.bytes[fields.nameStart(index)] === COLON;

/** Records a pseudo-header field. Returns false if it is unknown or repeated. */
function notePseudo(fields: FieldList, index: number, facts: MessageFacts): boolean {
  if (fields.isNamed(index, METHOD_FIELD)) {
    if (facts.method !== NONE) return false;
    facts.method = index;
  } else if (fields.isNamed(index, SCHEME_FIELD)) {
    if (facts.scheme !== NONE) return false;
    facts.scheme = index;
  } else if (fields.isNamed(index, PATH_FIELD)) {
    if (facts.path !== NONE) return false;
    facts.path = index;
  } else if (fields.isNamed(index, AUTHORITY_FIELD)) {
    if (facts.authority !== NONE) return false;
    facts.authority = index;
  } else return noteProtocol(fields, index, facts);
  return true;
}

function noteProtocol(fields: FieldList, index: number, facts: MessageFacts): boolean {
  if (!fields.isNamed(index, PROTOCOL_FIELD) || facts.protocol !== NONE) return false;
  facts.protocol = index;
  return true;
}

function readRegular(fields: FieldList, facts: MessageFacts, from: number): Malformed | undefined {
  for (let i = from; i < fields.count; i++) {
    const refused = isPseudo(fields, i) ? "pseudo_field" : readField(fields, facts, i);
    if (refused !== undefined) return refused;
  }
  return namesConnection(fields, from) ? "connection_field" : undefined;
}

function readField(fields: FieldList, facts: MessageFacts, index: number): Malformed | undefined {
  const { bytes } = fields;
  const start = fields.nameStart(index);
  const end = fields.nameEnd(index);
  if (start === end) return "field_name";
  for (let i = start; i < end; i++) {
    const byte = bytes[i] as number;
    if (TOKEN[byte] === 0 || LOWER[byte] !== byte) return "field_name";
  }
  if (!isFieldValue(bytes, fields.valueStart(index), fields.valueEnd(index))) return "field_value";
  return noteKnown(fields, facts, index);
}

function isFieldValue(bytes: Uint8Array, start: number, end: number): boolean {
  for (let i = start; i < end; i++) if (FIELD_VALUE[bytes[i] as number] === 0) return false;
  return start === end || !(isBlank(bytes[start]) || isBlank(bytes[end - 1]));
}

const isBlank = (byte: number | undefined): boolean => byte === SP || byte === HTAB;

function noteKnown(fields: FieldList, facts: MessageFacts, index: number): Malformed | undefined {
  switch (fields.nameEnd(index) - fields.nameStart(index)) {
    case 2:
      if (!fields.isNamed(index, TE)) return undefined;
      // TE is allowed only in a request, and only as `trailers`.
      return facts.status === 0 && fields.isValue(index, TRAILERS) ? undefined : "connection_field";
    case 4:
      if (!fields.isNamed(index, HOST)) return undefined;
      if (facts.host !== NONE) return "host";
      facts.host = index;
      return undefined;
    case 6:
      if (fields.isNamed(index, COOKIE)) facts.cookies++;
      return undefined;
    case 14:
      return fields.isNamed(index, CONTENT_LENGTH) ? noteLength(fields, facts, index) : undefined;
    default:
      return noteTrailers(fields, facts, index);
  }
}

function noteTrailers(fields: FieldList, facts: MessageFacts, index: number): undefined {
  if (fields.isNamed(index, TRAILER)) facts.awaitsTrailers = true;
  if (!fields.isNamed(index, CONTENT_TYPE)) return;
  const start = fields.valueStart(index);
  const end = start + GRPC.length; // also matches `application/grpc+proto` and similar
  if (end <= fields.valueEnd(index) && isName(fields.bytes, start, end, GRPC))
    facts.awaitsTrailers = true;
}

/**
 * Looks for connection-specific fields. This check runs last, because legitimate peers never send
 * them.
 */
function namesConnection(fields: FieldList, from: number): boolean {
  for (let i = from; i < fields.count; i++) {
    const length = fields.nameEnd(i) - fields.nameStart(i);
    if (length !== 7 && length !== 10 && length < 16) continue;
    for (const name of CONNECTION_FIELDS) if (fields.isNamed(i, name)) return true;
  }
  return false;
}

function noteLength(fields: FieldList, facts: MessageFacts, index: number): Malformed | undefined {
  const start = fields.valueStart(index);
  const end = fields.valueEnd(index);
  if (facts.contentLength >= 0 || start === end || end - start > LENGTH_DIGITS_MAX)
    return "content_length";
  let length = 0;
  for (let i = start; i < end; i++) {
    const byte = fields.bytes[i] as number;
    if (byte < 48 || byte > 57) return "content_length";
    length = length * 10 + byte - 48;
  }
  facts.contentLength = length;
  return undefined;
}

function settleRequest(fields: FieldList, facts: MessageFacts): Malformed | undefined {
  const { method, authority, host } = facts;
  if (method < 0 || !isOf(fields, method, METHOD)) return "pseudo_field";
  facts.isHead = fields.isValue(method, HEAD);
  facts.isConnect = fields.isValue(method, CONNECT);
  if (facts.protocol >= 0 && !mayHaveProtocol(fields, facts)) return "pseudo_field";
  if (!hasTarget(fields, facts)) return "pseudo_field";
  if (authority >= 0 && !isOf(fields, authority, TARGET)) return "pseudo_field";
  if (authority >= 0 && host >= 0 && !isSameValue(fields, authority, host)) return "host";
  return facts.protocol < 0 ? undefined : settleProtocol(fields, facts);
}

/**
 * RFC 8441 4: only CONNECT may have `:protocol`, and then it has a target like any other request.
 */
function mayHaveProtocol(fields: FieldList, facts: MessageFacts): boolean {
  if (!facts.isConnect || !isOf(fields, facts.protocol, TOKEN)) return false;
  facts.isConnect = false;
  return true;
}

/**
 * A tunnel has no Content-Length. WebSocket is the only protocol with a known HTTP/1.1 equivalent.
 */
function settleProtocol(fields: FieldList, facts: MessageFacts): Malformed | undefined {
  const { bytes } = fields;
  const { protocol, contentLength } = facts;
  if (contentLength >= 0) return "content_length";
  return isName(bytes, fields.valueStart(protocol), fields.valueEnd(protocol), WEBSOCKET)
    ? undefined
    : "protocol_unsupported";
}

/**
 * CONNECT has an authority but no path or scheme (RFC 9113 8.5). All other requests have both
 * (8.3.1).
 */
function hasTarget(fields: FieldList, facts: MessageFacts): boolean {
  const { path, scheme, authority, isConnect } = facts;
  if (isConnect) return path < 0 && scheme < 0 && authority >= 0;
  if (path < 0 || scheme < 0) return false;
  return isOf(fields, path, QUERY) && isOf(fields, scheme, TOKEN) && isPathForm(fields, path);
}

/** `/...` or `*`, RFC 9113 8.3.1. */
function isPathForm(fields: FieldList, path: number): boolean {
  const start = fields.valueStart(path);
  const first = fields.bytes[start];
  return first === SLASH || (first === STAR && fields.valueEnd(path) === start + 1);
}

/**
 * True if the value is non-empty and all its bytes are in the class, so that it cannot break out of
 * a request line.
 */
function isOf(fields: FieldList, index: number, table: Uint8Array): boolean {
  const start = fields.valueStart(index);
  const end = fields.valueEnd(index);
  for (let i = start; i < end; i++) if (table[fields.bytes[i] as number] === 0) return false;
  return end > start;
}

function isSameValue(fields: FieldList, a: number, b: number): boolean {
  return fields.isValue(a, fields.bytes.subarray(fields.valueStart(b), fields.valueEnd(b)));
}

function statusOf(fields: FieldList): number {
  const start = fields.valueStart(0);
  if (fields.valueEnd(0) - start !== 3) return 0;
  let status = 0;
  for (let i = start; i < start + 3; i++) {
    const byte = fields.bytes[i] as number;
    if (byte < 48 || byte > 57) return 0;
    status = status * 10 + byte - 48;
  }
  return status;
}
