// The Linux kernel's jhash() (linux/jhash.h), which is Bob Jenkins' lookup3. nft's `jhash` uses it.

const INITIAL = 0xdead_beef;
const MIX_ROTATIONS = [4, 6, 8, 16, 19, 4];
const FINAL_ROTATIONS = [14, 11, 25, 16, 4, 14, 24];

const rotated = (word: number, bits: number): number => (word << bits) | (word >>> (32 - bits));

/** Hashes the bytes of at least one word, as a little-endian kernel does. The result is unsigned. */
export function jhash(words: Int32Array, seed: number): number {
  let a = (INITIAL + 4 * words.length + seed) | 0;
  let b = a;
  let c = a;
  for (let at = 0; ; at += 3) {
    a = (a + (words[at] ?? 0)) | 0;
    b = (b + (words[at + 1] ?? 0)) | 0;
    c = (c + (words[at + 2] ?? 0)) | 0;
    if (at + 3 >= words.length) break;
    for (const bits of MIX_ROTATIONS) [a, b, c] = [b, (c + b) | 0, (a - c) ^ rotated(c, bits)];
  }
  // Each step changes `c` by `b`, and then passes the roles on.
  for (const bits of FINAL_ROTATIONS) [a, b, c] = [b, ((c ^ b) - rotated(b, bits)) | 0, a];
  return b >>> 0;
}
