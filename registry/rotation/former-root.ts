// Authenticates a host whose certificate is under a former root. Such a certificate proves nothing,
// because that CA may be stolen. The host must also sign with the key that it joined with (ADR 125).
import { X509Certificate } from "node:crypto";
import type { CertificateRequest } from "#agent/api/messages/host-requests.ts";
import { joinKeyText } from "#agent/api/session/trust.ts";
import type { Clock } from "#agent/base/clock.ts";
import { sha256OfCertificate } from "#agent/pki/pem.ts";
import { isSignedByKey } from "#agent/pki/signature.ts";
import { readCertificate, verifyChain } from "#agent/pki/verify-chain.ts";
import type { Issued, Issuer } from "#registry/ca/issuer.ts";
import { hostOf } from "#registry/http/host-of.ts";
import type { Peer } from "#registry/http/peer.ts";
import type { Hub } from "#registry/push/hub.ts";
import type { Store } from "#registry/store/store.ts";
import type { SharedRoots } from "./shared-roots.ts";

export interface FormerRootDeps {
  readonly roots: SharedRoots;
  readonly issuer: Issuer;
  readonly store: Store;
  readonly hub: Hub;
  readonly clock: Clock;
}

const UNPROVEN = "its root is no longer trusted, and the host did not prove its join key";

/**
 * Classifies a proven peer as if its root were still trusted. Returns the peer of any other root
 * unchanged. `"unproven"` skips the proof, for a request that grants nothing.
 */
export async function underFormerRoot(
  peer: Peer,
  request: CertificateRequest | "unproven",
  {
    roots: { formerRoots },
    issuer: { trustDomain, trustBundle },
    store,
    hub,
    clock,
  }: FormerRootDeps,
): Promise<Peer> {
  const roots = formerRoots.filter((root) => !trustBundle.includes(root));
  const chain = "chain" in peer ? peer.chain : undefined;
  if (chain === undefined || roots.length === 0) return peer;
  const [leaf = ""] = chain;
  const facts = readCertificate(leaf);
  if (facts === undefined) return peer;
  const identity = await verifyChain(chain, { trustDomain, roots }, facts.notAfterMs, "client");
  if (!identity.ok) return peer;
  const verified = { is: "verified", ...facts, identity: identity.value } as const;
  if (request !== "unproven") {
    const host = await hostOf(verified, trustDomain, store);
    if (!host.ok) return { is: "refused", reason: host.error };
    const [{ joinKey }, text] = [host.value, joinKeyText(sha256OfCertificate(leaf), request.csrs)];
    if (joinKey === undefined || !isSignedByKey(joinKey, text, request.joinKeySignature ?? "")) {
      hub.refusals.add(host.value.name, UNPROVEN);
      return { is: "refused", reason: UNPROVEN };
    }
  }
  const isValid = facts.notBeforeMs <= clock.wallMs() && clock.wallMs() < facts.notAfterMs;
  return isValid ? verified : { is: "expired", chain, roots };
}

/** HostRecord.joinKey, from the certificate of a join. */
export const joinKeyOf = ({ certificates: [leaf = ""] }: Issued): string =>
  new X509Certificate(leaf).publicKey.export({ type: "spki", format: "der" }).toString("base64");
