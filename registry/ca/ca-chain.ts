// The chain from a server's intermediate to the mesh's root: its validity period, and the
// certificates that it permits. Trial certificates decide that, so verifyChain() has the only rules.
import { generateKeyPairSync, X509Certificate } from "node:crypto";
import { serverIdentity } from "#agent/api/schema/spiffe.ts";
import { writeAnchor } from "#agent/io/trust-anchor.ts";
import { certificateOf } from "#agent/pki/certificate-cache.ts";
import { publicEndorsementKey } from "#agent/pki/leaf-der.ts";
import { NAME_CONSTRAINTS_OID } from "#agent/pki/name-constraints.ts";
import { createStatementKey } from "#agent/pki/signed-statement.ts";
import { type ChainRefusal, verifyChain } from "#agent/pki/verify-chain.ts";
import { type CaKeyPair, issueCertificate } from "#agent/pki/x509.ts";

export interface Intermediate extends CaKeyPair {
  /** PEM of the CAs between the intermediate and the root, its own issuer first. */
  readonly issuers?: readonly string[];
}

export interface AltNames {
  readonly dns: readonly string[];
  readonly ips: readonly string[];
}

const NO_NAMES: AltNames = { dns: [], ips: [] };
const TRIAL_LIFETIME_MS = 60_000;

export class CaChain {
  readonly trustDomain: string;
  readonly rootPem: string;
  readonly endorsementKeyPem: string;
  readonly anchor: string;
  readonly intermediate: Intermediate;
  /** PEM of the certificates that follow a leaf, without the root. */
  readonly certificates: readonly string[];
  /** The period in which the root and all other certificates are valid. */
  readonly notBeforeMs: number;
  readonly notAfterMs: number;
  readonly #hasNameConstraints: boolean;

  /** A chain that is only being tried gets an endorsement key that no peer trusts. */
  constructor(
    trustDomain: string,
    rootPem: string,
    intermediate: Intermediate,
    endorsementKeyPem = createStatementKey(),
  ) {
    this.endorsementKeyPem = endorsementKeyPem;
    this.anchor = anchorOf(rootPem, endorsementKeyPem);
    this.trustDomain = trustDomain;
    this.rootPem = rootPem;
    this.intermediate = intermediate;
    this.certificates = [intermediate.certificatePem, ...(intermediate.issuers ?? [])];
    const all = [...this.certificates, rootPem].map(certificateOf);
    this.notBeforeMs = Math.max(...all.map((one) => one.notBefore.getTime()));
    this.notAfterMs = Math.min(...all.map((one) => one.notAfter.getTime()));
    this.#hasNameConstraints = all.some((one) => one.getExtension(NAME_CONSTRAINTS_OID) !== null);
  }

  /** Issues a certificate for one minute. Its key must stay in this process. */
  async issueTrial(identity: string, nowMs: number, names = NO_NAMES) {
    const keys = generateKeyPairSync("ec", { namedCurve: "P-256" });
    const publicKey = keys.publicKey.export({ type: "spki", format: "der" });
    const request = {
      publicKey,
      identity,
      ...names,
      nowMs,
      lifetimeMs: TRIAL_LIFETIME_MS,
      endorsementKeyPem: this.endorsementKeyPem,
    };
    return {
      certificates: [await issueCertificate(this.intermediate, request), ...this.certificates],
      keyPem: String(keys.privateKey.export({ type: "pkcs8", format: "pem" })),
    };
  }

  /** Why hosts would reject a server certificate with these names. Undefined: they accept it. */
  async refusalAt(nowMs: number, names = NO_NAMES): Promise<ChainRefusal | undefined> {
    const { trustDomain, anchor } = this;
    const { certificates } = await this.issueTrial(serverIdentity(trustDomain), nowMs, names);
    const verified = await verifyChain(certificates, { trustDomain, roots: [anchor] }, nowMs);
    return verified.ok ? undefined : verified.error;
  }

  /** Omits the names that name constraints forbid, because one would invalidate the certificate. */
  async permitted(names: AltNames): Promise<AltNames & { readonly omitted: readonly string[] }> {
    const result: Record<keyof AltNames | "omitted", string[]> = { dns: [], ips: [], omitted: [] };
    for (const type of ["dns", "ips"] as const)
      for (const name of names[type]) {
        const isForbidden =
          this.#hasNameConstraints &&
          (await this.refusalAt(this.notBeforeMs, { ...NO_NAMES, [type]: [name] })) !== undefined;
        result[isForbidden ? "omitted" : type].push(name);
      }
    return result;
  }
}

/** The trust anchor of a root and a private endorsement key. Without a key, the root alone. */
export const anchorOf = (rootPem: string, keyPem: string | undefined): string =>
  writeAnchor(rootPem, keyPem === undefined ? undefined : publicEndorsementKey(keyPem));

/** The certificate's subject on one line. */
export const subjectOf = (pem: string): string =>
  (new X509Certificate(pem).subject ?? "").replaceAll("\n", ", ");
