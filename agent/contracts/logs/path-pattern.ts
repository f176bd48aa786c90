// Groups the paths of requests that differ only in their ids, such as /orders/7 and /orders/8. A
// segment is an id if it begins with a digit or has at least three, so /v1 and /oauth2 are none.

const ID_DIGITS_MIN = 3;
/** Bounds the cost for each request. */
const HASHED_BYTES_MAX = 128;
const SLASH = 0x2f;
const FNV_PRIME = 0x01000193;

/** Replaces each id with `*`. */
export const pathPatternOf = (path: string): string =>
  path
    .split("/")
    .map((part) =>
      /^\d/.test(part) || part.replace(/\D/g, "").length >= ID_DIGITS_MIN ? "*" : part,
    )
    .join("/");

/**
 * A 30-bit FNV-1a hash of the path in bytes[start..end), equal for paths of one pattern. It does not
 * allocate. Clients can cause collisions.
 */
export function hashPathPattern(
  seed: number,
  bytes: Uint8Array,
  start: number,
  end: number,
): number {
  const stop = Math.min(end, start + HASHED_BYTES_MAX);
  let hash = seed;
  for (let at = start; at < stop; at++) {
    const before = hash;
    let digits = 0;
    for (const first = at; at < stop && bytes[at] !== SLASH; at++) {
      const byte = bytes[at] as number;
      if (byte >= 0x30 && byte <= 0x39) digits += at === first ? ID_DIGITS_MIN : 1;
      hash = Math.imul(hash ^ byte, FNV_PRIME);
    }
    if (digits >= ID_DIGITS_MIN) hash = Math.imul(before ^ 0x2a, FNV_PRIME);
    hash = Math.imul(hash ^ SLASH, FNV_PRIME);
  }
  return hash >>> 2;
}
