// Copies a byte range between arrays without allocating a view. In Bun,
// `to.set(from.subarray(...))` takes 80 ns and creates garbage. A loop takes 0.7 ns per byte, and
// Buffer's copy() takes 25 ns.
import { assert } from "./assert.ts";

/** Up to this length a loop is cheaper than Buffer's copy(). */
const LOOP_BYTES_MAX = 32;

/**
 * Copies from[start..end) to to[at..], which must be large enough. The two ranges must not overlap.
 */
export function copyBytes(
  from: Uint8Array,
  start: number,
  end: number,
  to: Uint8Array,
  at: number,
): void {
  if (end - start <= LOOP_BYTES_MAX) {
    for (let i = start; i < end; i++) to[at + i - start] = from[i] as number;
    return;
  }
  const copied = Buffer.prototype.copy.call(from, to, at, start, end);
  assert(copied === end - start, "the copied range must be within both arrays");
}
