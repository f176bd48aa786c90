// Parses and validates JSON Web Key Sets (RFC 7517), and selects the keys that may verify a JWT. No
// schema is loaded here.

import { isMapping } from "#agent/api/schema/document.ts";
import { unlessThrown } from "#agent/base/errors.ts";
import { parseExternalJson } from "#agent/base/format/external-json.ts";

/**
 * The accepted signature algorithms, each with its key type and curve (RFC 7518 3.1, RFC 8037).
 * `none` is never accepted. Neither are shared-secret algorithms, because every verifier could then
 * sign.
 */
const FAMILY_OF: Readonly<Record<string, readonly [family: string, curve?: string]>> = {
  RS256: ["RSA"],
  RS384: ["RSA"],
  RS512: ["RSA"],
  PS256: ["RSA"],
  PS384: ["RSA"],
  PS512: ["RSA"],
  ES256: ["EC", "P-256"],
  ES384: ["EC", "P-384"],
  ES512: ["EC", "P-521"],
  EdDSA: ["OKP", "Ed25519"],
  Ed25519: ["OKP", "Ed25519"],
};
export const isTokenAlgorithm = (name: unknown): name is string =>
  typeof name === "string" && Object.hasOwn(FAMILY_OF, name);

/** A public key as its issuer publishes it. */
export type PublicKey = { readonly [name: string]: unknown };

/** Maximum number of keys used per issuer. Further keys are ignored. */
export const KEYS_MAX = 64;
export const KEY_SET_CHARS_MAX = 256 * 1024;

const FAMILIES = ["RSA", "EC", "OKP"];

/**
 * Returns the keys that can verify signatures. Encryption keys and unknown types are skipped (RFC
 * 7517 5). Returns undefined if the text is not a key set.
 */
export function parseKeySet(text: string): readonly PublicKey[] | undefined {
  if (text.length > KEY_SET_CHARS_MAX) return undefined;
  const set = unlessThrown(() => parseExternalJson(text));
  if (!isMapping(set) || !Array.isArray(set["keys"])) return undefined;
  return set["keys"].filter(isForSignatures).map(publicPart).slice(0, KEYS_MAX);
}

const isForSignatures = (key: unknown): key is PublicKey =>
  isMapping(key) &&
  FAMILIES.some((family) => family === key["kty"]) &&
  (key["use"] === undefined || key["use"] === "sig") &&
  (key["alg"] === undefined || isTokenAlgorithm(key["alg"]));

const PUBLIC = ["kty", "kid", "alg", "use", "n", "e", "crv", "x", "y"];
const publicPart = (key: PublicKey): PublicKey =>
  Object.fromEntries(Object.entries(key).filter(([name]) => PUBLIC.includes(name)));

/** Returns why this key set is not allowed in a resource, or undefined if it is allowed. */
export function keySetProblem(text: string): string | undefined {
  const set = unlessThrown(() => parseExternalJson(text));
  if (!isMapping(set) || !Array.isArray(set["keys"]))
    return 'must be a JSON Web Key Set: {"keys": [...]}';
  const keys: readonly unknown[] = set["keys"];
  const isSecret = (key: unknown): boolean =>
    isMapping(key) && (key["kty"] === "oct" || key["d"] !== undefined);
  const secret = keys.findIndex(isSecret);
  if (secret >= 0)
    return `has a private or symmetric key as keys[${secret}]: write public keys only, and rotate that key, since others may have read it`;
  if (parseKeySet(text)?.length === 0)
    return "has no key that verifies signatures (RSA, EC or OKP)";
  return undefined;
}

export function keysUrlProblem(text: string): string | undefined {
  const url = URL.parse(text);
  if (url === null || text.length > 2048 || !/^https?:$/.test(url.protocol) || url.hostname === "")
    return "must be a URL with http:// or https://, of at most 2048 characters";
  if (url.username !== "" || url.password !== "") return "must not contain a user or password";
  return undefined;
}

/**
 * Returns the keys that could have signed a token with this header. A missing `kid` in the key or
 * the token matches any, as in Envoy.
 */
export function keysFor(
  keys: readonly PublicKey[],
  algorithm: string,
  id: string | undefined,
): readonly PublicKey[] {
  const [family, curve] = FAMILY_OF[algorithm] ?? [];
  return keys.filter(
    ({ kty, crv, alg, kid }) =>
      kty === family &&
      (curve === undefined || crv === curve) &&
      (alg === undefined || alg === algorithm) &&
      (id === undefined || kid === undefined || kid === id),
  );
}
