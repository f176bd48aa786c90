// Verifies certificate chains: the part of RFC 5280 path validation that SPIFFE X.509-SVIDs need
// (X509-SVID.md 4, 5). The TLS library checks chains too. This file covers data outside TLS
// (manifests, server responses) and the rules that TLS does not check. Chains are untrusted input,
// so all work is bounded and nothing throws.
import type * as X509 from "@peculiar/x509";
import { BoundedMap } from "#agent/base/bounded-map.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { checkIdentity, type IdentityRefusal, rootOf } from "#agent/io/trust-anchor.ts";
import { certificateOf } from "./certificate-cache.ts";
import { findPath, type Path, type PathRefusal } from "./certification-path.ts";
import { CHAIN_LENGTH_MAX } from "./chain-length.ts";
import type { TrustRoots } from "./trust-bundle.ts";
import { onlySpiffeId, SAN_OID } from "./x509.ts";
import { x509 } from "./x509-package.ts";

export type ChainRefusal =
  | PathRefusal
  | IdentityRefusal
  | "no_certificate"
  | "not_spiffe"
  | "leaf_is_ca";

export type LeafUse = "server" | "client" | "any";

interface VerifiedChain {
  readonly identity: string;
  readonly fromMs: number;
  readonly untilMs: number;
}

const VERIFIED_MAX = 4;
/**
 * LRU cache of verified chains with their validity periods. A server signs every change with the
 * same chain for hours, and parsing it takes longer than the rest of applying a change. There are
 * several entries because the agent's own identities are renewed between changes.
 */
const verified = new BoundedMap<string, VerifiedChain>(VERIFIED_MAX);

/** Returns the leaf's SPIFFE ID, or the first rule that is violated. */
export async function verifyChain(
  chainPem: readonly string[],
  trust: TrustRoots,
  nowMs: number,
  use: LeafUse = "any",
): Promise<Result<string, ChainRefusal>> {
  if (chainPem.length > CHAIN_LENGTH_MAX) return err("chain_too_long");
  const cacheKey = JSON.stringify([chainPem, trust.roots, trust.trustDomain, use]);
  const known = verified.get(cacheKey);
  if (known !== undefined && known.fromMs <= nowMs && nowMs <= known.untilMs) {
    verified.set(cacheKey, known);
    return ok(known.identity);
  }
  const chain = readCertificates(chainPem);
  const roots = readCertificates(trust.roots.map(rootOf));
  if (chain === undefined || roots === undefined) return err("malformed");
  const [leaf, ...intermediates] = chain;
  if (leaf === undefined) return err("no_certificate");
  try {
    const { trustDomain } = trust;
    const purposes = purposesOf(leaf, use);
    const path = await findPath(leaf, { intermediates, roots, trustDomain, purposes, nowMs });
    if (!path.ok) return path;
    const identity = checkLeaf(leaf, trust, purposes);
    if (!identity.ok) return identity;
    verified.set(cacheKey, { identity: identity.value, ...validity(path.value) });
    return identity;
  } catch {
    return err("malformed"); // The ASN.1 reader parses keys and names lazily, and throws on malformed ones.
  }
}

export interface CertificateFacts {
  /** Undefined if the certificate is not an X.509-SVID. */
  readonly identity: string | undefined;
  readonly notBeforeMs: number;
  readonly notAfterMs: number;
  readonly serial: string;
}

/** Parses a certificate without verifying it. */
export function readCertificate(pem: string): CertificateFacts | undefined {
  const certificate = readCertificates([pem])?.[0];
  if (certificate === undefined) return undefined;
  return {
    identity: onlySpiffeId(certificate.getExtensions(SAN_OID)),
    notBeforeMs: certificate.notBefore.getTime(),
    notAfterMs: certificate.notAfter.getTime(),
    serial: certificate.serialNumber,
  };
}

function readCertificates(pems: readonly string[]): X509.X509Certificate[] | undefined {
  try {
    return pems.map(certificateOf);
  } catch {
    return undefined; // Not a valid certificate.
  }
}

/** For "any", the CAs must allow each TLS purpose that the leaf has. */
function purposesOf(leaf: X509.X509Certificate, use: LeafUse): readonly string[] {
  const { serverAuth, clientAuth } = x509.ExtendedKeyUsage;
  if (use !== "any") return [use === "server" ? serverAuth : clientAuth];
  const listed = leaf.getExtension(x509.ExtendedKeyUsageExtension)?.usages;
  const own = [serverAuth, clientAuth].filter((purpose) => listed?.includes(purpose));
  return own.length > 0 ? own : [serverAuth, clientAuth];
}

function checkLeaf(
  leaf: X509.X509Certificate,
  trust: TrustRoots,
  purposes: readonly string[],
): Result<string, ChainRefusal> {
  if (leaf.getExtension(x509.BasicConstraintsExtension)?.ca === true) return err("leaf_is_ca");
  const identity = onlySpiffeId(leaf.getExtensions(SAN_OID));
  if (identity === undefined) return err("not_spiffe");
  const issuer = checkIdentity(identity, { raw: new Uint8Array(leaf.rawData) }, trust);
  if (!issuer.ok) return issuer;
  const usages = leaf.getExtension(x509.KeyUsagesExtension)?.usages;
  const signing = x509.KeyUsageFlags.keyCertSign | x509.KeyUsageFlags.cRLSign;
  if (
    usages === undefined ||
    (usages & x509.KeyUsageFlags.digitalSignature) === 0 ||
    usages & signing
  )
    return err("wrong_key_usage");
  const listed = leaf.getExtension(x509.ExtendedKeyUsageExtension)?.usages;
  if (listed !== undefined && !purposes.every((purpose) => listed.includes(purpose)))
    return err("wrong_key_usage");
  return ok(identity);
}

/** The period in which every certificate of the path is valid. */
const validity = (path: Path): { fromMs: number; untilMs: number } => ({
  fromMs: Math.max(...path.map((certificate) => certificate.notBefore.getTime())),
  untilMs: Math.min(...path.map((certificate) => certificate.notAfter.getTime())),
});
