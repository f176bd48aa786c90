// Reads a TLS client's certificate and chain. Formats the certificate as one x-forwarded-client-cert
// element, as Envoy does for Istio's gateways (SANITIZE_SET with cert, subject, uri and dns).
import type { X509Certificate } from "node:crypto";
import type { CertificateFacts } from "../../base/net/tls-settings.ts";
import { isBun } from "../sys/runtime.ts";

/**
 * Length limit for the subject and names. Beyond it only the hash is sent, so an app that checks a
 * name denies the request.
 */
const NAMES_CHARS_MAX = 2_048;

export function describeCertificate(certificate: X509Certificate): string {
  const hash = `Hash=${certificate.fingerprint256.replaceAll(":", "").toLowerCase()}`;
  const pem = `Cert="${encodeURIComponent(`${certificate.toString().trimEnd()}\n`)}"`;
  if (!isBun) return `${hash};${pem}`; // Deno does not escape names, so one name could pass for another
  const names = alternativeNames(certificate.subjectAltName);
  const of = (kind: string) => names.flatMap(([is, name]) => (is === kind ? quoted(name) : []));
  const uris = of("URI");
  const fields = [
    `Subject="${distinguishedName(certificate.subject)}"`,
    ...(uris.length === 0 ? ["URI="] : uris.map((uri) => `URI=${uri}`)),
    ...of("DNS").map((name) => `DNS=${name}`),
  ].join(";");
  if (fields.length > NAMES_CHARS_MAX) return hash;
  return `${hash};${pem};${fields}`;
}

export const certificateFacts = (certificate: X509Certificate): CertificateFacts => ({
  issuer: distinguishedName(certificate.issuer),
  serial: certificate.serialNumber.toLowerCase(),
  sha1: certificate.fingerprint.replaceAll(":", "").toLowerCase(),
  fromMs: Date.parse(certificate.validFrom),
  untilMs: Date.parse(certificate.validTo),
});

/** Parses the runtime's SAN text, in which commas within a name are escaped. */
function alternativeNames(text = ""): (readonly [kind: string, name: string])[] {
  return text.split(", ").flatMap((entry) => {
    const [, kind, name] = /^(URI|DNS):(.*)$/s.exec(entry) ?? [];
    if (kind === undefined || name === undefined) return [];
    return [[kind, name.startsWith('"') ? String(JSON.parse(name)) : name]];
  });
}

/** Quotes or percent-encodes the characters that would end the element or the header field. */
function quoted(name: string): string {
  const safe = name.replace(/[^\x20-\x7e]/gu, (char) => encodeURIComponent(char));
  return /[,;="\\ ]/.test(safe) ? `"${safe.replace(/["\\]/g, "\\$&")}"` : safe;
}

/**
 * Formats per RFC 2253: the last part first, non-ASCII bytes in hex. The runtime has escaped the
 * rest, and puts each part on its own line.
 */
function distinguishedName(subject = ""): string {
  const parts = subject.split("\n").reverse();
  return parts
    .map((part) => part.split(" + ").reverse().join("+"))
    .join(",")
    .replace(/[^\x20-\x7e]/gu, hexOf);
}
const hexOf = (char: string): string =>
  [...Buffer.from(char)]
    .map((byte) => `\\${byte.toString(16).padStart(2, "0").toUpperCase()}`)
    .join("");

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
