// Edits a parsed head for the next hop: omits dropped fields, replaces the target or authority,
// appends fields, and sets the version to HTTP/1.1 (RFC 9112 2.3). A request without Host is sent
// as HTTP/1.0, the only version that allows that, because an invented Host could select another
// site of the app. No strings are built; bytes are moved once.
import { bytesOf, NO_BYTES } from "#agent/base/bytes.ts";
import { copyBytes } from "#agent/base/copy-bytes.ts";
import type { RequestHead, ResponseHead } from "./head.ts";

type AnyHead = RequestHead | ResponseHead;

/**
 * Upgrade and TE are forwarded only with the Connection option that names them (RFC 9110 7.8,
 * 10.1.4).
 */
const CONNECTION_UPGRADE = bytesOf("connection: upgrade\r\n");
const CONNECTION_TE = bytesOf("connection: te\r\n");
const HOST = bytesOf("host: ");

/**
 * Edits [head.start, head.headEnd) in place, appending tail[tailStart..tailEnd) (complete fields
 * with CRLF) and the empty line. The head must end the received data, because up to EDIT_HEADROOM bytes
 * after it are overwritten. Returns the new end; the head still starts at head.start, but its
 * offsets are invalid afterwards. Returns -1, changing nothing, if it would pass `limit`.
 */
export function editInPlace(
  head: AnyHead,
  tail: Uint8Array,
  tailStart: number,
  tailEnd: number,
  limit: number,
): number {
  const bytes = head.bytes;
  const option = optionOf(head);
  // Check the limit before moving anything, as if no field were dropped.
  if (head.headEnd + option.length + (tailEnd - tailStart) > limit) return -1;
  bytes[versionEndOf(head)] = versionOf(head);
  let end = head.headEnd - 2;
  if (head.droppedCount > 0) end = compact(head);
  end = put(bytes, end, option, 0, option.length);
  end = put(bytes, end, tail, tailStart, tailEnd);
  bytes[end] = 13;
  bytes[end + 1] = 10;
  return end + 2;
}

/**
 * Like editInPlace(), but writes to out[at..limit) and leaves the head unchanged. Returns the end
 * in `out`, or -1 if it does not fit.
 */
export function editInto(
  head: AnyHead,
  tail: Uint8Array,
  tailStart: number,
  tailEnd: number,
  out: Uint8Array,
  at: number,
  limit: number,
): number {
  const option = optionOf(head);
  const lengthMax = head.headEnd - head.start + option.length + (tailEnd - tailStart);
  if (at + lengthMax > limit) return -1;
  const fieldsAt = head.fieldCount > 0 ? (head.fields[0] as number) : head.headEnd - 2;
  let end = put(out, at, head.bytes, head.start, fieldsAt);
  out[at + versionEndOf(head) - head.start] = versionOf(head);
  end = putFields(head, out, end);
  return finish(out, end, option, tail, tailStart, tailEnd);
}

/**
 * Replacements for a request's target (path and query) and authority. Undefined keeps the original.
 * Both must already be valid.
 */
export interface RequestRewrite {
  readonly target: Uint8Array | undefined;
  readonly authority: Uint8Array | undefined;
}

/** Like editInto(), for a request whose target or authority changes. */
export function rewriteInto(
  head: RequestHead,
  rewrite: RequestRewrite,
  tail: Uint8Array,
  tailStart: number,
  tailEnd: number,
  out: Uint8Array,
  at: number,
  limit: number,
): number {
  const option = optionOf(head);
  const { target, authority } = rewrite;
  const added = (target?.length ?? 0) + (authority === undefined ? 0 : authority.length + 8);
  const lengthMax = head.headEnd - head.start + option.length + (tailEnd - tailStart) + added;
  if (at + lengthMax > limit) return -1;
  let end = put(out, at, head.bytes, head.start, head.targetStart);
  end =
    target === undefined
      ? put(out, end, head.bytes, head.targetStart, head.targetEnd)
      : put(out, end, target, 0, target.length);
  end = put(out, end, VERSION_LINE, 0, VERSION_LINE.length);
  if (authority === undefined) out[end - 3] = versionOf(head);
  else {
    // Host comes first, as RFC 9110 7.2 advises.
    end = put(out, end, HOST, 0, HOST.length);
    end = put(out, end, authority, 0, authority.length);
    end = put(out, end, CRLF, 0, 2);
    if (head.hostField >= 0) head.dropField(head.hostField);
  }
  end = putFields(head, out, end);
  return finish(out, end, option, tail, tailStart, tailEnd);
}

const VERSION_LINE = bytesOf(" HTTP/1.1\r\n");
const CRLF = bytesOf("\r\n");

const optionOf = (head: AnyHead): Uint8Array =>
  head.isUpgrade ? CONNECTION_UPGRADE : head.acceptsTrailers ? CONNECTION_TE : NO_BYTES;

/** Offset of the minor version's digit. */
const versionEndOf = (head: AnyHead): number =>
  "status" in head ? head.start + 7 : head.targetEnd + 8;

/** The minor version's digit. */
const versionOf = (head: AnyHead): number => ("status" in head || head.hostField >= 0 ? 49 : 48);

function finish(
  out: Uint8Array,
  at: number,
  option: Uint8Array,
  tail: Uint8Array,
  tailStart: number,
  tailEnd: number,
): number {
  let end = put(out, at, option, 0, option.length);
  end = put(out, end, tail, tailStart, tailEnd);
  return put(out, end, CRLF, 0, 2);
}

/** Returns the start of field i's line. For i = fieldCount, the end of the last line. */
const lineStart = (head: AnyHead, i: number): number =>
  i < head.fieldCount ? (head.fields[i * 4] as number) : head.headEnd - 2;

/** Closes the gaps left by dropped fields. Returns the end of the remaining ones. */
function compact(head: AnyHead): number {
  const bytes = head.bytes;
  const count = head.fieldCount;
  let i = 0;
  while (i < count && head.dropped[i] === 0) i++;
  let end = lineStart(head, i);
  while (i < count) {
    while (i < count && head.dropped[i] === 1) i++;
    const from = lineStart(head, i);
    while (i < count && head.dropped[i] === 0) i++;
    const to = lineStart(head, i);
    if (to > from) bytes.copyWithin(end, from, to);
    end += to - from;
  }
  return end;
}

function putFields(head: AnyHead, out: Uint8Array, at: number): number {
  const count = head.fieldCount;
  let end = at;
  let i = 0;
  while (i < count) {
    while (i < count && head.dropped[i] === 1) i++;
    const from = lineStart(head, i);
    while (i < count && head.dropped[i] === 0) i++;
    end = put(out, end, head.bytes, from, lineStart(head, i));
  }
  return end;
}

/** Within one array the ranges may overlap. */
function put(out: Uint8Array, at: number, bytes: Uint8Array, start: number, end: number): number {
  const length = end - start;
  if (out !== bytes) copyBytes(bytes, start, end, out, at);
  else if (length > 0) out.copyWithin(at, start, end);
  return at + length;
}
