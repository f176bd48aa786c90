// Decides whether a TLS peer's certificate is valid under Deno (tls-over-streams.ts). It verifies
// the chain of a resumed session again, and reports expiry as CERT_HAS_EXPIRED.

import { X509Certificate } from "node:crypto";
import type { TLSSocket } from "node:tls";
import { BoundedMap } from "#agent/base/bounded-map.ts";
import { CHAIN_LENGTH_MAX, verifyToRoot } from "#agent/io/native-chain.ts";
import { chainOf } from "./client-certificate.ts";
import type { PeerCertificate } from "./tls-stream.ts";

export type TlsError = Error & { code?: string };
const VERIFIED_MAX = 4_096;
/** Clients that passed a full handshake on this thread, by their leaf's fingerprint, oldest first. */
const verified = new BoundedMap<string, { readonly roots: string; readonly untilMs: number }>(
  VERIFIED_MAX,
);

/**
 * Returns undefined if the chain is valid, and never unless node:tls agrees. `roots` are the PEM
 * roots for an accepted connection.
 */
export function verdictOf(socket: TLSSocket, roots = ""): TlsError | undefined {
  if (socket.authorized && confirm(socket, roots)) return undefined;
  const found = socket.authorizationError as unknown as { code?: string } | string | undefined;
  const code =
    (typeof found === "string" ? found : found?.code) ?? "UNABLE_TO_VERIFY_LEAF_SIGNATURE";
  const error = (text: string): TlsError => Object.assign(new Error(text), { code: text });
  // Deno reports an expired certificate as having an unverifiable signature.
  const certificate = certificateOf(socket);
  const mayBeExpired = code === "UNABLE_TO_VERIFY_LEAF_SIGNATURE" && certificate !== undefined;
  return error(mayBeExpired && isOutOfValidity(certificate) ? "CERT_HAS_EXPIRED" : code);
}

/** Records the client of a full handshake, or verifies the client of a resumed one. */
function confirm(socket: TLSSocket, roots: string): boolean {
  const isResumed = socket.isSessionReused();
  const leaf = isResumed || roots !== "" ? socket.getPeerX509Certificate() : undefined;
  if (leaf === undefined) return true;
  const known = verified.get(leaf.fingerprint256);
  if (known?.roots === roots && Date.now() < known.untilMs) return true;
  // Under Deno, the leaf's X509Certificate links only its first issuer.
  const issuers = chainOf(socket.getPeerCertificate(true)).slice(1, CHAIN_LENGTH_MAX + 1);
  if (isResumed) {
    try {
      return chainsToRoot(
        leaf,
        roots,
        issuers.map(({ raw }) => new X509Certificate(raw)),
      );
    } catch {
      return false; // Deno throws on a key that it cannot use here, such as P-521.
    }
  }
  const ends = issuers.map((one) => Date.parse(one.valid_to)).filter((end) => end > Date.now());
  verified.set(leaf.fingerprint256, {
    roots,
    untilMs: Math.min(Date.parse(leaf.validTo), ...ends),
  });
  return true;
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
export function chainsToRoot(
  leaf: X509Certificate,
  roots: string,
  issuers: readonly X509Certificate[] = [],
): boolean {
  const trusted = (
    roots.match(/-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/g) ?? []
  ).map((pem) => new X509Certificate(pem));
  return verifyToRoot(leaf, issuers, trusted, Date.now()).ok;
}
