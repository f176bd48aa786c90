// Path normalization, as in Istio's pathNormalization (istio.io, "Authorization Policy
// Normalization"). The normalized target is both matched by policies and forwarded. BASE
// decodes percent-encoded unreserved characters once, turns backslashes into slashes, and
// resolves dot segments (RFC 3986 5.2.4). A dot segment may have path parameters (`..;v=1`), as in
// Envoy 1.40, because servlet containers remove parameters before they resolve it. BASE keeps %2F,
// %5C, repeated slashes and the case of hexadecimal digits. It rejects %00 and a percent sign
// without two digits. The query is not changed.
import { isTriplet } from "./authority.ts";
import {
  HEX,
  isName,
  TARGET_BACKSLASH,
  TARGET_DOT,
  TARGET_PERCENT,
  UNRESERVED,
} from "./grammar.ts";
import type { RequestHead } from "./head.ts";
import { REFUSED_TARGET } from "./parse-error.ts";

/**
 * Each level does more than the previous one. `strict` is our own addition. It also rejects what
 * servers interpret differently: path parameters (`/admin;x=1`) and double encoding (`/%2561dmin`).
 */
export type PathNormalization =
  | "none"
  | "base"
  | "merge_slashes"
  | "decode_and_merge_slashes"
  | "strict";

const SLASH = 47;
const PERCENT = 37;
const SEMICOLON = 59;
const BACKSLASH = 92;
const DOT = 46;
/** Bytes to decode: the unreserved ones, slash and backslash. */
const WITH_SLASHES = UNRESERVED.slice();
WITH_SLASHES[SLASH] = 1;
WITH_SLASHES[BACKSLASH] = 1;
const OPTIONS = Uint8Array.from("options", (c) => c.charCodeAt(0));

/**
 * Rewrites the request line in place: converts absolute-form to origin-form and normalizes the
 * path. If the line gets shorter, head.start moves forward. Call it once, after parsing and before
 * matching. Returns 0 or an error code.
 */
export function normalizeTarget(head: RequestHead, level: PathNormalization = "base"): number {
  head.forgetTarget();
  if (head.targetForm === "absolute") toOriginForm(head);
  if (head.targetForm !== "origin" || level === "none") return 0;
  if ((head.pathMarks & (TARGET_PERCENT | TARGET_BACKSLASH)) !== 0) {
    const hasSlashes = level === "decode_and_merge_slashes" || level === "strict";
    const decoded = hasSlashes ? WITH_SLASHES : UNRESERVED;
    const end = decode(head.bytes, head.pathStart, head.pathEnd, decoded);
    if (end < 0) return end;
    closeGap(head, end);
  }
  // `strict` leaves a dot segment with parameters in the path, and rejects it below.
  if ((head.pathMarks & (TARGET_PERCENT | TARGET_BACKSLASH | TARGET_DOT)) !== 0)
    resolveDots(head, level !== "strict");
  if (level === "base") return 0;
  mergeSlashes(head);
  return level === "strict" && isAmbiguous(head) ? REFUSED_TARGET : 0;
}

/** True if the path has no escape, backslash or dot segment, so that BASE and NONE treat it alike. */
export const isPlainPath = ({ bytes, pathStart, pathEnd, pathMarks }: RequestHead): boolean =>
  (pathMarks & (TARGET_PERCENT | TARGET_BACKSLASH)) === 0 &&
  ((pathMarks & TARGET_DOT) === 0 || firstDotSegment(bytes, pathStart, pathEnd) < 0);

/** Runs after dot segments are resolved, as in Envoy, so `/a//../b` becomes `/a/b`. */
function mergeSlashes(head: RequestHead): void {
  const { bytes, pathStart, pathEnd } = head;
  let to = pathStart;
  for (let at = pathStart; at < pathEnd; at++) {
    if (bytes[at] === SLASH && to > pathStart && bytes[to - 1] === SLASH) continue;
    bytes[to++] = bytes[at] as number;
  }
  closeGap(head, to);
}

/**
 * True if the decoded path still contains `;` (plain or encoded), or an encoded percent sign
 * followed by two hexadecimal digits.
 */
function isAmbiguous({ bytes, pathStart, pathEnd }: RequestHead): boolean {
  for (let at = pathStart; at < pathEnd; at++) {
    if (bytes[at] === SEMICOLON) return true;
    if (bytes[at] !== PERCENT) continue;
    const encoded = decodedAt(bytes, at, pathEnd);
    if (encoded === SEMICOLON) return true;
    if (encoded !== PERCENT || at + 4 >= pathEnd) continue;
    if (isDigit(bytes, at + 3) && isDigit(bytes, at + 4)) return true;
  }
  return false;
}

/**
 * Converts absolute-form to origin-form, because an origin server gets only path and query (RFC
 * 9112 3.2.1). Host already holds the same authority, apart from case.
 */
function toOriginForm(head: RequestHead): void {
  const bytes = head.bytes;
  head.targetForm = "origin";
  if (head.pathStart === head.pathEnd) {
    head.pathStart--;
    bytes[head.pathStart] = SLASH;
    // RFC 9112 3.2.4: OPTIONS for an authority without a path becomes OPTIONS *.
    if (
      head.queryEnd === head.pathEnd &&
      isName(bytes, head.methodStart, head.methodEnd, OPTIONS)
    ) {
      bytes[head.pathStart] = 42;
      head.targetForm = "asterisk";
    }
  }
  moveStart(head, head.pathStart - head.targetStart);
  head.targetStart = head.pathStart;
}

/** Moves the method `by` bytes towards the target. */
function moveStart(head: RequestHead, by: number): void {
  if (by === 0) return;
  head.bytes.copyWithin(head.start + by, head.start, head.targetStart);
  head.start += by;
  head.methodStart += by;
  head.methodEnd += by;
}

/**
 * Closes the gap after a path that now ends at `newEnd`, by moving everything before it forward.
 */
function closeGap(head: RequestHead, newEnd: number): void {
  const by = head.pathEnd - newEnd;
  if (by === 0) return;
  head.bytes.copyWithin(head.start + by, head.start, newEnd);
  head.start += by;
  head.methodStart += by;
  head.methodEnd += by;
  head.targetStart += by;
  head.pathStart += by;
}

/** Decodes in place and turns backslashes into slashes. Returns the new end or an error code. */
function decode(bytes: Uint8Array, start: number, end: number, decoded: Uint8Array): number {
  let to = start;
  for (let at = start; at < end; at++) {
    let byte = bytes[at] as number;
    if (byte === PERCENT) {
      const encoded = decodedAt(bytes, at, end);
      if (encoded === 0) return REFUSED_TARGET;
      if (decoded[encoded] === 1) {
        byte = encoded;
        at += 2;
      }
    }
    bytes[to++] = byte === BACKSLASH ? SLASH : byte;
  }
  return to;
}

/** Returns the byte that a percent triplet encodes, or 0 if the triplet is invalid or is %00. */
function decodedAt(bytes: Uint8Array, at: number, end: number): number {
  if (!isTriplet(bytes, at, end)) return 0;
  return (digitAt(bytes, at + 1) << 4) | digitAt(bytes, at + 2);
}

const isDigit = (bytes: Uint8Array, at: number): boolean => digitAt(bytes, at) < 16;
const digitAt = (bytes: Uint8Array, at: number): number => HEX[bytes[at] as number] as number;

function resolveDots(head: RequestHead, skipsParameters: boolean): void {
  const bytes = head.bytes;
  const first = firstDotSegment(bytes, head.pathStart, head.pathEnd);
  if (first < 0) return;
  let to = first;
  let at = first;
  // Each iteration starts at a slash and handles one segment.
  while (at < head.pathEnd) {
    let end = at + 1;
    while (end < head.pathEnd && bytes[end] !== SLASH) end++;
    const dots = dotsOf(bytes, at + 1, end, skipsParameters);
    if (dots === 2) to = parentOf(bytes, head.pathStart, to);
    if (dots > 0) {
      // A final `.` or `..` leaves a trailing slash.
      if (end === head.pathEnd) bytes[to++] = SLASH;
    } else {
      bytes.copyWithin(to, at, end);
      to += end - at;
    }
    at = end;
  }
  closeGap(head, to);
}

/** Returns the offset of the slash before the first `.` or `..` segment, or -1. */
function firstDotSegment(bytes: Uint8Array, start: number, end: number): number {
  for (let at = start; at < end; at++) {
    if (bytes[at] !== SLASH || bytes[at + 1] !== DOT || at + 1 >= end) continue;
    let next = at + 2;
    if (next < end && bytes[next] === DOT) next++;
    if (next === end || bytes[next] === SLASH || bytes[next] === SEMICOLON) return at;
  }
  return -1;
}

/** 1 for `.`, 2 for `..`, else 0. */
function dotsOf(bytes: Uint8Array, start: number, end: number, skipsParameters: boolean): number {
  let at = start;
  while (at < end && at < start + 2 && bytes[at] === DOT) at++;
  return at === end || (skipsParameters && bytes[at] === SEMICOLON) ? at - start : 0;
}

/** Returns the start of the last segment before `to`, including its slash. Stops at the root. */
function parentOf(bytes: Uint8Array, start: number, to: number): number {
  let at = to;
  while (at > start) {
    at--;
    if (bytes[at] === SLASH) return at;
  }
  return start;
}
