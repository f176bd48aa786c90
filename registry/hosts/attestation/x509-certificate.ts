// Verifies a machine's X.509 certificate (RFC 5280) under a rule's CAs, and its key's signature.

import { createPublicKey, verify } from "node:crypto";
import type { X509Certificate } from "@peculiar/x509";
import type { Evidence } from "#agent/api/messages/attestation.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { findPath } from "#agent/pki/certification-path.ts";
import { readPem } from "#agent/pki/pem.ts";
import { x509 } from "#agent/pki/x509-package.ts";
import {
  type Attested,
  attested,
  type EvidenceFailure,
  type Expectation,
  hashedId,
  invalid,
} from "./attested.ts";

const TLS_PURPOSES = ["1.3.6.1.5.5.7.3.1", "1.3.6.1.5.5.7.3.2"];
const PEM_BLOCK = /-----BEGIN ([A-Z ]+)-----[^-]+-----END \1-----/g;

export type Authorities = readonly X509Certificate[];

/** Throws if the text is no certificate. */
export function readX509(pem: string): X509Certificate {
  const der = readPem(pem, "CERTIFICATE");
  if (der === undefined) throw new Error("it has a PEM block that is no certificate");
  return new x509.X509Certificate(der);
}

const isRoot = ({ subject, issuer }: X509Certificate): boolean => subject === issuer;
const isCa = (one: X509Certificate): boolean =>
  one.getExtension(x509.BasicConstraintsExtension)?.ca === true;

/** Throws unless the text has only CAs, each with its issuers up to a root. */
export function readAuthorities(text: string): Authorities {
  const all = (text.match(PEM_BLOCK) ?? []).map(readX509);
  if (all.length === 0) throw new Error("it has no certificate in PEM");
  for (const one of all) {
    if (!isCa(one)) throw new Error(`${one.subject} is no CA`);
    if (!all.some(({ subject }) => subject === one.issuer))
      throw new Error(`it lacks ${one.issuer}, which issued ${one.subject}`);
  }
  return all;
}

/**
 * The path must include one of the lowest authorities. A rule with a root and its intermediate for
 * machines therefore admits nothing from that root's other intermediates.
 */
export async function verifyPath(
  leaf: X509Certificate,
  presented: readonly X509Certificate[],
  authorities: Authorities,
  nowMs: number,
): Promise<Result<void, string>> {
  if (isCa(leaf)) return err("it is a CA's");
  const path = await findPath(leaf, {
    roots: authorities,
    intermediates: [...authorities.filter((one) => !isRoot(one)), ...presented],
    trustDomain: "", // rejects every CA of a SPIFFE trust domain
    purposes: [],
    nowMs,
  });
  if (!path.ok) return path;
  const isLowest = (ca: X509Certificate): boolean =>
    authorities.includes(ca) &&
    !authorities.some((other) => other.issuer === ca.subject && !isRoot(other));
  return path.value.some(isLowest) ? ok(undefined) : err("untrusted_issuer");
}

/** Throws if a certificate is malformed. */
export async function verifyX509(
  { chain, signature }: Extract<Evidence, { method: "x509" }>,
  authorities: Authorities,
  { binding, nowMs }: Expectation,
): Promise<Result<Attested, EvidenceFailure>> {
  const [leafPem = "", ...others] = chain;
  const leaf = readX509(leafPem);
  const path = await verifyPath(leaf, others.map(readX509), authorities, nowMs);
  if (!path.ok) return invalid(`the certificate is rejected: ${path.error}`);
  const altNames = leaf.getExtension(x509.SubjectAlternativeNameExtension)?.names.items ?? [];
  // The mesh may share the company's root, and unprivileged apps hold its certificates' keys.
  if (altNames.some(({ type, value }) => type === "url" && /^spiffe:/i.test(value)))
    return invalid("the certificate has a SPIFFE ID, so it is a workload's and not a machine's");
  if (!maySign(leaf)) return invalid("the certificate is neither for TLS servers nor clients");
  const spki = Buffer.from(leaf.publicKey.rawData);
  const key = createPublicKey({ key: spki, format: "der", type: "spki" });
  const hash = key.asymmetricKeyType === "ed25519" ? null : "sha256";
  if (!verify(hash, Buffer.from(binding), key, Buffer.from(signature, "base64")))
    return invalid("the certificate's key has not signed this challenge");
  const field = (name: string): string[] => leaf.subjectName.getField(name);
  const dnsNames = altNames.flatMap(({ type, value }) => (type === "dns" ? value : []));
  return ok(
    attested(hashedId("x509", spki), {
      name: [...new Set([...field("CN"), ...dnsNames])],
      organization: field("O"),
      unit: field("OU"),
      issuer: [leaf.issuer],
      serial: [leaf.serialNumber],
    }),
  );
}

function maySign(leaf: X509Certificate): boolean {
  const usages = leaf.getExtension(x509.KeyUsagesExtension)?.usages;
  const purposes = leaf.getExtension(x509.ExtendedKeyUsageExtension)?.usages;
  return (
    (usages === undefined || (usages & x509.KeyUsageFlags.digitalSignature) !== 0) &&
    (purposes === undefined || TLS_PURPOSES.some((one) => purposes.includes(one)))
  );
}
