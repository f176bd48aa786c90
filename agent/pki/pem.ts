// Strict PEM (RFC 7468) reading and writing. Accepts only a single, size-limited block with the
// expected label.
import type { DetailedPeerCertificate, TLSSocket } from "node:tls";
import { sha256Hex } from "#agent/io/sha256.ts";
import { CHAIN_LENGTH_MAX } from "./chain-length.ts";

export type PemLabel = "CERTIFICATE" | "CERTIFICATE REQUEST" | "PRIVATE KEY";

/** A P-256 certificate of ours has about 700 bytes; foreign roots may be RSA with long names. */
export const PEM_BYTES_MAX = 16_384;

/** The DER inside, or undefined when `pem` is anything but one block of this label. */
export function readPem(pem: string, label: PemLabel): Uint8Array<ArrayBuffer> | undefined {
  if (pem.length > PEM_BYTES_MAX) return undefined;
  const text = pem.trim();
  const begin = `-----BEGIN ${label}-----`;
  const end = `-----END ${label}-----`;
  if (!text.startsWith(begin) || !text.endsWith(end)) return undefined;
  const base64 = text.slice(begin.length, text.length - end.length).replace(/\s+/g, "");
  if (base64.length === 0 || !/^[A-Za-z0-9+/]+={0,2}$/.test(base64)) return undefined;
  return new Uint8Array(Buffer.from(base64, "base64"));
}

export function writePem(der: Uint8Array | ArrayBuffer, label: PemLabel): string {
  const base64 = Buffer.from(der instanceof ArrayBuffer ? new Uint8Array(der) : der).toString(
    "base64",
  );
  const lines = base64.match(/.{1,64}/g) ?? [];
  return `-----BEGIN ${label}-----\n${lines.join("\n")}\n-----END ${label}-----\n`;
}

/** The hex SHA-256 of the certificate's DER. Undefined if the text is not a PEM certificate. */
export function sha256OfCertificate(certificatePem: string): string | undefined {
  const der = readPem(certificatePem, "CERTIFICATE");
  return der === undefined ? undefined : sha256Hex(der);
}

/** The certificates that the peer presented, leaf first, as PEM. They are not verified. */
export function readPeerChain(socket: TLSSocket, lengthMax = CHAIN_LENGTH_MAX): readonly string[] {
  const chain: string[] = [];
  // Under Deno, getPeerX509Certificate() links only the first issuer.
  let at: DetailedPeerCertificate | undefined = socket.getPeerCertificate(true);
  while (at?.raw !== undefined && chain.length < lengthMax) {
    chain.push(writePem(at.raw, "CERTIFICATE"));
    at = at.issuerCertificate === at ? undefined : at.issuerCertificate;
  }
  return chain;
}

/**
 * Returns the only URI of a SAN in node:tls format, or undefined. Quoted entries are rejected: they
 * can forge a separator, and ours never need quotes.
 */
export function uriIn(subjectAltName: string): string | undefined {
  if (subjectAltName.includes('"')) return undefined;
  const uris = subjectAltName.split(", ").filter((entry) => entry.startsWith("URI:"));
  return uris.length === 1 ? uris[0]?.slice(4) : undefined;
}
