// Creates the mesh's certificates: root, intermediate, and X.509-SVIDs (SPIFFE X509-SVID.md) from
// CSRs whose keys never leave their host. New keys are ECDSA P-256, and the time is an argument.
// An operator's CA may also have a P-384 or RSA key. Verification is in verify-chain.ts.

import {
  createPrivateKey,
  createPublicKey,
  generateKeyPairSync,
  type KeyObject,
  randomBytes,
} from "node:crypto";
import { AsnConvert } from "@peculiar/asn1-schema";
import { Name } from "@peculiar/asn1-x509";
import type * as X509 from "@peculiar/x509";
import { parseSpiffeId } from "#agent/api/schema/spiffe.ts";
import { BACKDATE_MS } from "#agent/base/clock.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { certificateOf } from "./certificate-cache.ts";
import { type CaKeyType, readOwnCsr, uriExtension, writeCsr, writeLeaf } from "./leaf-der.ts";
import { readPem, writePem } from "./pem.ts";
import { x509 } from "./x509-package.ts";

const P256 = { name: "ECDSA", namedCurve: "P-256", hash: "SHA-256" } as const;
const SIGNING_ALGORITHMS = {
  "P-256": P256,
  "P-384": { name: "ECDSA", namedCurve: "P-384", hash: "SHA-384" },
  RSA: { name: "RSASSA-PKCS1-v1_5", hash: "SHA-256" },
} as const;

export const CSR_BYTES_MAX = 8_192;

/** A CA certificate and its key. */
export interface CaKeyPair {
  readonly certificatePem: string;
  /** PKCS#8, PEM. */
  readonly keyPem: string;
}

export interface CaRequest {
  readonly trustDomain: string;
  readonly nowMs: number;
  readonly lifetimeMs: number;
}

/** Self-signed; signs intermediates only (path length 1). */
export async function createRoot(request: CaRequest, backdateMs = BACKDATE_MS): Promise<CaKeyPair> {
  const keys = await makeKeys();
  const name = caName("root", request.trustDomain);
  const certificate = await x509.X509CertificateGenerator.create({
    serialNumber: makeSerial(),
    subject: name,
    issuer: name,
    ...validity(request.nowMs, request.lifetimeMs, undefined, backdateMs),
    publicKey: keys.publicKey,
    signingKey: keys.privateKey,
    signingAlgorithm: P256,
    extensions: [
      ...caExtensions(request.trustDomain, 1),
      await x509.SubjectKeyIdentifierExtension.create(keys.publicKey),
    ],
  });
  return {
    certificatePem: writePem(certificate.rawData, "CERTIFICATE"),
    keyPem: await keyPemOf(keys),
  };
}

/** Creates a CA that signs only leaves (path length 0). It expires no later than its root. */
export async function createIntermediate(root: CaKeyPair, request: CaRequest): Promise<CaKeyPair> {
  const keys = await makeKeys();
  const issuer = await parseCa(root);
  const certificate = await x509.X509CertificateGenerator.create({
    serialNumber: makeSerial(),
    subject: caName("intermediate", request.trustDomain),
    issuer: issuer.certificate.subjectName,
    ...validity(request.nowMs, request.lifetimeMs, issuer.certificate.notAfter.getTime()),
    publicKey: keys.publicKey,
    signingKey: issuer.key,
    signingAlgorithm: SIGNING_ALGORITHMS[issuer.keyType],
    extensions: [
      ...caExtensions(request.trustDomain, 0),
      await x509.SubjectKeyIdentifierExtension.create(keys.publicKey),
      issuer.keyIdentifier,
    ],
  });
  return {
    certificatePem: writePem(certificate.rawData, "CERTIFICATE"),
    keyPem: await keyPemOf(keys),
  };
}

export interface LeafRequest {
  /** SubjectPublicKeyInfo, DER; see readCsr. */
  readonly publicKey: Uint8Array;
  /**
   * The certificate's only SPIFFE ID. The caller must check that the requester is entitled to it.
   */
  readonly identity: string;
  readonly dns?: readonly string[];
  readonly ips?: readonly string[];
  readonly nowMs: number;
  readonly lifetimeMs: number;
  /** Default BACKDATE_MS. */
  readonly backdateMs?: number;
  /** Both default to true, because every workload is both client and server. */
  readonly isServer?: boolean;
  readonly isClient?: boolean;
  /** Hex of a positive number of at most 20 bytes (RFC 5280 4.1.2.2). Default: 16 random bytes. */
  readonly serial?: string | undefined;
  /** Ed25519, PKCS#8. Peers treat a leaf without its signature as another CA's. */
  readonly endorsementKeyPem?: string | undefined;
}

/**
 * Returns the PEM of the leaf alone; peers are presented [leaf, intermediate]. It expires no later
 * than its issuer. Throws unless the CA's key is RSA, P-256 or P-384.
 */
export async function issueCertificate(ca: CaKeyPair, request: LeafRequest): Promise<string> {
  const issuer = await parseCa(ca);
  const { identity, dns = [], ips = [], isServer = true, isClient = true } = request;
  const others = [
    ...dns.map((value) => ({ type: "dns" as const, value })),
    ...ips.map((value) => ({ type: "ip" as const, value })),
  ];
  const names =
    others.length === 0
      ? uriExtension(identity)
      : derOf(
          new x509.SubjectAlternativeNameExtension([{ type: "url", value: identity }, ...others]),
        );
  const endMs = issuer.certificate.notAfter.getTime();
  const parts = {
    serial: request.serial ?? makeSerial(),
    issuer: issuer.name,
    subject: issuer.leafName,
    ...validity(request.nowMs, request.lifetimeMs, endMs, request.backdateMs),
    publicKey: request.publicKey,
    extensions: [...leafExtensions(isServer, isClient), names],
    authorityKeyIdentifier: derOf(issuer.keyIdentifier),
    endorsementKeyPem: request.endorsementKeyPem,
  };
  return writePem(writeLeaf(parts, issuer.leafKey, issuer.keyType), "CERTIFICATE");
}

const derOf = ({ rawData }: X509.Extension): Uint8Array => new Uint8Array(rawData);
const extensionsByUse = new Map<string, readonly Uint8Array[]>();

function leafExtensions(isServer: boolean, isClient: boolean): readonly Uint8Array[] {
  const { serverAuth, clientAuth } = x509.ExtendedKeyUsage;
  const uses = [...(isServer ? [serverAuth] : []), ...(isClient ? [clientAuth] : [])];
  return extensionsByUse.getOrInsertComputed(uses.join(), () =>
    [
      new x509.BasicConstraintsExtension(false, undefined, true),
      new x509.KeyUsagesExtension(x509.KeyUsageFlags.digitalSignature, true),
      new x509.ExtendedKeyUsageExtension(uses),
    ].map(derOf),
  );
}

export interface CreatedCsr {
  readonly csrPem: string;
  /** PKCS#8, PEM. Stays on this host, 0600. */
  readonly keyPem: string;
}

/** A PKCS#10 request for one SPIFFE ID. `keyPem` is a P-256 key; default: a new one. */
export async function createCsr(identity: string, keyPem?: string): Promise<CreatedCsr> {
  const { publicKey, privateKey } =
    keyPem === undefined
      ? generateKeyPairSync("ec", { namedCurve: "P-256" })
      : { publicKey: createPublicKey(keyPem), privateKey: createPrivateKey(keyPem) };
  const csr = writeCsr(identity, publicKey.export({ type: "spki", format: "der" }), privateKey);
  return {
    csrPem: writePem(csr, "CERTIFICATE REQUEST"),
    keyPem: writePem(privateKey.export({ type: "pkcs8", format: "der" }), "PRIVATE KEY"),
  };
}

/** A PKCS#10 request for an intermediate. `keyPem` is an earlier result's key; default: a new one. */
export async function createCaCsr(trustDomain: string, keyPem?: string): Promise<CreatedCsr> {
  const pem = keyPem ?? (await keyPemOf(await makeKeys()));
  const pkcs8 = new Uint8Array(createPrivateKey(pem).export({ type: "pkcs8", format: "der" }));
  const spki = new Uint8Array(createPublicKey(pem).export({ type: "spki", format: "der" }));
  const csr = await x509.Pkcs10CertificateRequestGenerator.create({
    name: caName("intermediate", trustDomain),
    keys: {
      privateKey: await crypto.subtle.importKey("pkcs8", pkcs8, P256, false, ["sign"]),
      publicKey: await crypto.subtle.importKey("spki", spki, P256, true, ["verify"]),
    },
    signingAlgorithm: P256,
    extensions: caExtensions(trustDomain, 0),
  });
  return { csrPem: writePem(csr.rawData, "CERTIFICATE REQUEST"), keyPem: pem };
}

export type CsrRefusal =
  | "csr_too_large"
  | "csr_malformed"
  | "csr_bad_signature"
  | "csr_wrong_key"
  | "csr_not_spiffe";

/**
 * A CSR whose signature proves possession of the key. Only the key and the SPIFFE ID are read; the
 * issuer decides everything else.
 */
export interface Csr {
  readonly identity: string;
  /** SubjectPublicKeyInfo, DER; a P-256 key. */
  readonly publicKey: Uint8Array;
}

export async function readCsr(csrPem: string): Promise<Result<Csr, CsrRefusal>> {
  if (csrPem.length > CSR_BYTES_MAX) return err("csr_too_large");
  const der = readPem(csrPem, "CERTIFICATE REQUEST");
  if (der === undefined) return err("csr_malformed");
  try {
    const own = readOwnCsr(der);
    if (own !== undefined && parseSpiffeId(own.uri).ok)
      return ok({ identity: own.uri, publicKey: new Uint8Array(own.publicKey) });
    const csr = new x509.Pkcs10CertificateRequest(der);
    const algorithm = csr.publicKey.algorithm as { name: string; namedCurve?: string };
    if (algorithm.name !== "ECDSA" || algorithm.namedCurve !== "P-256") return err("csr_wrong_key");
    if (!(await csr.verify())) return err("csr_bad_signature");
    const identity = onlySpiffeId(csr.getExtensions(SAN_OID));
    if (identity === undefined) return err("csr_not_spiffe");
    return ok({ identity, publicKey: new Uint8Array(csr.publicKey.rawData) });
  } catch {
    return err("csr_malformed"); // The ASN.1 reader throws on malformed input.
  }
}

export const SAN_OID = "2.5.29.17";

/** The URI SAN, if there is exactly one and it is a valid mesh identity (X509-SVID 2). */
export function onlySpiffeId(extensions: readonly X509.Extension[]): string | undefined {
  const [san] = extensions;
  if (extensions.length !== 1 || !(san instanceof x509.SubjectAlternativeNameExtension))
    return undefined;
  const uris = san.names.items.filter((name) => name.type === "url");
  const uri = uris[0]?.value;
  if (uris.length !== 1 || uri === undefined || !parseSpiffeId(uri).ok) return undefined;
  return uri;
}

interface ParsedCa {
  readonly certificate: X509.X509Certificate;
  readonly key: CryptoKey;
  /** The same key, for writeLeaf(). */
  readonly leafKey: KeyObject;
  readonly keyType: CaKeyType;
  /** DER of its leaves' subject. */
  readonly leafName: Uint8Array;
  /** DER of its subject. */
  readonly name: Uint8Array;
  readonly keyIdentifier: X509.Extension;
}

/** Cache of parsed CAs, because parsing one costs more than a signature. */
const opened = new WeakMap<CaKeyPair, ParsedCa>();

async function parseCa(ca: CaKeyPair): Promise<ParsedCa> {
  const known = opened.get(ca);
  if (known !== undefined) return known;
  const der = readPem(ca.keyPem, "PRIVATE KEY");
  if (der === undefined) throw new Error("the CA's key is not PKCS#8 PEM");
  const certificate = certificateOf(ca.certificatePem);
  const keyType = keyTypeOf(certificate);
  // CAs derive this identifier in different ways, and TLS libraries compare it.
  const keyId = certificate.getExtension(x509.SubjectKeyIdentifierExtension)?.keyId;
  const open = {
    keyType,
    leafName: leafNameUnder(certificate.subjectName),
    certificate,
    key: await crypto.subtle.importKey("pkcs8", der, SIGNING_ALGORITHMS[keyType], false, ["sign"]),
    leafKey: createPrivateKey(ca.keyPem),
    name: new Uint8Array(certificate.subjectName.toArrayBuffer()),
    keyIdentifier:
      keyId === undefined
        ? await x509.AuthorityKeyIdentifierExtension.create(certificate.publicKey)
        : new x509.AuthorityKeyIdentifierExtension(keyId),
  };
  opened.set(ca, open);
  return open;
}

function keyTypeOf({ publicKey }: X509.X509Certificate): CaKeyType {
  const { name, namedCurve } = publicKey.algorithm as { name: string; namedCurve?: string };
  if (name === SIGNING_ALGORITHMS.RSA.name) return "RSA";
  if (namedCurve === "P-256" || namedCurve === "P-384") return namedCurve;
  throw new Error(`the CA's key is ${namedCurve ?? name}: use an RSA, P-256 or P-384 key`);
}

/**
 * The issuer's name up to its common name, followed by O=Ironmesh. Leaves thereby stay inside the
 * directory subtree to which a company's name constraints confine the issuer.
 */
function leafNameUnder(issuer: X509.Name): Uint8Array {
  const rdnsOf = (name: X509.Name) => [...AsnConvert.parse(name.toArrayBuffer(), Name)];
  const fields = issuer.toJSON();
  const end = fields.findIndex((rdn) => "CN" in rdn);
  const inherited = rdnsOf(issuer).slice(0, end < 0 ? undefined : end);
  const own = fields[end - 1]?.["O"]?.[0] === "Ironmesh" ? [] : rdnsOf(new x509.Name("O=Ironmesh"));
  return new Uint8Array(AsnConvert.serialize(new Name([...inherited, ...own])));
}

const makeKeys = (): Promise<CryptoKeyPair> =>
  crypto.subtle.generateKey(P256, true, ["sign", "verify"]) as Promise<CryptoKeyPair>;

const keyPemOf = async (keys: CryptoKeyPair): Promise<string> =>
  writePem(await crypto.subtle.exportKey("pkcs8", keys.privateKey), "PRIVATE KEY");

/** 126 random bits, positive and without a leading zero (RFC 5280 4.1.2.2). */
function makeSerial(): string {
  const bytes = randomBytes(16);
  bytes[0] = ((bytes[0] ?? 0) & 0x3f) | 0x40;
  return bytes.toString("hex");
}

/** Each CA gets a unique name, so that a chain is never built through the wrong one. */
const caName = (role: string, trustDomain: string): X509.JsonName => [
  { O: ["Ironmesh"] },
  { CN: [`${role} ${randomBytes(4).toString("hex")} of ${trustDomain}`.slice(0, 64)] },
];

/** A signing certificate's SPIFFE ID is its trust domain's, without a path (X509-SVID 3.1). */
const caExtensions = (trustDomain: string, pathLength: number): X509.Extension[] => [
  new x509.BasicConstraintsExtension(true, pathLength, true),
  new x509.KeyUsagesExtension(x509.KeyUsageFlags.keyCertSign | x509.KeyUsageFlags.cRLSign, true),
  new x509.SubjectAlternativeNameExtension([{ type: "url", value: `spiffe://${trustDomain}` }]),
];

const validity = (
  nowMs: number,
  lifetimeMs: number,
  notAfterMaxMs = Number.POSITIVE_INFINITY,
  backdateMs = BACKDATE_MS,
): { notBefore: Date; notAfter: Date } => ({
  notBefore: new Date(nowMs - backdateMs),
  notAfter: new Date(Math.min(nowMs + lifetimeMs, notAfterMaxMs)),
});
