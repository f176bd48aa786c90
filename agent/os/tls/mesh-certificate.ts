// Extracts a peer's identity and verification result from the runtime's description of its
// certificate.
import type { MeshRefusal } from "#agent/base/net/net.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { checkIdentity, type IdentityTrust } from "#agent/io/trust-anchor.ts";

/** Ignored, because SPIFFE certificates have no host names. */
const ALTNAME = "ERR_TLS_CERT_ALTNAME_INVALID";

/**
 * Maps the runtime's verification error to a MeshRefusal. Undefined if there is no relevant error.
 */
export function chainRefusal(error: Error | null): MeshRefusal | undefined {
  const code = (error as { code?: string } | null)?.code;
  if (error === null || code === ALTNAME) return undefined;
  if (code === "CERT_HAS_EXPIRED" || code === "CERT_NOT_YET_VALID") return "expired";
  if (code === "ERR_SSL_PEER_DID_NOT_RETURN_A_CERTIFICATE") return "no_certificate";
  if (
    code?.startsWith("UNABLE_TO_") ||
    code?.includes("SELF_SIGNED") ||
    code?.startsWith("CERT_")
  ) {
    return "untrusted_issuer";
  }
  return code === "INVALID_CA" || code === "INVALID_PURPOSE" ? "untrusted_issuer" : "tls_error";
}

/**
 * Returns the SPIFFE ID of a peer whose chain is verified. It must be the certificate's only URI, and
 * in the trust domain of `ownIdentity`. `isForeign`: another CA under the root issued it.
 */
export function peerIdentity(
  certificate: Parameters<typeof namesIn>[0],
  ownIdentity: string,
  trust: Omit<IdentityTrust, "trustDomain">,
): Result<{ readonly identity: string; readonly isForeign: boolean }, MeshRefusal> {
  const identity = claimedIdentity(certificate);
  if (identity === undefined) return err("not_spiffe");
  const [, , trustDomain = ""] = ownIdentity.split("/");
  const issuer = checkIdentity(identity, certificate, { ...trust, trustDomain });
  return issuer.ok ? ok({ identity, isForeign: issuer.value === "foreign" }) : issuer;
}

/** The certificate's only URI, if that is a SPIFFE ID. Nothing is verified. */
export function claimedIdentity(certificate: Parameters<typeof namesIn>[0]): string | undefined {
  const [uri, ...others] = namesIn(certificate).filter((name) => name.startsWith("URI:"));
  return others.length === 0 && uri?.startsWith("URI:spiffe://") ? uri.slice(4) : undefined;
}

/** The separator of names in a SAN list. Node and Bun escape it within a name, Deno does not. */
const FORGED = /, (?:DNS|URI|IP Address|email|DirName|othername|Registered ID):/;

/**
 * Returns the SANs, such as `DNS:a.example.com` and `URI:spiffe://a/b`. Returns none if a name
 * could be misread as several.
 */
export function namesIn({
  subjectAltName = "",
  raw,
}: {
  readonly subjectAltName?: string | undefined;
  readonly raw: Uint8Array;
}): readonly string[] {
  return FORGED.test(Buffer.from(raw).toString("latin1")) ? [] : subjectAltName.split(", ");
}
