// Verifies that the config server signed a payload.

import { serverIdentity } from "#agent/api/schema/spiffe.ts";
import type { SignedManifest } from "#agent/api/session/session.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { isSignedBy } from "./signature.ts";
import type { TrustRoots } from "./trust-bundle.ts";
import { verifyChain } from "./verify-chain.ts";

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
