// Byte classes of RFC 9110 5.6.2 and RFC 3986 as lookup tables, so that classifying a byte takes
// one load.

const ALPHA_NUM = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789";

function classOf(members: string): Uint8Array {
  const table = new Uint8Array(256);
  for (const member of members) table[member.charCodeAt(0)] = 1;
  return table;
}

/** tchar. */
export const TOKEN = classOf(`${ALPHA_NUM}!#$%&'*+-.^_\`|~`);

/**
 * tchar without lower case, as in Istio. Otherwise `get` could bypass a policy on GET at an app
 * that ignores case.
 */
export const METHOD = classOf("ABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789!#$%&'*+-.^_`|~");

/** OWS: SP and HTAB. */
export const BLANK = classOf(" \t");

/** field-vchar, SP and HTAB: all but control bytes. */
export const FIELD_VALUE = new Uint8Array(256).fill(1, 0x20, 0x7f).fill(1, 0x80).fill(1, 9, 10);

/** Unreserved characters, which are equivalent to their percent-encoded form (RFC 3986 6.2.2.2). */
export const UNRESERVED = classOf(`${ALPHA_NUM}-._~`);

/** reg-name: unreserved, sub-delims and the percent of a triplet. */
export const REG_NAME = classOf(`${ALPHA_NUM}-._~!$&'()*+,;=%`);

export const TARGET_PERCENT = 2;
export const TARGET_BACKSLASH = 4;
export const TARGET_DOT = 8;

/**
 * Bytes allowed in a target: visible ASCII except `#`. The value is 1, plus a flag for bytes that
 * normalization handles, or 0 if forbidden. Characters that RFC 3986 wants encoded but that parsers
 * ignore (`|`, `{`, `"`) are allowed, because browsers send them in queries.
 */
export const TARGET = new Uint8Array(256).fill(1, 0x21, 0x7f);
TARGET[0x23] = 0;
TARGET[0x25] = 1 | TARGET_PERCENT;
TARGET[0x5c] = 1 | TARGET_BACKSLASH;
TARGET[0x2e] = 1 | TARGET_DOT;

/**
 * Bytes allowed in a query. This includes non-ASCII, because curl sends `?q=ä` unencoded. In a path
 * they would be a second spelling that could bypass policies.
 */
export const QUERY = new Uint8Array(256).fill(1, 0x21, 0x7f).fill(1, 0x80);
QUERY[0x23] = 0;

export const LOWER = Uint8Array.from({ length: 256 }, (_, i) => (i >= 65 && i <= 90 ? i | 32 : i));

export const DASH = 45;

/**
 * Folds a byte of a field name the way that CGI, WSGI and PHP do. They treat `_` as `-`, and some
 * do so for `.` and every other non-alphanumeric byte.
 */
export const FOLDED = Uint8Array.from({ length: 256 }, (_, i) =>
  ALPHA_NUM.includes(String.fromCharCode(i)) ? (LOWER[i] as number) : DASH,
);

/** Value of a hexadecimal digit, or 255 for other bytes. */
export const HEX = new Uint8Array(256).fill(255);
for (let i = 0; i < 16; i++) {
  HEX[i.toString(16).charCodeAt(0)] = i;
  HEX[i.toString(16).toUpperCase().charCodeAt(0)] = i;
}

/** True if bytes[start..end) equals the name, ignoring case. */
export function isName(bytes: Uint8Array, start: number, end: number, lower: Uint8Array): boolean {
  if (end - start !== lower.length) return false;
  for (let i = 0; i < lower.length; i++) {
    if (LOWER[bytes[start + i] as number] !== lower[i]) return false;
  }
  return true;
}

/**
 * Like isName(), but also matches look-alike spellings that some programs read as `lower`. See
 * FOLDED.
 */
export function isNameOrDisguise(
  bytes: Uint8Array,
  start: number,
  end: number,
  lower: Uint8Array,
): boolean {
  if (end - start !== lower.length) return false;
  for (let i = 0; i < lower.length; i++) {
    if (FOLDED[bytes[start + i] as number] !== lower[i]) return false;
  }
  return true;
}

export function isSame(
  bytes: Uint8Array,
  start: number,
  end: number,
  otherStart: number,
  otherEnd: number,
): boolean {
  if (end - start !== otherEnd - otherStart) return false;
  for (let i = 0; i < end - start; i++) {
    if (LOWER[bytes[start + i] as number] !== LOWER[bytes[otherStart + i] as number]) return false;
  }
  return true;
}
