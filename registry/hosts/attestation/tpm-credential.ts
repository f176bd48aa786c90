// Verifies a TPM 2.0 by credential activation (TPM 2.0 Library, part 1, "Credential Protection").
// Only the TPM with the endorsement key can decrypt the secret. We use no signature or quote, so
// the attributes of the object that the credential names do not matter.

import { createCipheriv, createHmac, randomBytes, timingSafeEqual } from "node:crypto";
import type { ChallengeRequest, Evidence } from "#agent/api/messages/attestation.ts";
import { ok, type Result } from "#agent/base/result.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import {
  type Attested,
  attested,
  type EvidenceFailure,
  type Expectation,
  hashedId,
  invalid,
} from "./attested.ts";
import { type Authorities, readX509, verifyPath } from "./x509-certificate.ts";

/**
 * The key of the default template (TCG EK Credential Profile, L-1): RSA with 2048 bits and the
 * exponent 65537. It has one encoding, so its hash identifies the TPM.
 */
const ENDORSEMENT_KEY =
  /^30820122300d06092a864886f70d01010105000382010f003082010a0282010100[89a-f][0-9a-f]{511}0203010001$/;
const OAEP = { name: "RSA-OAEP", hash: "SHA-256", label: Buffer.from("IDENTITY\0") };

/** The part of a challenge that only servers can read. Both fields are base64. */
export interface TpmChallenge {
  readonly endorsementKey: string;
  readonly secret: string;
}

const sized = (bytes: Uint8Array): Buffer =>
  Buffer.concat([Buffer.of(bytes.length >> 8, bytes.length & 0xff), bytes]);
const hmac = (key: Uint8Array, ...parts: readonly Uint8Array[]): Buffer =>
  createHmac("sha256", key).update(Buffer.concat(parts)).digest();

/** KDFa, for at most 256 bits. */
function deriveKey(seed: Buffer, label: string, context: Buffer, bits: number): Buffer {
  const [counter, length] = [Buffer.of(0, 0, 0, 1), Buffer.of(0, 0, bits >> 8, bits & 0xff)];
  return hmac(seed, counter, Buffer.from(`${label}\0`), context, length).subarray(0, bits / 8);
}

/** TPM2_MakeCredential. Undefined: the key is no usable endorsement key. */
export async function makeCredential({
  endorsementKey,
  objectName,
}: NonNullable<ChallengeRequest["tpm"]>): Promise<
  { readonly credential: string; readonly tpm: TpmChallenge } | undefined
> {
  const spki = Buffer.from(endorsementKey, "base64");
  if (!ENDORSEMENT_KEY.test(spki.toString("hex"))) return undefined;
  const [seed, secret, name] = [randomBytes(32), randomBytes(32), Buffer.from(objectName, "hex")];
  const encryptedSeed = await crypto.subtle
    .importKey("spki", spki, OAEP, false, ["encrypt"])
    .then((key) => crypto.subtle.encrypt(OAEP, key, seed))
    .catch(() => undefined); // for example, the modulus is even
  if (encryptedSeed === undefined) return undefined;
  const identity = encryptCfb(deriveKey(seed, "STORAGE", name, 128), sized(secret));
  const integrity = hmac(deriveKey(seed, "INTEGRITY", Buffer.of(), 256), identity, name);
  const parts = [Buffer.concat([sized(integrity), identity]), new Uint8Array(encryptedSeed)];
  return {
    credential: Buffer.concat(parts.map(sized)).toString("base64"),
    tpm: { endorsementKey, secret: secret.toString("base64") },
  };
}

/** AES-128-CFB with a zero IV. Deno lacks that mode. */
function encryptCfb(key: Buffer, plain: Buffer): Buffer {
  const blocks = [Buffer.alloc(16)];
  for (let at = 0; at < plain.length; at += 16) {
    const stream = createCipheriv("aes-128-ecb", key, null).update(blocks.at(-1) ?? "");
    blocks.push(Buffer.from(plain.subarray(at, at + 16).map((byte, i) => byte ^ (stream[i] ?? 0))));
  }
  return Buffer.concat(blocks.slice(1));
}

/** With `authorities`, the key needs their certificate. Throws if that is malformed. */
export async function verifyTpm(
  { mac, certificate }: Extract<Evidence, { method: "tpm" }>,
  authorities: Authorities | undefined,
  { binding, nowMs }: Expectation,
  challenge: TpmChallenge | undefined,
): Promise<Result<Attested, EvidenceFailure>> {
  if (challenge === undefined) return invalid("the challenge was not made for a TPM");
  const expected = hmac(Buffer.from(challenge.secret, "base64"), Buffer.from(binding));
  const given = Buffer.from(mac, "base64");
  if (given.length !== expected.length || !timingSafeEqual(given, expected))
    return invalid("the TPM has not activated this challenge's credential");
  const spki = Buffer.from(challenge.endorsementKey, "base64");
  const [machine, key] = [hashedId("tpm", spki), [sha256Hex(spki)]];
  if (authorities === undefined) return ok(attested(machine, { key }));
  if (certificate === undefined) return invalid("the TPM has no endorsement certificate");
  const leaf = readX509(certificate);
  const path = await verifyPath(leaf, [], authorities, nowMs);
  if (!path.ok) return invalid(`the endorsement certificate is rejected: ${path.error}`);
  if (!spki.equals(Buffer.from(leaf.publicKey.rawData)))
    return invalid("the endorsement certificate is another TPM's");
  const serial = leaf.serialNumber.toLowerCase().replace(/^(?:00)+(?=.)/, "");
  return ok(attested(machine, { key, serial: [serial], issuer: [leaf.issuer] }));
}
