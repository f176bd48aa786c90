// Verifies token signatures (JWS, RFC 7515 and 7518 3) with the runtime's cryptography. A fast check
// runs on the calling thread, because the thread pool would cost more than the check
// (docs/design/policies.md).
import type { VerifyKeyObjectInput, webcrypto } from "node:crypto";
import type { PublicKey } from "#agent/api/security/jwks.ts";

/** Loaded with the first token. */
let loaded: typeof import("node:crypto") | undefined;
const nodeCrypto = () => (loaded ??= process.getBuiltinModule("node:crypto"));

/** SHA-256, with one character per byte. */
export const tokenDigest = (token: Uint8Array): string =>
  nodeCrypto().hash("sha256", token, "binary");

/**
 * Whether this key signed the token with this algorithm. Uses the thread pool. The token must have
 * passed readToken(). Returns false for any problem with the signature or the key.
 */
export async function verifyToken(
  token: string,
  algorithm: string,
  key: PublicKey,
): Promise<boolean> {
  try {
    const { parameters, cryptoKey } = await keyOf(key, algorithm);
    return await crypto.subtle.verify(parameters, cryptoKey, signatureOf(token), signedPart(token));
  } catch {
    return false;
  }
}

export interface SignatureVerifierDeps {
  waitFor(work: Promise<boolean>): Promise<boolean>;
  /** Names the workload of the running code. Absent: there is only one. */
  readonly scheduler?: { readonly current: { readonly workload: unknown } };
}

/**
 * Returns a function like verifyToken(). With `maySync`, it checks fast signatures synchronously.
 * At most `runningMax` others run at once, so that forgeries leave the data threads a core.
 * Workloads take turns.
 */
export function signatureVerifier(
  maySync: boolean,
  loop: SignatureVerifierDeps,
  runningMax = Math.max(1, navigator.hardwareConcurrency >> 1),
) {
  const waiting = new Map<unknown, (() => void)[]>();
  let running = 0;
  const startNext = (): void => {
    const [workload, queue] = waiting.entries().next().value ?? [];
    if (queue === undefined || running === runningMax) return;
    running++;
    queue.shift()?.();
    waiting.delete(workload);
    if (queue.length > 0) waiting.set(workload, queue);
  };
  const verifyInTurn = async (token: string, algorithm: string, key: PublicKey) => {
    const workload = loop.scheduler?.current.workload;
    await new Promise<void>((start) => {
      if (waiting.get(workload)?.push(start) === undefined) waiting.set(workload, [start]);
      startNext();
    });
    const isValid = await verifyToken(token, algorithm, key);
    running--;
    startNext();
    return isValid;
  };
  return (token: string, algorithm: string, key: PublicKey): boolean | Promise<boolean> => {
    const known = imported.get(key)?.get(algorithm);
    return known instanceof Promise || known?.isFast !== true || !maySync
      ? loop.waitFor(verifyInTurn(token, algorithm, key))
      : verifySync(token, known);
  };
}

function verifySync(token: string, key: ImportedKey): boolean {
  const { verify, KeyObject, constants } = nodeCrypto();
  const { hash, saltLength } = key.parameters;
  try {
    key.options ??= {
      key: KeyObject.from(key.cryptoKey),
      dsaEncoding: "ieee-p1363",
      ...(saltLength === undefined ? {} : { padding: constants.RSA_PKCS1_PSS_PADDING, saltLength }),
    };
    return verify(hash?.replace("-", ""), signedPart(token), key.options, signatureOf(token));
  } catch {
    return false;
  }
}

const signedPart = (token: string) => Buffer.from(token.slice(0, token.lastIndexOf(".")), "latin1");
const signatureOf = (token: string) =>
  Uint8Array.fromBase64(token.slice(token.lastIndexOf(".") + 1), { alphabet: "base64url" });

/** WebCrypto's parameters, for both the import and the check. */
interface AlgorithmParameters {
  readonly name: string;
  readonly hash?: string;
  readonly saltLength?: number;
  readonly namedCurve?: string;
}

const PARAMETERS: Readonly<Record<string, AlgorithmParameters>> = {
  RS256: { name: "RSASSA-PKCS1-v1_5", hash: "SHA-256" },
  RS384: { name: "RSASSA-PKCS1-v1_5", hash: "SHA-384" },
  RS512: { name: "RSASSA-PKCS1-v1_5", hash: "SHA-512" },
  PS256: { name: "RSA-PSS", hash: "SHA-256", saltLength: 32 },
  PS384: { name: "RSA-PSS", hash: "SHA-384", saltLength: 48 },
  PS512: { name: "RSA-PSS", hash: "SHA-512", saltLength: 64 },
  ES256: { name: "ECDSA", hash: "SHA-256", namedCurve: "P-256" },
  ES384: { name: "ECDSA", hash: "SHA-384", namedCurve: "P-384" },
  ES512: { name: "ECDSA", hash: "SHA-512", namedCurve: "P-521" },
  EdDSA: { name: "Ed25519" },
  Ed25519: { name: "Ed25519" },
};

/** RFC 7518 3.3. */
const RSA_BITS_MIN = 2_048;
const FAST_RSA_BITS_MAX = 4_096;
/** 65537. A larger exponent takes longer. */
const FAST_RSA_EXPONENT = "AQAB";

interface ImportedKey {
  readonly parameters: AlgorithmParameters;
  readonly cryptoKey: CryptoKey;
  /** Bun takes 20 to 80 us for a check. P-384 takes 0.7 ms, and P-521 1.7 ms. */
  readonly isFast: boolean;
  options?: VerifyKeyObjectInput;
}

/** By algorithm, because an imported key supports only one. An invalid key stays a rejected promise. */
const imported = new WeakMap<PublicKey, Map<string, ImportedKey | Promise<ImportedKey>>>();

async function keyOf(key: PublicKey, algorithm: string): Promise<ImportedKey> {
  const known = imported.get(key) ?? new Map<string, ImportedKey | Promise<ImportedKey>>();
  const pending = known.get(algorithm) ?? importKey(key, algorithm);
  imported.set(key, known.set(algorithm, pending));
  const found = await pending;
  known.set(algorithm, found);
  return found;
}

async function importKey(key: PublicKey, algorithm: string): Promise<ImportedKey> {
  const parameters = PARAMETERS[algorithm];
  if (parameters === undefined) throw new Error("the algorithm is not supported");
  // WebCrypto rejects some valid values of these, such as SPIFFE's use `jwt-svid`.
  const { alg: _alg, use: _use, ...jwk } = key;
  const cryptoKey = await crypto.subtle.importKey("jwk", jwk, parameters, true, ["verify"]);
  if (key["kty"] !== "RSA")
    return { parameters, cryptoKey, isFast: key["crv"] === "P-256" || key["crv"] === "Ed25519" };
  const { modulusLength } = cryptoKey.algorithm as webcrypto.RsaKeyAlgorithm;
  if (!(modulusLength >= RSA_BITS_MIN)) throw new Error("the RSA key is too short");
  const isFast = modulusLength <= FAST_RSA_BITS_MAX && key["e"] === FAST_RSA_EXPONENT;
  return { parameters, cryptoKey, isFast };
}
