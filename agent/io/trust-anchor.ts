// Decides which identities a certificate under a trusted root may have (ADR 135). Other CAs can
// share that root, so the servers also sign each certificate with an endorsement key.
//
// A trust anchor is PEM text: the root's CERTIFICATE, then the endorsement's PUBLIC KEY (Ed25519).
// TLS libraries skip the second block. A root without it endorses nothing.
// This file is not in agent/pki/, because agent/os/ needs it too.
import { BoundedMap } from "#agent/base/bounded-map.ts";
import { err, ok, type Result } from "#agent/base/result.ts";

/** Loaded on first use, to keep it out of startup. */
const crypto = () => process.getBuiltinModule("node:crypto");

/** Policies find a namespace anywhere in a SPIFFE ID's path. */
const SYSTEM_PATH = "/ns/ironmesh-system/";
/** An Ed25519 SubjectPublicKeyInfo up to its key (RFC 8410 4). These 12 bytes are 16 characters. */
const KEY_HEAD = "MCowBQYDK2VwAyEA";
const ANCHOR = new RegExp(
  String.raw`^\s*(-----BEGIN CERTIFICATE-----([A-Za-z0-9+/=\s]+)-----END CERTIFICATE-----\s*)` +
    String.raw`(?:-----BEGIN PUBLIC KEY-----\n${KEY_HEAD}([A-Za-z0-9+/]{43}=)\n-----END PUBLIC KEY-----\s*)?$`,
);
const KEY_BYTES = 32;
export const ENDORSEMENT_SIGNATURE_BYTES = 64;
/**
 * DER of a leaf's last extension, up to an OCTET STRING of the public key and the signature. The
 * signature covers all earlier bytes of the TBSCertificate. The OID is a UUID in Microsoft's arc for
 * them, which needs no registration:
 * 1.2.840.113556.1.8000.2554.31646.12413.20414.18716.48387.9512552.2065979.
 */
export const ENDORSEMENT_HEAD =
  "30818606202a864886f71401be40937a81f71ee07d819f3e81921c82fa0384c4cc68fe8c3b04620460";

/** Istio's form only, so that no further path segment can name a second namespace. */
const FOREIGN_ID = /^spiffe:\/\/[^/]+\/ns\/([a-z0-9-]{1,63})\/sa\/[\w.-]{1,253}$/;
/** Leaves whose endorsement has a valid signature, by the SHA-256 of their DER. */
const verifiedLeaves = new BoundedMap<string, true>(1_024);

export type IdentityRefusal = "wrong_trust_domain" | "not_endorsed" | "untrusted_namespace";

export interface IdentityTrust {
  readonly trustDomain: string;
  /** Trust anchors. */
  readonly roots: readonly string[];
  /** The namespaces in which other CAs may issue identities. Absent: only the mesh's leaves are valid. */
  readonly trustedNamespaces?: readonly string[] | undefined;
}

/**
 * Checks the SPIFFE ID of a leaf whose chain is already verified, and returns its issuer. The first
 * check of an endorsed leaf costs one Ed25519 verification.
 */
export function checkIdentity(
  identity: string,
  leaf: { readonly raw: Uint8Array },
  { trustDomain, roots, trustedNamespaces }: IdentityTrust,
): Result<"mesh" | "foreign", IdentityRefusal> {
  if (!identity.startsWith(`spiffe://${trustDomain}/`)) return err("wrong_trust_domain");
  if (isEndorsed(leaf.raw, roots)) return ok("mesh");
  if (identity.includes(SYSTEM_PATH)) return err("not_endorsed");
  if (trustedNamespaces === undefined) return err("not_endorsed");
  return isInNamespaces(identity, trustedNamespaces) ? ok("foreign") : err("untrusted_namespace");
}

/** Whether a SPIFFE ID has Istio's form, and one of these namespaces. */
export function isInNamespaces(identity: string, namespaces: readonly string[]): boolean {
  const [, namespace] = FOREIGN_ID.exec(identity) ?? [];
  return namespace !== undefined && namespaces.includes(namespace);
}

/** Whether the key of one of these anchors has signed the certificate. */
export function isEndorsed(leafDer: Uint8Array, anchors: readonly string[]): boolean {
  const found = readEndorsement(leafDer);
  if (found === undefined || !anchors.some((anchor) => parseAnchor(anchor)?.key?.equals(found.key)))
    return false;
  const digest = crypto().hash("sha256", leafDer, "base64");
  if (verifiedLeaves.get(digest)) return true;
  const jwk = { kty: "OKP", crv: "Ed25519", x: found.key.toString("base64url") };
  const key = crypto().createPublicKey({ key: jwk, format: "jwk" });
  const isValid = crypto().verify(null, found.signed, key, found.signature);
  if (isValid) verifiedLeaves.set(digest, true);
  return isValid;
}

function readEndorsement(leafDer: Uint8Array) {
  const der = Buffer.from(leafDer);
  // The certificate and its TBSCertificate are SEQUENCEs whose lengths have two bytes.
  if (der.length < 8 || der.readUInt16BE(0) !== 0x3082 || der.readUInt16BE(4) !== 0x3082)
    return undefined;
  const end = 8 + der.readUInt16BE(6);
  const signatureAt = end - ENDORSEMENT_SIGNATURE_BYTES;
  const keyAt = signatureAt - KEY_BYTES;
  const headAt = keyAt - ENDORSEMENT_HEAD.length / 2;
  if (headAt < 8 || end > der.length || der.toString("hex", headAt, keyAt) !== ENDORSEMENT_HEAD)
    return undefined;
  return {
    key: der.subarray(keyAt, signatureAt),
    signed: der.subarray(4, signatureAt),
    signature: der.subarray(signatureAt, end),
  };
}

/** `key` has the 32 bytes of the public endorsement key. */
export function writeAnchor(rootPem: string, key: Uint8Array | undefined): string {
  if (key === undefined) return rootPem;
  const base64 = KEY_HEAD + Buffer.from(key).toString("base64");
  return `${rootPem.trimEnd()}\n-----BEGIN PUBLIC KEY-----\n${base64}\n-----END PUBLIC KEY-----\n`;
}

function parseAnchor(anchor: string) {
  const [, rootPem, root = "", key] = ANCHOR.exec(anchor) ?? [];
  if (rootPem === undefined) return undefined;
  return {
    rootPem,
    der: Buffer.from(root, "base64"),
    key: key === undefined ? undefined : Buffer.from(key, "base64"),
  };
}

/** The root's PEM alone, as programs outside the mesh expect it. Empty if the anchor is malformed. */
export const rootOf = (anchor: string): string => parseAnchor(anchor)?.rootPem ?? "";

/** Splits concatenated anchors. */
export const splitAnchors = (pem: string): string[] => pem.split(/(?=-----BEGIN CERTIFICATE)/);

/**
 * Hex SHA-256 of the root's DER and the key's 32 bytes, which join tokens and logins pin. Undefined
 * if the anchor is malformed.
 */
export function sha256OfAnchor(anchor: string): string | undefined {
  const { der, key = "" } = parseAnchor(anchor) ?? {};
  return der && crypto().createHash("sha256").update(der).update(key).digest("hex");
}

/**
 * Pairs each certificate of a server's PEM chain with the key that its leaf names. Nothing is
 * verified: trust only a result whose hash is pinned.
 */
export function claimedAnchors(chainPem: readonly string[]): string[] {
  const leaf = parseAnchor(chainPem[0] ?? "");
  const key = leaf && readEndorsement(leaf.der)?.key;
  return chainPem.map((pem) => writeAnchor(pem, key));
}
