// Detects a client's protocol from its first bytes, before anything is parsed. A silent client
// (server-first protocols) never yields a result, so the caller needs a deadline.
import { bytesOf } from "#agent/base/bytes.ts";
import { isName, METHOD, QUERY, TARGET } from "./http1/grammar.ts";
import { HEAD_LIMITS } from "./http1/head.ts";
import { NEED_MORE } from "./http1/parse-error.ts";
import { readLineEnd, readVersion } from "./http1/read-fields.ts";
import { PREFACE } from "./http2/frames/frame.ts";

/** `partial_line`: more bytes are needed, and those so far look like an HTTP request line. */
export type Detected = "http1" | "http2_preface" | "tls" | "opaque" | "need_more" | "partial_line";

const OPTIONS = bytesOf("options");
/** Longer than any registered method (UPDATEREDIRECTREF). */
const METHOD_BYTES_MAX = 20;
/** A longer line is relayed as opaque, for the app to reject. */
const LINE_BYTES_MAX = HEAD_LIMITS.headBytesMax;
/** Past this offset, a request line can only contain the target or what ends it. */
const TARGET_BEGINS = 32;

/**
 * Inspects bytes[start..end). Any prefix of an input gives the same result as the whole, or needs
 * more bytes.
 */
export function detect(bytes: Uint8Array, start: number, end: number): Detected {
  if (end <= start) return "need_more";
  if (bytes[start] === 0x16) return detectTls(bytes, start, end);
  const same = matchingPreface(bytes, start, end);
  if (same === PREFACE.length) return "http2_preface";
  // No HTTP/1 request starts with `PRI `, because RFC 9113 3.4 reserves that method.
  if (same === end - start) return "need_more";
  return same >= 4 ? "opaque" : detectHttp1(bytes, start, end);
}

/** A handshake record of TLS 1.x whose message is a ClientHello (RFC 8446 5.1). */
function detectTls(bytes: Uint8Array, start: number, end: number): Detected {
  if (end - start > 1 && bytes[start + 1] !== 3) return "opaque";
  if (end - start > 2 && (bytes[start + 2] as number) > 4) return "opaque";
  if (end - start < 6) return "need_more";
  return bytes[start + 5] === 1 ? "tls" : "opaque";
}

/** Returns whether a client's first bytes are the HTTP/2 preface or a prefix of it. */
export function prefaceAt(
  bytes: Uint8Array,
  start: number,
  end: number,
): "no" | "prefix" | "whole" {
  if (bytes[start] !== PREFACE[0]) return "no";
  const same = matchingPreface(bytes, start, end);
  if (same === PREFACE.length) return "whole";
  return same === end - start ? "prefix" : "no";
}

function matchingPreface(bytes: Uint8Array, start: number, end: number): number {
  let same = 0;
  while (same < PREFACE.length && start + same < end && bytes[start + same] === PREFACE[same]) {
    same++;
  }
  return same;
}

/**
 * True if the new bytes[from..end), which bring the total to `length`, can change the result of
 * detect(). This keeps a long target that arrives in small pieces from costing quadratic time.
 */
export function isWorthDetecting(
  bytes: Uint8Array,
  from: number,
  end: number,
  length: number,
): boolean {
  if (length - (end - from) < TARGET_BEGINS || length >= LINE_BYTES_MAX) return true;
  for (let i = from; i < end; i++) if (QUERY[bytes[i] as number] === 0) return true;
  return false;
}

/**
 * Accepts only a complete request line addressed to an origin server: origin-form, or `OPTIONS *`.
 * Other protocols can start the same way (`CONNECT {` in NATS, `OPTIONS * RTSP/1.0`, `GET /key`
 * typed to Redis). Requests to a forward proxy (absolute-form, CONNECT) are not about the dialled
 * address. All of these are relayed as opaque.
 */
function detectHttp1(bytes: Uint8Array, start: number, end: number): Detected {
  let p = start;
  while (p < end && p - start <= METHOD_BYTES_MAX && METHOD[bytes[p] as number] === 1) p++;
  if (p - start > METHOD_BYTES_MAX) return "opaque";
  if (p >= end) return "need_more";
  if (p === start || bytes[p] !== 32) return "opaque";
  const target = p + 1;
  if (target >= end) return "need_more";
  const isAll = bytes[target] === 42 && isName(bytes, start, p, OPTIONS);
  if (bytes[target] !== 47 && !isAll) return "opaque";
  return detectLineEnd(bytes, endOfTarget(bytes, target, end), start, end);
}

function endOfTarget(bytes: Uint8Array, target: number, end: number): number {
  let p = target;
  while (p < end && bytes[p] !== 63 && TARGET[bytes[p] as number] !== 0) p++;
  if (bytes[p] === 63) while (p < end && QUERY[bytes[p] as number] === 1) p++;
  return p;
}

function detectLineEnd(bytes: Uint8Array, at: number, start: number, end: number): Detected {
  const stop = Math.min(end, start + LINE_BYTES_MAX);
  const more = end - start >= LINE_BYTES_MAX ? "opaque" : "partial_line";
  if (at >= stop) return more;
  if (bytes[at] !== 32) return "opaque";
  const version = readVersion(bytes, at + 1, stop);
  const found = version < 0 ? version : readLineEnd(bytes, at + 9, stop, -2);
  if (found === NEED_MORE) return more;
  return found < 0 ? "opaque" : "http1";
}
