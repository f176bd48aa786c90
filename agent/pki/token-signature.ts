// Verifies token signatures (JWS) with the `jose` package. Loaded with the first token, so hosts
// without RequestAuthentication never load it.
import { type CryptoKey, compactVerify, importJWK, type JWK } from "jose";
import type { PublicKey } from "#agent/api/security/jwks.ts";

/**
 * Caches imported keys, because an import costs as much as a verification. Keyed by algorithm,
 * because an imported key supports only one.
 */
const imported = new WeakMap<PublicKey, Map<string, Promise<CryptoKey | Uint8Array>>>();

/**
 * Whether this key signed the token with this algorithm. Returns false for any problem with the
 * token or the key.
 */
export async function verifyToken(
  token: string,
  algorithm: string,
  key: PublicKey,
): Promise<boolean> {
  try {
    await compactVerify(token, await keyOf(key, algorithm), { algorithms: [algorithm] });
    return true;
  } catch {
    return false;
  }
}

function keyOf(key: PublicKey, algorithm: string): Promise<CryptoKey | Uint8Array> {
  const known = imported.get(key) ?? new Map<string, Promise<CryptoKey | Uint8Array>>();
  imported.set(key, known);
  const found = known.get(algorithm) ?? importJWK(key as JWK, algorithm);
  known.set(algorithm, found);
  return found;
}
