// Verifies a manifest: it must be signed by the config server's identity, chain to the trust
// domain's roots, and be addressed to this host.

import { serverIdentity } from "../../api/schema/spiffe.ts";
import { UNITS_MAX } from "../../api/session/deltas.ts";
import type { Manifest, SignedManifest } from "../../api/session/session.ts";
import { err, ok, type Result } from "../../base/result.ts";
import { isSignedBy } from "../../pki/signature.ts";
import type { TrustRoots } from "../../pki/trust-bundle.ts";
import { verifyChain } from "../../pki/verify-chain.ts";
import { isCount, isHash, isList } from "./delta-reader.ts";

/**
 * The error names the failed check. Stored manifests are not passed here: they were verified on
 * arrival.
 */
export async function verifyManifest(
  signed: SignedManifest,
  host: string,
  trust: TrustRoots,
  nowMs: number,
): Promise<Result<Manifest, string>> {
  const payload = await verifySigned(signed, trust, nowMs);
  if (!payload.ok) return payload;
  const manifest = parseManifest(payload.value);
  if (manifest === undefined) return err("the manifest has an unknown format");
  if (manifest.host !== host) return err(`the manifest is for another host, ${manifest.host}`);
  return ok(manifest);
}

/** Returns the payload if a config server of this trust domain signed it. */
export async function verifySigned(
  signed: SignedManifest,
  trust: TrustRoots,
  nowMs: number,
): Promise<Result<string, string>> {
  const chain = await verifyChain(signed.certificates, trust, nowMs);
  if (!chain.ok) return err(`the manifest's signer is not trusted: ${chain.error}`);
  if (chain.value !== serverIdentity(trust.trustDomain))
    return err(`the manifest is signed by ${chain.value}, which is not a config server`);
  const [leaf = ""] = signed.certificates;
  if (!(await isSignedBy(leaf, signed.payload, signed.signature)))
    return err("the manifest's signature is invalid");
  return ok(signed.payload);
}

export function parseManifest(payload: string): Manifest | undefined {
  let value: unknown;
  try {
    value = JSON.parse(payload);
  } catch {
    return undefined; // Not JSON.
  }
  if (typeof value !== "object" || value === null) return undefined;
  const { epoch, version, host, units, issuedAtMs } = value as { [name: string]: unknown };
  if (!isCount(epoch) || !isCount(version) || !isCount(issuedAtMs)) return undefined;
  if (typeof host !== "string" || !isList(units, UNITS_MAX, isHash)) return undefined;
  return { epoch, version, host, units, issuedAtMs };
}
