// Encodes the data plane's HTTP/1.1 heads and trailers as HTTP/2 header blocks (RFC 9113 8.2.2,
// 8.3). It relies on the parsers in protocol/http1 to have rejected invalid input and dropped
// hop-by-hop fields.
import { bytesOf } from "#agent/base/bytes.ts";
import { LOWER } from "#agent/protocol/http1/grammar.ts";
import type { Head, RequestHead, ResponseHead } from "#agent/protocol/http1/head.ts";
import { fieldBytesMax, writeField, writeIndexed, writeNamed } from "./hpack/encoder.ts";
import { SCHEME_NAME } from "./to-http1.ts";

const CONNECT = bytesOf("CONNECT");
const WEBSOCKET_FIELD = bytesOf(":protocolwebsocket");
const PROTOCOL_BYTES = 9;
/**
 * Omitted from a tunnel's head: the handshake fields, which HTTP/2 does not use (RFC 8441 5), and
 * the length (RFC 9110 9.3.6).
 */
const NOT_IN_A_TUNNELS_HEAD = ["sec-websocket-key", "sec-websocket-accept", "content-length"];
const NO_NAMES: readonly string[] = [];
const AUTHORITY = 1;
const GET = 2;
const POST = 3;
const METHOD = 2;
const SLASH = 4;
const PATH = 4;
const SCHEME_HTTP = 6;
const SCHEME_HTTPS = 7;
const STATUS = 8;
/** The statuses in the static table, in index order. */
const STATUSES: readonly number[] = [200, 204, 206, 304, 400, 404, 500];

const CR = 13;
const COLON = 58;
const digits = new Uint8Array(3);

/** An upper bound for the size of a head's block. */
export const blockBytesMax = (head: Head): number =>
  head.headEnd - head.start + (head.fieldCount + 4) * fieldBytesMax(0, 0);

/**
 * Encodes a request head and returns the end of the block. `isTunnel`: send it as an extended
 * CONNECT for a WebSocket (RFC 8441 5).
 */
export function writeRequestBlock(
  head: RequestHead,
  isTunnel: boolean,
  out: Uint8Array,
  to: number,
): number {
  const { bytes, methodStart, methodEnd, targetStart, targetEnd } = head;
  const { method } = head;
  let at = to;
  if (isTunnel) at = writeConnect(out, at);
  else if (method === "GET") at = writeIndexed(out, at, GET);
  else if (method === "POST") at = writeIndexed(out, at, POST);
  else at = writeNamed(out, at, METHOD, bytes, methodStart, methodEnd);
  at = writeIndexed(out, at, head.drop(SCHEME_NAME) > 0 ? SCHEME_HTTPS : SCHEME_HTTP);
  if (targetEnd - targetStart === 1 && bytes[targetStart] === 47) at = writeIndexed(out, at, SLASH);
  else at = writeNamed(out, at, PATH, bytes, targetStart, targetEnd);
  if (head.hostEnd > head.hostStart)
    at = writeNamed(out, at, AUTHORITY, bytes, head.hostStart, head.hostEnd);
  const skipped = isTunnel ? NOT_IN_A_TUNNELS_HEAD : NO_NAMES;
  return writeFields(head, out, at, head.hostField, head.upgradeField, skipped);
}

function writeConnect(out: Uint8Array, to: number): number {
  const at = writeNamed(out, to, METHOD, CONNECT, 0, CONNECT.length);
  const { length } = WEBSOCKET_FIELD;
  return writeField(out, at, WEBSOCKET_FIELD, 0, PROTOCOL_BYTES, PROTOCOL_BYTES, length, LOWER);
}

/** Like writeRequestBlock(), for a response. */
export function writeResponseBlock(head: ResponseHead, out: Uint8Array, to: number): number {
  return writeFields(head, out, writeStatus(out, to, head.status), -1, -1, NO_NAMES);
}

/** Encodes an HTTP/1.1 101 as the 200 that opens a WebSocket. */
export function writeTunnelBlock(head: ResponseHead, out: Uint8Array, to: number): number {
  const at = writeStatus(out, to, 200);
  return writeFields(head, out, at, -1, head.upgradeField, NOT_IN_A_TUNNELS_HEAD);
}

export function writeStatus(out: Uint8Array, to: number, status: number): number {
  const known = STATUSES.indexOf(status);
  if (known >= 0) return writeIndexed(out, to, STATUS + known);
  digits[0] = 48 + Math.floor(status / 100);
  digits[1] = 48 + (Math.floor(status / 10) % 10);
  digits[2] = 48 + (status % 10);
  return writeNamed(out, to, STATUS, digits, 0, 3);
}

function writeFields(
  head: Head,
  out: Uint8Array,
  to: number,
  host: number,
  upgrade: number,
  skipped: readonly string[],
) {
  const { bytes, fields, dropped } = head;
  let at = to;
  for (let i = 0; i < head.fieldCount; i++) {
    if (dropped[i] === 1 || i === host || i === upgrade) continue;
    if (skipped.length > 0 && isAnyOf(head, i, skipped)) continue;
    if (head.isChunked && head.isNamed(i, "transfer-encoding")) continue;
    at = writeField(
      out,
      at,
      bytes,
      fields[4 * i] as number,
      fields[4 * i + 1] as number,
      fields[4 * i + 2] as number,
      fields[4 * i + 3] as number,
      LOWER,
    );
  }
  return at;
}

/** A separate function, because a closure inside the loop would allocate for every field. */
const isAnyOf = (head: Head, index: number, names: readonly string[]): boolean =>
  names.some((name) => head.isNamed(index, name));

/**
 * Encodes trailers and returns the end of the block. In `lines` each field ends in CR, as
 * BodyReader stores them.
 */
export function writeTrailerBlock(
  lines: Uint8Array,
  length: number,
  out: Uint8Array,
  to: number,
): number {
  let at = to;
  for (let start = 0; start < length && lines[start] !== CR; ) {
    let nameEnd = start;
    while (lines[nameEnd] !== COLON) nameEnd++;
    let valueStart = nameEnd + 1;
    let end = valueStart;
    while (end < length && lines[end] !== CR) end++;
    let valueEnd = end;
    while (valueStart < valueEnd && isBlank(lines[valueStart])) valueStart++;
    while (valueEnd > valueStart && isBlank(lines[valueEnd - 1])) valueEnd--;
    at = writeField(out, at, lines, start, nameEnd, valueStart, valueEnd, LOWER);
    start = end + 1;
  }
  return at;
}

/**
 * An upper bound for the block of a trailer section of this length. A field has at least three
 * bytes.
 */
export const trailerBlockBytesMax = (length: number): number =>
  length + Math.ceil(length / 3) * fieldBytesMax(0, 0);

const isBlank = (byte: number | undefined): boolean => byte === 32 || byte === 9;
