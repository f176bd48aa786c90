// Verifies a TLS peer's chain synchronously with node:crypto, where the runtime's TLS cannot: for a
// partner's roots, and for a session that Deno has resumed. It accepts less than a full handshake.
// It is not in agent/pki/, because agent/os/ needs it too.
import type { X509Certificate } from "node:crypto";
import { err, ok, type Result } from "#agent/base/result.ts";

/** The leaf and six intermediates, as in a full handshake. */
export const CHAIN_LENGTH_MAX = 7;

/**
 * Returns the time at which the first certificate of the path expires. The peer must have proved
 * possession of the leaf's key. Deno throws on a key that it cannot use here, such as P-521.
 */
export function verifyToRoot(
  leaf: X509Certificate,
  issuers: readonly X509Certificate[],
  roots: readonly X509Certificate[],
  nowMs: number,
): Result<number, "untrusted_issuer" | "expired"> {
  const path = [leaf];
  for (let at = leaf; path.length <= CHAIN_LENGTH_MAX && allowsClients(at); ) {
    const signed = at;
    const root = roots.find((one) => isIssuer(one, signed) && isValidAt(one, nowMs));
    if (root !== undefined) {
      if (!path.every((one) => isValidAt(one, nowMs))) return err("expired");
      return ok(Math.min(...[...path, root].map(({ validTo }) => Date.parse(validTo))));
    }
    const issuer = issuers.find((one) => !path.includes(one) && signed.checkIssued(one));
    if (issuer === undefined || !isIssuer(issuer, at)) break;
    path.push(issuer);
    at = issuer;
  }
  return err("untrusted_issuer");
}

// DER of OIDs. Deno's X509Certificate exposes neither extension. A match in another field can only
// cause a rejection.
const NAME_CONSTRAINTS = Buffer.from("0603551d1e", "hex");
const EXTENDED_KEY_USAGE = Buffer.from("0603551d25", "hex");
const CLIENT_AUTH = Buffer.from("06082b06010505070302", "hex");

function allowsClients({ raw }: X509Certificate): boolean {
  const at = raw.indexOf(EXTENDED_KEY_USAGE);
  if (at !== raw.lastIndexOf(EXTENDED_KEY_USAGE)) return false;
  // The byte before the OID is the low byte of the extension's length.
  return at < 0 || raw.subarray(at, at + (raw[at - 1] ?? 0)).includes(CLIENT_AUTH);
}

/** Only a full handshake evaluates name constraints, so a CA with them is rejected here. */
export const canIssue = ({ ca, raw }: X509Certificate): boolean =>
  ca && !raw.includes(NAME_CONSTRAINTS);

const isIssuer = (issuer: X509Certificate, of: X509Certificate): boolean =>
  canIssue(issuer) && of.checkIssued(issuer) && of.verify(issuer.publicKey);

const isValidAt = ({ validFrom, validTo }: X509Certificate, nowMs: number): boolean =>
  Date.parse(validFrom) <= nowMs && nowMs < Date.parse(validTo);
