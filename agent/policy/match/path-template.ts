// Turns a path into a template, in which `{id}` replaces each segment that resembles an id or a
// token (ADR 129). A secret that resembles a word is not recognised.

export const ID_SEGMENT = "{id}";
/** A longer path has no template, which bounds the work for one request. */
export const TEMPLATED_BYTES_MAX = 512;
const SEGMENT_BYTES_MAX = 63;
const PERCENT = 37;
const DOT = 46;
const SLASH = 47;
const SEMICOLON = 59;
const BACKSLASH = 92;

/** The sum of these over a segment holds one count for each class of characters. */
const DIGIT = 1;
const UPPER = 1 << 6;
const SEPARATOR = 1 << 12;
const OTHER = 1 << 18;
const CLASSES = Int32Array.from({ length: 256 }, (_, code) => {
  const char = String.fromCharCode(code);
  if (char >= "a" && char <= "z") return 0;
  if (char >= "0" && char <= "9") return DIGIT;
  if (char >= "A" && char <= "Z") return UPPER;
  return "._-".includes(char) ? SEPARATOR : OTHER;
});

/** `v2`, `BSD` and `grpc.health.v1.Health` are words. `7`, `a1b2c3` and `ann@example.org` are ids. */
function isId(classes: number, length: number): boolean {
  if (classes < UPPER && length >= 20) return true;
  if (classes === 0) return false;
  if (classes >= OTHER || length > SEGMENT_BYTES_MAX) return true;
  const digits = classes & 63;
  const uppers = (classes >> 6) & 63;
  return digits > 2 || digits === length || (length >= 12 && 3 * (digits + uppers) > length);
}

export function isIdSegment(segment: string): boolean {
  let classes = 0;
  for (let i = 0; i < segment.length; i++) classes += CLASSES[segment.charCodeAt(i)] ?? OTHER;
  return isId(classes, segment.length);
}

/**
 * True if an app may read a separator, a letter or a dot segment in bytes[start..end), which is one
 * segment. An id would hide that from a replay, whereas policies see it (path-readings.ts).
 */
function hasOtherReading(bytes: Uint8Array, start: number, end: number): boolean {
  if (end - start <= 2 && bytes[start] === DOT && bytes[end - 1] === DOT) return true;
  for (let at = start; at < end; at++) {
    const byte = bytes[at];
    if (byte === SEMICOLON || byte === BACKSLASH) return true;
    if (byte !== PERCENT || at + 2 >= end) continue;
    const code = 16 * hexValue(bytes[at + 1] as number) + hexValue(bytes[at + 2] as number);
    if (code === SLASH || code === SEMICOLON || code === BACKSLASH) return true;
    if ((CLASSES[code] ?? OTHER) < OTHER) return true;
  }
  return false;
}

const hexValue = (digit: number): number => (digit & 15) + 9 * (digit >> 6);

/** `path` has no query. */
export const pathTemplate = (path: string): string =>
  path
    .split("/")
    .map((segment) => (isIdSegment(segment) ? ID_SEGMENT : segment))
    .join("/");

/** One step of FNV-1a. */
export const mixed = (hash: number, value: number): number => Math.imul(hash ^ value, 0x01000193);

/** Returns the same hash for all paths with one template, without allocating. Undefined: it has none. */
export function templateHash(
  seed: number,
  bytes: Uint8Array,
  start: number,
  end: number,
): number | undefined {
  if (end - start > TEMPLATED_BYTES_MAX) return undefined;
  let hash = seed;
  for (let at = start + 1; at <= end; at++) {
    const from = at;
    let classes = 0;
    let literal = hash;
    for (; at < end; at++) {
      const byte = bytes[at] as number;
      if (byte === SLASH) break;
      classes = (classes + (CLASSES[byte] as number)) | 0;
      literal = mixed(literal, byte);
    }
    if ((classes >= OTHER || bytes[from] === DOT) && hasOtherReading(bytes, from, at))
      return undefined;
    hash = isId(classes, at - from) ? mixed(hash, 256) : mixed(literal, SLASH);
  }
  return hash;
}
