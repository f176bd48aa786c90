// The peer identity of a TLS connection, which the listener passes to the routes.
import type { X509Certificate } from "node:crypto";
import type { TLSSocket } from "node:tls";
import { parseSpiffeId } from "#agent/api/schema/spiffe.ts";
import { checkIdentity } from "#agent/io/trust-anchor.ts";
import { readPeerChain } from "#agent/pki/pem.ts";
import type { TrustRoots } from "#agent/pki/trust-bundle.ts";
import { type CertificateFacts, readCertificate } from "#agent/pki/verify-chain.ts";

export type Peer =
  /** No client certificate: operators and joining hosts. */
  | { readonly is: "none" }
  /**
   * A certificate that has expired or is not valid yet; PEM, leaf first. Proves only that the peer
   * has the key, because TLS reports the same for a foreign certificate (expired-renewal.ts).
   */
  | {
      readonly is: "expired";
      readonly chain: readonly string[];
      /** Replaces the trust bundle: see underFormerRoot(). */
      readonly roots?: readonly string[];
    }
  /** A certificate that does not verify against the current root. */
  | { readonly is: "refused"; readonly reason: string; readonly chain?: readonly string[] }
  | {
      readonly is: "verified";
      readonly identity: string;
      readonly notBeforeMs: number;
      readonly notAfterMs: number;
      /** Hex. */
      readonly serial: string;
    };

export interface Bindings {
  readonly peer: Peer;
  /** Undefined for loopback, which identifies no host. */
  readonly remoteAddress: string | undefined;
}

/**
 * Classifies the peer. Checks for a certificate first, because the runtime also reports an issuer
 * error when there is none.
 */
export function peerOf(socket: TLSSocket, trust: TrustRoots): Peer {
  const certificate = socket.getPeerX509Certificate();
  if (certificate === undefined) return { is: "none" };
  if (!socket.authorized) {
    const reason = String(socket.authorizationError);
    // Deno reports UNABLE_TO_VERIFY_LEAF_SIGNATURE for such a certificate.
    const isOutOfDate =
      Date.parse(certificate.validTo) <= Date.now() ||
      Date.now() < Date.parse(certificate.validFrom);
    return isOutOfDate || reason === "CERT_HAS_EXPIRED" || reason === "CERT_NOT_YET_VALID"
      ? { is: "expired", chain: readPeerChain(socket) }
      : { is: "refused", reason, chain: readPeerChain(socket) };
  }
  const facts = plainFactsOf(certificate) ?? readCertificate(certificate.toString());
  if (facts?.identity === undefined) return { is: "refused", reason: "it names no SPIFFE ID" };
  const issuer = checkIdentity(facts.identity, certificate, trust);
  if (!issuer.ok) return { is: "refused", reason: issuer.error, chain: readPeerChain(socket) };
  // The connection may be older than the certificate's end. Our CA ends no leaf after its issuer.
  if (facts.notAfterMs <= Date.now()) return { is: "expired", chain: readPeerChain(socket) };
  return { is: "verified", ...facts, identity: facts.identity };
}

/**
 * Fast path for a verified certificate whose only name is a SPIFFE ID, as for hosts.
 * readCertificate() takes 3 ms, and every request needs this.
 */
function plainFactsOf(certificate: X509Certificate): CertificateFacts | undefined {
  const [, identity] = /^URI:([\w.:/-]+)$/.exec(certificate.subjectAltName ?? "") ?? [];
  if (identity === undefined || !parseSpiffeId(identity).ok) return undefined;
  const notBeforeMs = Date.parse(certificate.validFrom);
  const notAfterMs = Date.parse(certificate.validTo);
  if (Number.isNaN(notBeforeMs + notAfterMs)) return undefined;
  return { identity, notBeforeMs, notAfterMs, serial: certificate.serialNumber.toLowerCase() };
}

export function remoteAddressOf(socket: Pick<TLSSocket, "remoteAddress">): string | undefined {
  const address = socket.remoteAddress?.replace(/^::ffff:/, "");
  if (address === undefined || address === "::1" || address.startsWith("127.")) return undefined;
  return address;
}
