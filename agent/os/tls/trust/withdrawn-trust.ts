// Decides whether a change of CA or CRL files withdraws the trust in a chain that a handshake has
// already verified. It can only narrow that result, so it builds no path and checks no dates.
import type { X509Certificate } from "node:crypto";
import { type Element, elementsIn, fieldsOf, signedFieldsOf } from "./der.ts";

/** Loaded on first use, to keep it out of startup. */
const crypto = () => process.getBuiltinModule("node:crypto");

/** The PEM texts of the files that verify a peer. Empty if there is no such file. */
export interface TrustTexts {
  readonly cas: string;
  readonly crls: string;
}

export class WithdrawnTrust {
  /** CAs that were removed. A CA that was reissued with the same name and key does not count. */
  readonly #cas: readonly X509Certificate[];
  /** See certificateId(). */
  readonly #revoked: ReadonlySet<string>;

  /** Throws if a text is malformed. */
  constructor(before: TrustTexts, after: TrustTexts) {
    this.#cas = after.cas === before.cas ? [] : removedCas(before.cas, after.cas);
    const crls = after.crls === before.crls ? [] : blocksOf(after.crls, "X509 CRL");
    this.#revoked = new Set(crls.flatMap(revokedBy));
  }

  get isEmpty(): boolean {
    return this.#cas.length === 0 && this.#revoked.size === 0;
  }

  /** True if one of these DER certificates is revoked, or was issued by a removed CA. */
  affects(chain: readonly Uint8Array[]): boolean {
    if (chain.length === 0) throw new Error("the runtime reports no certificate of the peer");
    return chain.some((der) => {
      const { serial, issuer } = fieldsOf(der);
      if (this.#revoked.has(certificateId(issuer, serial))) return true;
      if (this.#cas.length === 0) return false;
      const certificate = new (crypto().X509Certificate)(der);
      return this.#cas.some(
        (ca) => ca.subject === certificate.issuer && certificate.verify(ca.publicKey),
      );
    });
  }
}

function removedCas(before: string, after: string): X509Certificate[] {
  const kept = new Set(blocksOf(after, "CERTIFICATE").map(caIdOf));
  return blocksOf(before, "CERTIFICATE")
    .filter((der) => !kept.has(caIdOf(der)))
    .map((der) => new (crypto().X509Certificate)(der));
}

/** Returns the DER of each PEM block with this label (RFC 7468). */
const blocksOf = (pem: string, label: string): Buffer[] =>
  Array.from(
    pem.matchAll(new RegExp(`-----BEGIN (?:TRUSTED )?${label}-----([^-]*)`, "g")),
    ([, base64 = ""]) => Buffer.from(base64, "base64"),
  );

/** A CRL encodes its issuer's name exactly as that issuer's certificates do (RFC 5280 5.1.2.3). */
const certificateId = (issuer: Element, serial: Element): string => textOf(issuer, serial);

function caIdOf(der: Uint8Array): string {
  const { subject, key } = fieldsOf(der);
  return textOf(subject, key);
}

/** Reads a TBSCertList (RFC 5280 5.1). */
function revokedBy(der: Uint8Array): string[] {
  const [, issuer, ...rest] = signedFieldsOf(der, INTEGER);
  if (issuer === undefined) throw new Error("malformed CRL");
  const entries = rest.find(({ tag }) => tag === SEQUENCE);
  return elementsIn(entries?.content).flatMap(({ content }) => {
    const [serial] = elementsIn(content);
    return serial === undefined ? [] : certificateId(issuer, serial);
  });
}

const INTEGER = 0x02;
const SEQUENCE = 0x30;

const textOf = (...elements: readonly Element[]): string =>
  elements.map(({ content }) => Buffer.from(content).toString("base64")).join(" ");
