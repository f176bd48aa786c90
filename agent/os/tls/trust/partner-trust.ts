// A data thread's partners, and the leaves that it has verified for them. Their roots stay out of the
// TLS contexts, so the runtime rejects these peers, and no resumed session can pass for a member's.
import { BoundedMap } from "#agent/base/bounded-map.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { isSameJson } from "#agent/base/same-json.ts";
import type { Partner } from "#agent/contracts/mesh/partner.ts";
import { type PartnerPeer, type PartnerRefusal, verifyPartner } from "#agent/io/partner-chain.ts";
import { chainOf } from "#agent/os/tls/client-certificate.ts";
import { claimedIdentity } from "#agent/os/tls/mesh-certificate.ts";
import type { PeerCertificate, RawSocket } from "#agent/os/tls/tls-stream.ts";

export type VerifiedPartner = PartnerPeer & { readonly partner: string };

export const NO_PARTNERS: readonly Partner[] = [];
const VERIFIED_MAX = 1_024;

export class PartnerTrust {
  #partners = NO_PARTNERS;
  /** By the partner's name and the leaf's fingerprint. */
  readonly #verified = new BoundedMap<string, VerifiedPartner>(VERIFIED_MAX);

  /**
   * Returns the names whose connections must end: those that are gone, and those that have lost all
   * their roots at once, which means a compromise (ADR 125).
   */
  replace(partners: readonly Partner[]): readonly string[] {
    const before = this.#partners;
    if (isSameJson(before, partners)) return [];
    this.#partners = partners;
    this.#verified.clear();
    const continues = (old: Partner): boolean =>
      this.named([old.name]).some(
        ({ trustDomain, roots }) =>
          trustDomain === old.trustDomain && roots.some((root) => old.roots.includes(root)),
      );
    return before.filter((old) => !continues(old)).map(({ name }) => name);
  }

  named(names: readonly (string | undefined)[]): readonly Partner[] {
    return this.#where(({ name }) => names.includes(name));
  }

  /** The partners to which these SPIFFE IDs belong. */
  ofIdentities(identities: readonly string[]): readonly Partner[] {
    return this.#where(({ name }) => identities.some((id) => id.startsWith(`spiffe://${name}/`)));
  }

  /** The partner whose label the SNI has, if any. */
  ofServerName(serverName: string): readonly Partner[] {
    return this.#where(({ label }) => label !== undefined && serverName.split(".")[4] === label);
  }

  #where(isWanted: (partner: Partner) => boolean): readonly Partner[] {
    return this.#partners.length === 0 ? NO_PARTNERS : this.#partners.filter(isWanted);
  }

  /** Accepts the peer as the first of the `candidates` whose roots have issued its certificate. */
  verify(
    candidates: readonly Partner[],
    { socket, leaf }: { readonly socket: RawSocket; readonly leaf: PeerCertificate },
    ownAnchors: readonly string[],
    nowMs: number,
  ): Result<VerifiedPartner, PartnerRefusal> {
    let refusal: PartnerRefusal = "wrong_trust_domain";
    for (const partner of candidates) {
      const key = `${partner.name} ${leaf.fingerprint256}`;
      const known = this.#verified.get(key);
      if (known !== undefined && nowMs < known.untilMs) return ok(known);
      const [, ...issuers] = chainOf(socket.getPeerCertificate(false));
      const chain = [leaf.raw, ...issuers.map(({ raw }) => raw)];
      const peer = { claimed: claimedIdentity(leaf), chain };
      const found = verifyPartner(partner, peer, ownAnchors, nowMs);
      if (found.ok) {
        const verified = { ...found.value, partner: partner.name };
        this.#verified.set(key, verified);
        return ok(verified);
      }
      if (found.error !== "wrong_trust_domain") refusal = found.error;
    }
    return err(refusal);
  }
}
