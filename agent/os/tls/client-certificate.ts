// Reads a TLS client's certificate and chain. Formats the certificate as one x-forwarded-client-cert
// element, as Envoy does for Istio's gateways (SANITIZE_SET with cert, subject, uri and dns).

import type { X509Certificate } from "node:crypto";
import { unlessThrown } from "#agent/base/errors.ts";
import type {
  CertificateDetails,
  CertificateFacts,
  TlsDetails,
} from "#agent/base/net/tls-settings.ts";
import {
  alternativeNames,
  attributeValues,
  distinguishedName,
  extensionOids,
} from "./trust/certificate-names.ts";
import { fieldsOf } from "./trust/der.ts";

/**
 * Length limit for the subject and names. Beyond it only the hash is sent, so an app that checks a
 * name denies the request.
 */
const NAMES_CHARS_MAX = 2_048;

export function describeCertificate(certificate: X509Certificate): string {
  const hash = `Hash=${certificate.fingerprint256.replaceAll(":", "").toLowerCase()}`;
  const pem = `Cert="${encodeURIComponent(`${certificate.toString().trimEnd()}\n`)}"`;
  // A server that skips verification admits any certificate.
  const names = unlessThrown(() => describeNames(certificate.raw));
  return names === undefined || names.length > NAMES_CHARS_MAX ? hash : `${hash};${pem};${names}`;
}

function describeNames(der: Uint8Array): string {
  const { subject, extensions } = fieldsOf(der);
  const uris = alternativeNames(extensions, "URI");
  return [
    `Subject="${distinguishedName(subject)}"`,
    ...(uris.length === 0 ? ["URI="] : uris.map((uri) => `URI=${quoted(uri)}`)),
    ...alternativeNames(extensions, "DNS").map((name) => `DNS=${quoted(name)}`),
  ].join(";");
}

export const certificateFacts = (certificate: X509Certificate): CertificateFacts => ({
  issuer: unlessThrown(() => distinguishedName(fieldsOf(certificate.raw).issuer)) ?? "",
  serial: certificate.serialNumber.toLowerCase(),
  sha1: certificate.fingerprint.replaceAll(":", "").toLowerCase(),
  fromMs: Date.parse(certificate.validFrom),
  untilMs: Date.parse(certificate.validTo),
});

/** Bounds the cost of a client's chain. */
const DETAILED_CHAIN_LENGTH_MAX = 8;

/** Takes DER, with the peer's leaf first. A malformed certificate counts as absent. */
export function describeCertificates(
  local: Uint8Array | undefined,
  peerChain: readonly Uint8Array[],
  isValidated: boolean,
): Omit<TlsDetails, "version" | "cipher"> {
  const [peer, ...issuers] = peerChain.slice(0, DETAILED_CHAIN_LENGTH_MAX).map(certificateDetails);
  // The runtime appends the trusted root, which the peer did not send.
  const intermediates = issuers.filter((ca) => ca?.subject !== ca?.issuer);
  return {
    local: local && certificateDetails(local),
    peer,
    issuer: isValidated ? issuers[0] : undefined,
    chainPem: [peer, ...intermediates].map((certificate) => certificate?.pem).join(""),
  };
}

const certificateDetails = (der: Uint8Array): CertificateDetails | undefined =>
  unlessThrown(() => {
    const certificate = new (process.getBuiltinModule("node:crypto").X509Certificate)(der);
    const { subject, extensions } = fieldsOf(der);
    return {
      ...certificateFacts(certificate),
      sha256: certificate.fingerprint256.replaceAll(":", "").toLowerCase(),
      pem: `${certificate.toString().trimEnd()}\n`,
      subject: distinguishedName(subject),
      commonNames: attributeValues(subject, "CN"),
      organizations: attributeValues(subject, "O"),
      uris: alternativeNames(extensions, "URI"),
      dnsNames: alternativeNames(extensions, "DNS"),
      extensionOids: extensionOids(extensions),
    };
  });

/** Quotes or percent-encodes the characters that would end the element or the header field. */
function quoted(name: string): string {
  const safe = name.replace(/[^\x20-\x7e]/gu, (char) => encodeURIComponent(char));
  return /[,;="\\ ]/.test(safe) ? `"${safe.replace(/["\\]/g, "\\$&")}"` : safe;
}

export interface ChainCertificate {
  readonly valid_to: string;
  /** DER. */
  readonly raw: Uint8Array;
  readonly issuerCertificate?: ChainCertificate;
}

/** BoringSSL's limit. */
const CHAIN_LENGTH_MAX = 100;

/** Leaf first. */
export function chainOf(leaf: ChainCertificate | undefined): ChainCertificate[] {
  const chain: ChainCertificate[] = [];
  let at = leaf;
  // A root is its own issuer.
  while (at?.raw !== undefined && at !== chain.at(-1) && chain.length <= CHAIN_LENGTH_MAX) {
    chain.push(at);
    at = at.issuerCertificate;
  }
  return chain;
}
