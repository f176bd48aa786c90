// Decides whether a TLS peer's certificate is valid under Deno (tls-over-streams.ts). It verifies
// the chain of a resumed session again, and reports expiry as CERT_HAS_EXPIRED.
import { X509Certificate } from "node:crypto";
import type { TLSSocket } from "node:tls";
import type { PeerCertificate } from "./tls-stream.ts";

export type TlsError = Error & { code?: string };
const CHAIN_LENGTH_MAX = 4;

/**
 * Returns undefined if the chain is valid, and never unless node:tls agrees. `roots` are the PEM
 * roots for an accepted connection.
 */
export function verdictOf(socket: TLSSocket, roots = ""): TlsError | undefined {
  const presented = socket.isSessionReused() ? socket.getPeerX509Certificate() : undefined;
  const isUntrusted = presented !== undefined && !chainsToRoot(presented, roots);
  if (socket.authorized && !isUntrusted) return undefined;
  const found = socket.authorizationError as unknown as { code?: string } | string | undefined;
  const code =
    (typeof found === "string" ? found : found?.code) ?? "UNABLE_TO_VERIFY_LEAF_SIGNATURE";
  const error = (text: string): TlsError => Object.assign(new Error(text), { code: text });
  // Deno reports an expired certificate as having an unverifiable signature.
  const certificate = certificateOf(socket);
  const mayBeExpired = code === "UNABLE_TO_VERIFY_LEAF_SIGNATURE" && certificate !== undefined;
  return error(mayBeExpired && isOutOfValidity(certificate) ? "CERT_HAS_EXPIRED" : code);
}

interface Dated extends PeerCertificate {
  readonly validFrom: string;
}
export const certificateOf = (socket: TLSSocket): Dated | undefined =>
  socket.getPeerX509Certificate() as unknown as Dated | undefined;
const isOutOfValidity = ({ validFrom, validTo }: Dated): boolean =>
  !(Date.parse(validFrom) <= Date.now() && Date.now() < Date.parse(validTo));

/**
 * Verifies the chain of a resumed session against the PEM `roots`. Deno marks every resuming client
 * as "authorized". It does so even for another listener's session, whose certificate was requested
 * but never verified. The client proved possession of the leaf's key in its full handshake.
 */
export function chainsToRoot(leaf: X509Certificate, roots: string): boolean {
  const trusted = (
    roots.match(/-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/g) ?? []
  ).map((pem) => new X509Certificate(pem));
  let at = leaf;
  for (let length = 1; length <= CHAIN_LENGTH_MAX; length++) {
    if (!isCurrentlyValid(at)) return false;
    const signed = at;
    if (trusted.some((root) => isIssuer(root, signed))) return true;
    const issuer = at.issuerCertificate;
    if (issuer === undefined || !isIssuer(issuer, at)) return false;
    at = issuer;
  }
  return false;
}

const isIssuer = (issuer: X509Certificate, of: X509Certificate): boolean =>
  issuer.ca && of.checkIssued(issuer) && of.verify(issuer.publicKey);

const isCurrentlyValid = ({ validFrom, validTo }: X509Certificate): boolean =>
  Date.parse(validFrom) <= Date.now() && Date.now() < Date.parse(validTo);
