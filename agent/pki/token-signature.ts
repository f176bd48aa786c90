// Signatures of tokens (JWS), by the `jose` package. Loaded when the first token comes: hosts without RequestAuthentication never do.
import { type CryptoKey, compactVerify, importJWK, type JWK } from "jose";
import type { PublicKey } from "../api/security/jwks.ts";

/** Importing a key costs as much as a verification. By algorithm, since a key is for one alone. */
const imported = new WeakMap<PublicKey, Map<string, Promise<CryptoKey | Uint8Array>>>();

/** Whether that key signed the token by that algorithm. False for whatever is wrong with token or key. */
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
