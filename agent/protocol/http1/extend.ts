// Adds fields to a parsed request head, or replaces its line, so that all later readers see the
// change. The head moves into its record's own buffer. The received bytes stay as they are, because
// a body follows them, and a paused request is parsed from them again.
import { concat } from "#agent/base/bytes.ts";
import { copyBytes } from "#agent/base/copy-bytes.ts";
import { nameBitOf, type RequestHead } from "./head.ts";

const CR = 13;
const LF = 10;
const COLON = 58;
/** The empty line that ends a head. */
const END_BYTES = 2;
const BUFFER_BYTES_MIN = 4_096;

/**
 * Appends `name: value` lines, each with its CRLF. They must be valid, have lower-case names, and
 * include no framing or hop-by-hop field. Returns false if the head gets too many bytes or fields;
 * it must then not be forwarded.
 */
export function appendFields(head: RequestHead, lines: Uint8Array): boolean {
  if (lines.length === 0) return true;
  if (head.bytes !== head.ownBytes || head.headEnd + lines.length > head.bytes.length)
    move(head, lines.length);
  const { bytes, fields, dropped } = head;
  const to = head.headEnd - END_BYTES;
  copyBytes(lines, 0, lines.length, bytes, to);
  head.headEnd += lines.length;
  bytes[head.headEnd - 2] = CR;
  bytes[head.headEnd - 1] = LF;
  for (let start = 0; start < lines.length; ) {
    if (head.fieldCount === dropped.length) return false;
    const nameEnd = indexOf(lines, COLON, start);
    const valueEnd = indexOf(lines, CR, nameEnd);
    const index = head.fieldCount++;
    fields[index * 4] = to + start;
    fields[index * 4 + 1] = to + nameEnd;
    fields[index * 4 + 2] = to + nameEnd + 2;
    fields[index * 4 + 3] = to + valueEnd;
    dropped[index] = 0;
    head.nameBits |= nameBitOf(nameEnd - start, lines[start] as number);
    start = valueEnd + 2;
  }
  return head.hasRoomFor(0);
}

/** For a short line, a loop is cheaper than the runtime's own search. */
function indexOf(bytes: Uint8Array, byte: number, from: number): number {
  let at = from;
  while (at < bytes.length && bytes[at] !== byte) at++;
  return at;
}

/**
 * Replaces the query of an origin-form target. `query` is empty or begins with the question mark.
 * Returns false as appendFields() does.
 */
export function replaceQuery(head: RequestHead, query: Uint8Array): boolean {
  move(head, 0, query);
  return head.hasRoomFor(0);
}

const LINE_OFFSETS = [
  "methodStart",
  "methodEnd",
  "targetStart",
  "targetEnd",
  "pathStart",
  "pathEnd",
  "queryStart",
  "queryEnd",
] as const;

/**
 * Gives the head the request line and the Host of `line`, which has no other field. Returns false as
 * appendFields() does.
 */
export function replaceRequestLine(head: RequestHead, line: RequestHead): boolean {
  const { fields } = head;
  const [from, lineEnd] = [fieldsStart(head), fieldsStart(line)];
  const text = line.bytes.subarray(line.start, lineEnd);
  const by = text.length - from;
  const isSameHost = head.authority === line.authority;
  head.bytes = concat([text, head.bytes.subarray(from, head.headEnd)]);
  head.start = 0;
  head.headEnd += by;
  for (let i = 0; i < head.fieldCount * 4; i++) fields[i] = (fields[i] as number) + by;
  for (const name of LINE_OFFSETS) head[name] = line[name] - line.start;
  head.targetForm = line.targetForm;
  head.pathMarks = line.pathMarks;
  head.isHead = line.isHead;
  head.forgetTarget();
  if (!isSameHost) {
    head.drop("host");
    if (!appendFields(head, line.bytes.subarray(lineEnd, line.headEnd - END_BYTES))) return false;
    head.hostField = head.fieldCount - 1;
  }
  head.hostStart = fields[head.hostField * 4 + 2] ?? 0;
  head.hostEnd = fields[head.hostField * 4 + 3] ?? 0;
  return head.hasRoomFor(0);
}

const fieldsStart = ({ fieldCount, fields, headEnd }: RequestHead): number =>
  fieldCount > 0 ? (fields[0] as number) : headEnd - END_BYTES;

/** Copies the head into the record's buffer, with `room` free bytes after it. */
function move(head: RequestHead, room: number, query?: Uint8Array): void {
  const { bytes, start, pathEnd, targetEnd, headEnd, fields } = head;
  const growth = query === undefined ? 0 : query.length - (targetEnd - pathEnd);
  const length = headEnd - start + growth + room;
  if (bytes === head.ownBytes || length > head.ownBytes.length)
    head.ownBytes = new Uint8Array(Math.max(length, head.ownBytes.length, BUFFER_BYTES_MIN));
  const out = head.ownBytes;
  const by = growth - start;
  if (query === undefined) copyBytes(bytes, start, headEnd, out, 0);
  else {
    copyBytes(bytes, start, pathEnd, out, 0);
    out.set(query, pathEnd - start);
    copyBytes(bytes, targetEnd, headEnd, out, targetEnd + by);
    head.queryStart = query.length === 0 ? pathEnd : pathEnd + 1;
    head.forgetTarget();
  }
  head.bytes = out;
  head.start = 0;
  head.methodStart -= start;
  head.methodEnd -= start;
  head.targetStart -= start;
  head.pathStart -= start;
  head.pathEnd -= start;
  head.queryStart -= start;
  head.queryEnd += by;
  head.targetEnd += by;
  head.headEnd += by;
  for (let i = 0; i < head.fieldCount * 4; i++) fields[i] = (fields[i] as number) + by;
  if (head.hostField < 0) return;
  head.hostStart += by;
  head.hostEnd += by;
}
