// Builds and validates the path from a leaf to a trusted root (RFC 5280 6.1). As in TLS,
// the certificates after the leaf may come in any order, and unused ones are ignored (RFC 8446
// 4.4.2). A root that only the chain contains is not trusted.
import type { X509Certificate } from "@peculiar/x509";
import { err, ok, type Result } from "#agent/base/result.ts";
import { CHAIN_LENGTH_MAX } from "./chain-length.ts";
import {
  checkNameConstraints,
  NAME_CONSTRAINTS_OID,
  type NameRefusal,
} from "./name-constraints.ts";
import { SAN_OID } from "./x509.ts";
import { x509 } from "./x509-package.ts";

export type PathRefusal =
  | NameRefusal
  | "malformed"
  | "chain_too_long"
  | "untrusted_issuer"
  | "bad_signature"
  | "expired"
  | "not_yet_valid"
  | "wrong_trust_domain"
  | "issuer_is_no_ca"
  | "wrong_key_usage"
  | "wrong_issuer_purpose"
  | "path_too_long"
  | "unknown_critical_extension"
  | "weak_algorithm"
  | "weak_key";

/** The leaf first, the root last. */
export type Path = readonly X509Certificate[];

export interface PathRequest {
  readonly intermediates: readonly X509Certificate[];
  readonly roots: readonly X509Certificate[];
  readonly trustDomain: string;
  /** OIDs that every CA with an extended key usage must list. */
  readonly purposes: readonly string[];
  readonly nowMs: number;
}

/**
 * Returns the path, or the first rule that it violates. Like BoringSSL, it prefers a root to an
 * intermediate, ends only at a self-signed root, and never backtracks. Throws on a malformed
 * extension.
 */
export async function findPath(
  leaf: X509Certificate,
  request: PathRequest,
): Promise<Result<Path, PathRefusal>> {
  const path = [leaf];
  let last = leaf;
  while (path.length < CHAIN_LENGTH_MAX) {
    const roots = request.roots.filter((one) => isSelfSigned(one) && isNamedIssuer(one, last));
    if (roots.length > 0) return endAtRoot(path, roots, request);
    const issuer = request.intermediates.find(
      (one) => !path.includes(one) && isNamedIssuer(one, last),
    );
    if (issuer === undefined || isSelfSigned(issuer)) return err("untrusted_issuer");
    path.push(issuer);
    last = issuer;
  }
  return err("chain_too_long");
}

/** Tries each root, because a renewed root has the name and the key of the expired one. */
async function endAtRoot(
  below: Path,
  roots: readonly X509Certificate[],
  request: PathRequest,
): Promise<Result<Path, PathRefusal>> {
  let first: PathRefusal | undefined;
  for (const root of roots) {
    const path = [...below, root];
    const refusal = (await checkSignatures(below, root)) ?? checkPath(path, request);
    if (refusal === undefined) return ok(path);
    first ??= refusal;
  }
  return err(first ?? "untrusted_issuer");
}

const isSelfIssued = ({ subject, issuer }: X509Certificate): boolean => subject === issuer;

const isSelfSigned = (one: X509Certificate): boolean => isNamedIssuer(one, one);

function isNamedIssuer(issuer: X509Certificate, of: X509Certificate): boolean {
  if (issuer.subject !== of.issuer) return false;
  const wanted = of.getExtension(x509.AuthorityKeyIdentifierExtension)?.keyId;
  const actual = issuer.getExtension(x509.SubjectKeyIdentifierExtension)?.keyId;
  return wanted === undefined || actual === undefined || wanted === actual;
}

const STRONG_HASH_BYTES: Readonly<Record<string, number>> = {
  "SHA-256": 32,
  "SHA-384": 48,
  "SHA-512": 64,
};
const RSA_BITS_MIN = 2_048;

/**
 * Starts at the root, so that only certified keys are used. The root's own signature is not
 * checked: an old root may be self-signed with SHA-1.
 */
async function checkSignatures(
  below: Path,
  root: X509Certificate,
): Promise<PathRefusal | undefined> {
  let { publicKey } = root;
  for (const certificate of below.toReversed()) {
    if (!hasStrongAlgorithm(certificate)) return "weak_algorithm";
    if (isWeak(publicKey) || isWeak(certificate.publicKey)) return "weak_key";
    if (!(await certificate.verify({ publicKey, signatureOnly: true }))) return "bad_signature";
    publicKey = certificate.publicKey;
  }
  return undefined;
}

/** Both runtimes accept RSA-PSS only with a salt as long as the hash. */
function hasStrongAlgorithm({ signatureAlgorithm: algorithm }: X509Certificate): boolean {
  const bytes = STRONG_HASH_BYTES[algorithm.hash?.name];
  if (bytes === undefined) return "name" in algorithm && algorithm.name === "Ed25519";
  return !("saltLength" in algorithm) || algorithm.saltLength === bytes;
}

const isWeak = ({ algorithm }: X509Certificate["publicKey"]): boolean =>
  "modulusLength" in algorithm && Number(algorithm.modulusLength) < RSA_BITS_MIN;

function checkPath(path: Path, request: PathRequest): PathRefusal | undefined {
  for (const [at, certificate] of path.entries()) {
    const below = path.slice(1, at).filter((one) => !isSelfIssued(one)).length;
    const refusal =
      checkExtensions(certificate) ??
      (at === 0 ? undefined : checkIssuer(certificate, below, request));
    if (refusal !== undefined) return refusal;
  }
  return checkNameConstraints(path) ?? checkTimes(path, request.nowMs);
}

const POLICY_CONSTRAINTS_OID = "2.5.29.36";
const KNOWN_CRITICAL: ReadonlySet<string> = new Set([
  SAN_OID,
  NAME_CONSTRAINTS_OID,
  "2.5.29.15", // keyUsage
  "2.5.29.19", // basicConstraints
  "2.5.29.32", // certificatePolicies: the mesh accepts any policy
  "2.5.29.37", // extKeyUsage
]);

function checkExtensions({ extensions }: X509Certificate): PathRefusal | undefined {
  // RFC 5280 4.2: no extension twice.
  if (new Set(extensions.map(({ type }) => type)).size < extensions.length) return "malformed";
  // BoringSSL enforces policy constraints even if they are not marked as critical.
  const isUnknown = extensions.some(
    ({ critical, type }) =>
      (critical || type === POLICY_CONSTRAINTS_OID) && !KNOWN_CRITICAL.has(type),
  );
  return isUnknown ? "unknown_critical_extension" : undefined;
}

/** `below` counts the intermediates between this issuer and the leaf that are not self-issued. */
function checkIssuer(
  issuer: X509Certificate,
  below: number,
  { trustDomain, purposes }: PathRequest,
): PathRefusal | undefined {
  const constraints = issuer.getExtension(x509.BasicConstraintsExtension);
  if (constraints?.ca !== true) return "issuer_is_no_ca";
  if (constraints.pathLength !== undefined && below > constraints.pathLength)
    return "path_too_long";
  const usages = issuer.getExtension(x509.KeyUsagesExtension)?.usages;
  if (usages !== undefined && (usages & x509.KeyUsageFlags.keyCertSign) === 0)
    return "wrong_key_usage";
  // As in the TLS libraries, anyExtendedKeyUsage does not replace a purpose.
  const allowed = issuer.getExtension(x509.ExtendedKeyUsageExtension)?.usages;
  if (allowed !== undefined && !purposes.every((purpose) => allowed.includes(purpose)))
    return "wrong_issuer_purpose";
  // X509-SVID 3.1: if a signing certificate has a SPIFFE ID, it is that of its trust domain, and it
  // signs only for that domain.
  for (const san of issuer.getExtensions(x509.SubjectAlternativeNameExtension)) {
    const uris = san.names.items.filter(
      (name) => name.type === "url" && name.value.startsWith("spiffe://"),
    );
    if (uris.some((uri) => uri.value !== `spiffe://${trustDomain}`)) return "wrong_trust_domain";
  }
  return undefined;
}

function checkTimes(path: Path, nowMs: number): PathRefusal | undefined {
  for (const certificate of path) {
    if (nowMs < certificate.notBefore.getTime()) return "not_yet_valid";
    if (nowMs > certificate.notAfter.getTime()) return "expired";
  }
  return undefined;
}
