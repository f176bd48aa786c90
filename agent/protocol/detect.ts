// Says what a downstream speaks from its first bytes, before anything is parsed. A client that stays silent (server-first
// protocols) never yields an answer: the caller's deadline decides then.
import { isName, METHOD, QUERY, TARGET } from "./http1/grammar.ts";
import { HEAD_LIMITS } from "./http1/head.ts";
import { NEED_MORE } from "./http1/parse-error.ts";
import { readLineEnd, readVersion } from "./http1/read-fields.ts";
import { PREFACE } from "./http2/frames/frame.ts";

/** `line_begun`: more is needed too, of what looks like a request so far. */
export type Detected = "http1" | "http2_preface" | "tls" | "opaque" | "need_more" | "line_begun";

const ascii = (text: string): Uint8Array => Uint8Array.from(text, (c) => c.charCodeAt(0));
const OPTIONS = ascii("options");
/** Longer than any registered method (UPDATEREDIRECTREF). */
const METHOD_BYTES_MAX = 20;
/** A longer line is the app's to refuse. */
const LINE_BYTES_MAX = HEAD_LIMITS.headBytesMax;
/** Behind so many bytes there is nothing but a request's target, or what ends it. */
const TARGET_BEGINS = 32;

/** Looks at bytes[start..end). Any prefix of a longer input gives the same answer or asks for more. */
export function detect(bytes: Uint8Array, start: number, end: number): Detected {
  if (end <= start) return "need_more";
  if (bytes[start] === 0x16) return detectTls(bytes, start, end);
  const same = matchingPreface(bytes, start, end);
  if (same === PREFACE.length) return "http2_preface";
  // `PRI ` begins no HTTP/1 request: RFC 9113 3.4 keeps the method free.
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

/** Whether a client's first bytes are HTTP/2's preface, or may be once more have come. */
export function prefaceAt(
  bytes: Uint8Array,
  start: number,
  end: number,
): "no" | "begins" | "whole" {
  if (bytes[start] !== PREFACE[0]) return "no";
  const same = matchingPreface(bytes, start, end);
  if (same === PREFACE.length) return "whole";
  return same === end - start ? "begins" : "no";
}

function matchingPreface(bytes: Uint8Array, start: number, end: number): number {
  let same = 0;
  while (same < PREFACE.length && start + same < end && bytes[start + same] === PREFACE[same]) {
    same++;
  }
  return same;
}

/** May detect() say more of `length` bytes, now that bytes[from..end) came on top? A long target in small pieces must not cost the square of
 *  its length. */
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

/** A whole request line as clients send it to the server that answers: origin-form, or `OPTIONS *`. Other words may begin in the same way (`CONNECT
 *  {` of NATS, `OPTIONS * RTSP/1.0`, `GET /key` typed to Redis), and what is asked of a forward proxy (absolute-form, CONNECT) is not about its own
 *  address: all that is carried as it is. */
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
  const more = end - start >= LINE_BYTES_MAX ? "opaque" : "line_begun";
  if (at >= stop) return more;
  if (bytes[at] !== 32) return "opaque";
  const version = readVersion(bytes, at + 1, stop);
  const found = version < 0 ? version : readLineEnd(bytes, at + 9, stop, -2);
  if (found === NEED_MORE) return more;
  return found < 0 ? "opaque" : "http1";
}
