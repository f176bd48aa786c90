// Byte array helpers: conversion between bytes and text, and concatenation.
//
// Policies, routes, claims and logs hold text, and the wire holds bytes (docs/design/policies.md).
// readText() and bytesOf() convert between them without loss, so two texts are equal exactly if
// their bytes are. The same holds for prefixes and suffixes. A byte outside valid UTF-8 becomes a
// lone surrogate from U+DC80 to U+DCFF, as with Python's surrogateescape (PEP 383).

const encoder = new TextEncoder();

/** The dashboard imports types that lead here, and is checked without Node's. */
declare const Buffer: { prototype: { toString(as: string, start: number, end: number): string } };

/** Unlike a TextDecoder, Buffer needs no view of the range, which would triple the cost. */
const decode = (bytes: Uint8Array, start: number, end: number, as: "utf8" | "latin1"): string =>
  Buffer.prototype.toString.call(bytes, as, start, end);

const ESCAPE_BASE = 0xdc00;
const isEscape = (point: number): boolean => point >= 0xdc80 && point <= 0xdcff;
const isSurrogate = (point: number): boolean => point >= 0xd800 && point <= 0xdfff;
/** Code points per call of String.fromCodePoint(). A string for each would be many times slower. */
const POINTS_MAX = 1_024;

/** UTF-8 bytes of a text. The inverse of readText(). */
export function bytesOf(text: string): Uint8Array {
  if (text.isWellFormed()) return encoder.encode(text);
  const bytes = new Uint8Array(text.length * 3);
  let length = 0;
  for (let at = 0; at < text.length; at++) {
    const point = text.codePointAt(at) as number;
    if (point > 0xffff) at++;
    if (point < 0x80 || isEscape(point)) bytes[length++] = point & 0xff;
    else length = writeSequence(bytes, length, isSurrogate(point) ? 0xfffd : point);
  }
  return bytes.slice(0, length);
}

/** Encodes a code point above ASCII. Returns the offset after it. */
function writeSequence(bytes: Uint8Array, at: number, point: number): number {
  const length = encodedLength(point);
  for (let i = 1; i < length; i++)
    bytes[at + i] = 0x80 | ((point >> (6 * (length - 1 - i))) & 0x3f);
  bytes[at] = (0xf00 >> length) | (point >> (6 * (length - 1)));
  return at + length;
}

/** Decodes bytes[start..end) as UTF-8, and escapes each invalid byte. */
export function readText(bytes: Uint8Array, start: number, end: number): string {
  const text = decode(bytes, start, end, "utf8");
  return text.includes("\ufffd") ? readEscaping(bytes, start, end) : text;
}

function readEscaping(bytes: Uint8Array, start: number, end: number): string {
  let text = "";
  for (let at = start; at < end; ) {
    const points: number[] = [];
    while (at < end && points.length < POINTS_MAX) {
      const first = bytes[at] as number;
      const point = first < 0x80 ? first : codePointAt(bytes, at, end);
      points.push(point < 0 ? ESCAPE_BASE + first : point);
      at += point < 0x80 ? 1 : encodedLength(point);
    }
    text += String.fromCodePoint(...points);
  }
  return text;
}

const encodedLength = (point: number): number => (point < 0x800 ? 2 : point < 0x10000 ? 3 : 4);

/** Decodes a sequence of two to four bytes. Returns -1 if it is invalid (RFC 3629 4). */
function codePointAt(bytes: Uint8Array, at: number, end: number): number {
  const first = bytes[at] as number;
  const length = Math.clz32(~first << 24);
  if (length < 2 || length > 4 || at + length > end) return -1;
  let point = first & (0x7f >> length);
  for (let i = at + 1; i < at + length; i++) {
    const byte = bytes[i] as number;
    if ((byte & 0xc0) !== 0x80) return -1;
    point = (point << 6) | (byte & 0x3f);
  }
  const isOverlong = point < 0x80 || encodedLength(point) !== length;
  return isOverlong || isSurrogate(point) || point > 0x10ffff ? -1 : point;
}

const NON_ASCII = /[\x80-\uffff]/;
export const isAscii = (text: string): boolean => !NON_ASCII.test(text);

/** The bytes of a text, with one character per byte. ASCII text is returned as it is. */
export function toByteString(text: string): string {
  if (isAscii(text)) return text;
  const bytes = bytesOf(text);
  return readLatin1(bytes, 0, bytes.length);
}

/** Unlike toLowerCase(), never turns other characters, such as the Kelvin sign, into ASCII. */
export const asciiLowerCase = (text: string): string =>
  isAscii(text) ? text.toLowerCase() : text.replace(/[A-Z]+/g, (run) => run.toLowerCase());

/** Percent-encodes every byte of a text (RFC 3986 2.1). */
export const percentEncoded = (text: string): string =>
  Array.from(bytesOf(text), (byte) => `%${byte.toString(16).padStart(2, "0")}`)
    .join("")
    .toUpperCase();

/** Decodes bytes with one character per byte, for binary data and for text known to be ASCII. */
export const readLatin1 = (bytes: Uint8Array, start: number, end: number): string =>
  decode(bytes, start, end, "latin1");

export function concat(parts: readonly Uint8Array[]): Uint8Array {
  let length = 0;
  for (const part of parts) length += part.length;
  const whole = new Uint8Array(length);
  let at = 0;
  for (const part of parts) {
    whole.set(part, at);
    at += part.length;
  }
  return whole;
}

export const NO_BYTES: Uint8Array = new Uint8Array(0);

/** Reads an unsigned 32-bit big-endian integer. */
export const readWord = (bytes: Uint8Array, at: number): number =>
  (((bytes[at] as number) << 24) |
    ((bytes[at + 1] as number) << 16) |
    ((bytes[at + 2] as number) << 8) |
    (bytes[at + 3] as number)) >>>
  0;

export function writeWord(bytes: Uint8Array, at: number, value: number): void {
  bytes[at] = value >>> 24;
  bytes[at + 1] = value >>> 16;
  bytes[at + 2] = value >>> 8;
  bytes[at + 3] = value;
}

/** True if bytes[start..end) equal `other`. */
export function equalBytes(
  bytes: Uint8Array,
  start: number,
  end: number,
  other: Uint8Array,
): boolean {
  if (end - start !== other.length) return false;
  for (let i = 0; i < other.length; i++) if (bytes[start + i] !== other[i]) return false;
  return true;
}
