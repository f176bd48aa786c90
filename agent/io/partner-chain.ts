// Authenticates a peer of a partner, for agents and config servers alike. It uses only that partner's
// roots, and returns only identities under that partner's name. So a partner can issue no identity
// of the mesh or of another partner, even if all their certificates have one trust domain.
import type { X509Certificate } from "node:crypto";
import { err, ok, type Result } from "#agent/base/result.ts";
import type { Partner } from "#agent/contracts/mesh/partner.ts";
import { CHAIN_LENGTH_MAX, canIssue, verifyToRoot } from "./native-chain.ts";
import { isEndorsed } from "./trust-anchor.ts";

export type PartnerRefusal = "untrusted_issuer" | "expired" | "not_spiffe" | "wrong_trust_domain";

export interface PartnerPeer {
  readonly identity: string;
  /** The end of its chain, in Unix milliseconds. */
  readonly untilMs: number;
}

/** SPIFFE-ID.md 2.2. No such path is special in a log, a metric or x-forwarded-client-cert. */
const SPIFFE_ID = /^spiffe:\/\/([^/]+)((?:\/(?!\.\.?(?:\/|$))[\w.-]+)+)$/;
const ID_CHARS_MAX = 512;

const parsedRoots = new WeakMap<readonly string[], readonly X509Certificate[]>();

/**
 * `claimed` is the leaf's only URI, and `chain` has DER or PEM, leaf first. `ownAnchors` exclude the
 * mesh's own leaves, which a partner's roots accept too if both meshes share a root.
 */
export function verifyPartner(
  { name, trustDomain, roots }: Partner,
  peer: { readonly claimed: string | undefined; readonly chain: readonly (Uint8Array | string)[] },
  ownAnchors: readonly string[],
  nowMs: number,
): Result<PartnerPeer, PartnerRefusal> {
  const { claimed = "", chain } = peer;
  const [, domain, path] = (claimed.length <= ID_CHARS_MAX && SPIFFE_ID.exec(claimed)) || [];
  if (path === undefined) return err("not_spiffe");
  if (domain !== trustDomain) return err("wrong_trust_domain");
  try {
    const [leaf, ...issuers] = chain.slice(0, CHAIN_LENGTH_MAX + 1).map(parse);
    if (leaf === undefined || leaf.ca) return err("not_spiffe");
    if (isEndorsed(leaf.raw, ownAnchors)) return err("untrusted_issuer");
    const trusted = parsedRoots.getOrInsertComputed(roots, () => roots.map(parse));
    const end = verifyToRoot(leaf, issuers, trusted, nowMs);
    return end.ok ? ok({ identity: `spiffe://${name}${path}`, untilMs: end.value }) : end;
  } catch {
    return err("untrusted_issuer"); // A malformed certificate, or a key that the runtime cannot use.
  }
}

const parse = (certificate: Uint8Array | string): X509Certificate =>
  new (process.getBuiltinModule("node:crypto").X509Certificate)(certificate);

/** Returns a root's PEM in one spelling. Undefined: it is malformed, or would verify no chain. */
export function usableRoot(certificate: Uint8Array | string): string | undefined {
  try {
    const root = parse(certificate);
    const lines = root.raw.toString("base64").replace(/.{1,64}/g, "$&\n");
    const pem = `-----BEGIN CERTIFICATE-----\n${lines}-----END CERTIFICATE-----\n`;
    return canIssue(root) ? pem : undefined;
  } catch {
    return undefined; // Not a certificate.
  }
}
