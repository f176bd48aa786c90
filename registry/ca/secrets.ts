// Generates, hashes and compares the secrets of join tokens and operator tokens. Only the SHA-256
// is stored. 256 random bits cannot be guessed, so they need no salt or slow hash.
import { randomBytes, timingSafeEqual } from "node:crypto";
import { sha256Hex } from "#agent/io/sha256.ts";

/** 32 random bytes, base64url. */
export const makeSecret = (): string => randomBytes(32).toString("base64url");

/** SHA-256, hex. */
export const hashOfSecret = (secret: string): string => sha256Hex(secret);

/**
 * Compares in constant time, so that response timing does not reveal how much of a hash matched.
 */
export function areEqualHashes(a: string, b: string): boolean {
  const left = Buffer.from(a, "hex");
  const right = Buffer.from(b, "hex");
  return left.length === 32 && right.length === 32 && timingSafeEqual(left, right);
}
