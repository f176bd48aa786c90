// Verifies certificate chains at a simulated time, with OpenSSL's error codes.
import { createPrivateKey, X509Certificate } from "node:crypto";
import { BoundedMap } from "#agent/base/bounded-map.ts";

export class Certificate {
  readonly pem: string;
  readonly x509: X509Certificate;
  readonly validMs: readonly [number, number];
  readonly #issuers = new WeakMap<Certificate, boolean>();
  #key: string | undefined;
  #legacy: object | undefined;

  constructor(pem: string) {
    this.pem = pem;
    this.x509 = new X509Certificate(pem);
    this.validMs = [Date.parse(this.x509.validFrom), Date.parse(this.x509.validTo)];
  }

  get legacy(): object {
    this.#legacy ??= this.x509.toLegacyObject();
    return this.#legacy;
  }

  hasKey(pem: string): boolean {
    if (this.#key !== pem && this.x509.checkPrivateKey(createPrivateKey(pem))) this.#key = pem;
    return this.#key === pem;
  }

  isIssuedBy(issuer: Certificate): boolean {
    return this.#issuers.getOrInsertComputed(
      issuer,
      ({ x509 }) => Boolean(this.x509.checkIssued(x509)) && this.x509.verify(x509.publicKey),
    );
  }
}

const parsed = new BoundedMap<string, Certificate>(2_000);

export function parseCertificates(pems: unknown): Certificate[] {
  const blocks = String(pems).match(/-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/g);
  return (blocks ?? []).map((pem) => {
    const certificate = parsed.get(pem) ?? new Certificate(pem);
    parsed.set(pem, certificate);
    return certificate;
  });
}

/** The leaf, followed by its issuers. */
export function buildChain(
  presented: readonly Certificate[],
  roots: readonly Certificate[],
): Certificate[] {
  const chain: Certificate[] = [];
  let next = presented[0];
  while (next !== undefined && !chain.includes(next)) {
    const subject: Certificate = next;
    chain.push(subject);
    next = [...roots, ...presented].find((one) => one.x509.ca && subject.isIssuedBy(one));
  }
  return chain;
}

/** Returns undefined for a valid chain. */
export function chainError(
  chain: readonly Certificate[],
  roots: readonly Certificate[],
  wallMs: number,
) {
  const last = chain.at(-1);
  if (last === undefined) return "UNABLE_TO_GET_ISSUER_CERT";
  if (chain.some(({ validMs }) => wallMs < validMs[0])) return "CERT_NOT_YET_VALID";
  if (chain.some(({ validMs }) => wallMs > validMs[1])) return "CERT_HAS_EXPIRED";
  if (roots.includes(last)) return undefined;
  if (last.isIssuedBy(last)) return "SELF_SIGNED_CERT_IN_CHAIN";
  return chain.length === 1
    ? "UNABLE_TO_VERIFY_LEAF_SIGNATURE"
    : "UNABLE_TO_GET_ISSUER_CERT_LOCALLY";
}
