// A fast DER (X.690) writer for leaf certificates (RFC 5280 4.1) and the agent's own CSRs (RFC
// 2986). A burst of joins needs hundreds of them a second, and the ASN.1 library takes 14 ms per
// pair. leaf-der.test.ts checks both against that library's output. This file parses no
// DER: it recognises a CSR by writing it again and comparing the bytes.
import {
  createHash,
  createPrivateKey,
  createPublicKey,
  type KeyObject,
  sign,
  verify,
} from "node:crypto";
import { ENDORSEMENT_HEAD, ENDORSEMENT_SIGNATURE_BYTES } from "#agent/io/trust-anchor.ts";

const hex = (text: string): Buffer => Buffer.from(text, "hex");

/** Tag, length and contents. The contents are shorter than 64 KiB. */
function element(tag: number, ...parts: readonly Uint8Array[]): Buffer {
  const size = parts.reduce((sum, { length }) => sum + length, 0);
  const length = size < 0x80 ? [size] : size < 0x100 ? [0x81, size] : [0x82, size >> 8, size & 255];
  return Buffer.concat([Uint8Array.of(tag, ...length), ...parts]);
}
const sequence = (...parts: readonly Uint8Array[]): Buffer => element(0x30, ...parts);

const ECDSA_WITH_SHA256 = "300a06082a8648ce3d040302";
/** `identifier` is the DER of the AlgorithmIdentifier (RFC 5758 3.2, RFC 4055 5). */
const SIGNATURE_ALGORITHMS = {
  "P-256": { hash: "sha256", identifier: ECDSA_WITH_SHA256 },
  "P-384": { hash: "sha384", identifier: "300a06082a8648ce3d040303" },
  RSA: { hash: "sha256", identifier: "300d06092a864886f70d01010b0500" },
} as const;
export type CaKeyType = keyof typeof SIGNATURE_ALGORITHMS;
/** O=Ironmesh */
const SUBJECT = "30133111300f060355040a130849726f6e6d657368";
/** A SubjectPublicKeyInfo of P-256, up to its uncompressed point. */
const P256_KEY_HEAD = "3059301306072a8648ce3d020106082a8648ce3d030107034200";
const P256_KEY_BYTES = 91;
const POINT_BYTES = 65;
const SUBJECT_ALT_NAME = "0603551d11";
const SUBJECT_KEY_IDENTIFIER = "0603551d0e";
const EXTENSION_REQUEST = "06092a864886f70d01090e";

const extension = (oid: string, value: Uint8Array): Buffer =>
  sequence(hex(oid), element(0x04, value));

/** A subjectAltName extension with one URI. */
export const uriExtension = (uri: string): Buffer =>
  extension(SUBJECT_ALT_NAME, sequence(element(0x86, Buffer.from(uri, "latin1"))));

const signed = (body: Uint8Array, signature: Uint8Array, algorithm = ECDSA_WITH_SHA256): Buffer =>
  sequence(body, hex(algorithm), element(0x03, hex("00"), signature));

export interface LeafParts {
  /** Hex of a positive number. */
  readonly serial: string;
  /** DER of the issuer's name. */
  readonly issuer: Uint8Array;
  /** DER of the leaf's name. */
  readonly subject: Uint8Array;
  readonly notBefore: Date;
  readonly notAfter: Date;
  /** SubjectPublicKeyInfo of a P-256 key, DER. */
  readonly publicKey: Uint8Array;
  /**
   * DER of each extension. The subject key identifier and `authorityKeyIdentifier` are appended to
   * them.
   */
  readonly extensions: readonly Uint8Array[];
  readonly authorityKeyIdentifier: Uint8Array;
  /** PKCS#8 PEM of the Ed25519 key that also signs the certificate: see trust-anchor.ts. */
  readonly endorsementKeyPem?: string | undefined;
}

/** The 32 bytes of the public key, from the PKCS#8 PEM of an Ed25519 key. */
export const publicEndorsementKey = (keyPem: string): Buffer =>
  Buffer.from(createPublicKey(keyPem).export({ format: "jwk" }).x ?? "", "base64url");

/** Parsing a key takes longer than signing with it, and a server has one key at a time. */
let latestEndorser: { keyPem: string; key: KeyObject; unsigned: Buffer[] } | undefined;

/** `unsigned` is the extension, with zeros in place of its signature. */
function parseEndorser(keyPem: string) {
  if (latestEndorser?.keyPem !== keyPem) {
    const signature = Buffer.alloc(ENDORSEMENT_SIGNATURE_BYTES);
    const unsigned = [hex(ENDORSEMENT_HEAD), publicEndorsementKey(keyPem), signature];
    latestEndorser = { keyPem, key: createPrivateKey(keyPem), unsigned };
  }
  return latestEndorser;
}

/** Returns the certificate, signed with the issuer's key. */
export function writeLeaf(parts: LeafParts, issuerKey: KeyObject, keyType: CaKeyType): Buffer {
  const { hash, identifier } = SIGNATURE_ALGORITHMS[keyType];
  const { endorsementKeyPem } = parts;
  const endorser = endorsementKeyPem === undefined ? undefined : parseEndorser(endorsementKeyPem);
  const keyId = createHash("sha1").update(parts.publicKey.subarray(-POINT_BYTES)).digest();
  const extensions = sequence(
    ...parts.extensions,
    extension(SUBJECT_KEY_IDENTIFIER, element(0x04, keyId)),
    parts.authorityKeyIdentifier,
    ...(endorser?.unsigned ?? []),
  );
  const body = sequence(
    hex("a003020102"), // version 3
    integer(parts.serial),
    hex(identifier),
    parts.issuer,
    sequence(time(parts.notBefore), time(parts.notAfter)),
    parts.subject,
    parts.publicKey,
    element(0xa3, extensions),
  );
  if (endorser !== undefined) {
    const signatureAt = body.length - ENDORSEMENT_SIGNATURE_BYTES;
    body.set(sign(null, body.subarray(0, signatureAt), endorser.key), signatureAt);
  }
  return signed(body, sign(hash, body, issuerKey), identifier);
}

/** Returns the signed CSR for one URI. `publicKey` is the SubjectPublicKeyInfo of a P-256 key, DER. */
export function writeCsr(uri: string, publicKey: Uint8Array, privateKey: KeyObject): Buffer {
  const body = csrBody(uri, publicKey);
  return signed(body, sign("sha256", body, privateKey));
}

function csrBody(uri: string, publicKey: Uint8Array): Buffer {
  const extensionRequest = sequence(
    hex(EXTENSION_REQUEST),
    element(0x31, sequence(uriExtension(uri))),
  );
  return sequence(hex("020100"), hex(SUBJECT), publicKey, element(0xa0, extensionRequest));
}

/**
 * Recognises a validly signed CSR in exactly the form that writeCsr() writes. Returns undefined if
 * the full parser is needed. Throws if the key is not a point on the curve.
 */
export function readOwnCsr(
  bytes: Uint8Array,
): { readonly uri: string; readonly publicKey: Uint8Array } | undefined {
  const der = Buffer.from(bytes);
  const keyAt = der.indexOf(hex(P256_KEY_HEAD));
  const uriAt = der.indexOf("spiffe://", keyAt + P256_KEY_BYTES);
  if (keyAt < 0 || uriAt < 0) return undefined;
  const publicKey = der.subarray(keyAt, keyAt + P256_KEY_BYTES);
  const uriEnd = uriAt + (der[uriAt - 1] ?? 0);
  const uri = der.toString("latin1", uriAt, uriEnd);
  const body = csrBody(uri, publicKey);
  const signature = der.subarray(uriEnd + hex(ECDSA_WITH_SHA256).length + 3);
  if (!der.equals(signed(body, signature))) return undefined;
  const key = createPublicKey({ key: publicKey, format: "der", type: "spki" });
  return verify("sha256", body, key, signature) ? { uri, publicKey } : undefined;
}

function integer(digits: string): Buffer {
  const least = BigInt(`0x${digits}`).toString(16);
  const whole = least.length % 2 === 0 ? least : `0${least}`;
  return element(0x02, hex(/^[89a-f]/.test(whole) ? `00${whole}` : whole));
}

/** RFC 5280 4.1.2.5: UTCTime up to 2049, then GeneralizedTime. */
function time(date: Date): Buffer {
  const digits = `${date.toISOString().replace(/\D/g, "").slice(0, 14)}Z`;
  return date.getUTCFullYear() < 2050
    ? element(0x17, Buffer.from(digits.slice(2)))
    : element(0x18, Buffer.from(digits));
}
