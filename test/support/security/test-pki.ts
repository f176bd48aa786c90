// Certificates for tests, made with the library directly so that they may break any rule on purpose.
import "reflect-metadata";
import * as x509 from "@peculiar/x509";
import { createEndorsed, testAnchor } from "./endorsement.ts";

const ALGORITHM = { name: "ECDSA", namedCurve: "P-256", hash: "SHA-256" } as const;

export interface TestCa {
  readonly pem: string;
  /** The trust anchor, under which its leaves with a SPIFFE ID count as the mesh's own. */
  readonly anchor: string;
  readonly certificate: x509.X509Certificate;
  readonly keys: CryptoKeyPair;
}

function asTestCa(certificate: x509.X509Certificate, keys: CryptoKeyPair): TestCa {
  const pem = certificate.toString("pem");
  return { pem, anchor: testAnchor(pem), certificate, keys };
}

export async function testCa(name = "test root"): Promise<TestCa> {
  const keys = (await crypto.subtle.generateKey(ALGORITHM, true, [
    "sign",
    "verify",
  ])) as CryptoKeyPair;
  const certificate = await x509.X509CertificateGenerator.createSelfSigned({
    name: `CN=${name}`,
    notBefore: new Date(Date.now() - 3_600_000),
    notAfter: new Date(Date.now() + 86_400_000),
    signingAlgorithm: ALGORITHM,
    keys,
    extensions: [
      new x509.BasicConstraintsExtension(true, undefined, true),
      await x509.SubjectKeyIdentifierExtension.create(keys.publicKey),
      new x509.KeyUsagesExtension(
        x509.KeyUsageFlags.keyCertSign | x509.KeyUsageFlags.cRLSign,
        true,
      ),
    ],
  });
  return asTestCa(certificate, keys);
}

/** The same CA with a new certificate, as after an extension of its validity. */
export async function reissuedCa({ certificate: old, keys }: TestCa): Promise<TestCa> {
  const certificate = await x509.X509CertificateGenerator.createSelfSigned({
    name: old.subject,
    notBefore: old.notBefore,
    notAfter: new Date(old.notAfter.getTime() + 86_400_000),
    signingAlgorithm: ALGORITHM,
    keys,
    extensions: old.extensions,
  });
  return asTestCa(certificate, keys);
}

/** An intermediate CA of `root`, valid until `expiresInMs` from now. */
export async function testIntermediate(root: TestCa, expiresInMs: number): Promise<TestCa> {
  const { keys, certificate: own } = await testCa("test intermediate");
  const certificate = await x509.X509CertificateGenerator.create({
    subject: own.subject,
    issuer: root.certificate.subject,
    notBefore: own.notBefore,
    notAfter: new Date(Date.now() + expiresInMs),
    signingKey: root.keys.privateKey,
    publicKey: keys.publicKey,
    signingAlgorithm: ALGORITHM,
    extensions: own.extensions,
  });
  return asTestCa(certificate, keys);
}

/** A self-signed server certificate for these names, valid for a day. */
export async function testServerPem(
  names: readonly string[],
): Promise<{ readonly certificatePem: string; readonly keyPem: string }> {
  const keys = (await crypto.subtle.generateKey(ALGORITHM, true, [
    "sign",
    "verify",
  ])) as CryptoKeyPair;
  const certificate = await x509.X509CertificateGenerator.createSelfSigned({
    name: `CN=${names[0]}`,
    notBefore: new Date(Date.now() - 3_600_000),
    notAfter: new Date(Date.now() + 86_400_000),
    signingAlgorithm: ALGORITHM,
    keys,
    extensions: [
      new x509.SubjectAlternativeNameExtension(
        names.map((value) => ({ type: /^[\d.]+$/.test(value) ? "ip" : "dns", value })),
      ),
    ],
  });
  const key = Buffer.from(await crypto.subtle.exportKey("pkcs8", keys.privateKey));
  return {
    certificatePem: certificate.toString("pem"),
    keyPem: `-----BEGIN PRIVATE KEY-----\n${key.toString("base64")}\n-----END PRIVATE KEY-----\n`,
  };
}

export interface TestLeaf {
  readonly identity: string;
  readonly certificates: readonly string[];
  readonly keyPem: string;
}

/** The CA's certificate revocation list (CRL), as PEM. */
export async function testRevocations(
  { certificate, keys }: TestCa,
  revoked: readonly string[],
): Promise<string> {
  const list = await x509.X509CrlGenerator.create({
    issuer: certificate.subject,
    thisUpdate: new Date(Date.now() - 60_000),
    nextUpdate: new Date(Date.now() + 86_400_000),
    signingAlgorithm: ALGORITHM,
    signingKey: keys.privateKey,
    entries: revoked.map((pem) => ({
      serialNumber: new x509.X509Certificate(pem).serialNumber,
      revocationDate: new Date(Date.now() - 30_000),
      reason: x509.X509CrlReason.keyCompromise, // Without a reason the library writes an empty list of extensions, which is invalid DER.
    })),
  });
  return list.toString("pem").replaceAll(" CRL-", " X509 CRL-"); // RFC 7468 6
}

const typeOf = (name: string): "url" | "ip" | "dns" =>
  /^\w+:\/\//.test(name) ? "url" : /^[\d.]+$/.test(name) ? "ip" : "dns";

const RSA = {
  name: "RSASSA-PKCS1-v1_5",
  hash: "SHA-256",
  modulusLength: 2048,
  publicExponent: new Uint8Array([1, 0, 1]),
} as const;

/** A leaf for these URIs, host names and addresses; valid from one hour ago until `expiresInMs` from now. */
export async function testLeaf(
  ca: TestCa,
  uris: readonly string[],
  expiresInMs = 3_600_000,
  keyType: "P-256" | "RSA" = "P-256",
): Promise<TestLeaf> {
  const keys = (await crypto.subtle.generateKey(keyType === "RSA" ? RSA : ALGORITHM, true, [
    "sign",
    "verify",
  ])) as CryptoKeyPair;
  const generator = uris.some((uri) => uri.startsWith("spiffe://"))
    ? { create: createEndorsed }
    : x509.X509CertificateGenerator;
  const certificate = await generator.create({
    subject: "",
    issuer: ca.certificate.subject,
    notBefore: new Date(Date.now() - 3_600_000),
    notAfter: new Date(Date.now() + expiresInMs),
    signingKey: ca.keys.privateKey,
    publicKey: keys.publicKey,
    signingAlgorithm: ALGORITHM,
    extensions: [
      new x509.KeyUsagesExtension(
        x509.KeyUsageFlags.digitalSignature |
          (keyType === "RSA" ? x509.KeyUsageFlags.keyEncipherment : 0),
        true,
      ),
      new x509.ExtendedKeyUsageExtension(["1.3.6.1.5.5.7.3.1", "1.3.6.1.5.5.7.3.2"]),
      ...(uris.length === 0
        ? []
        : [
            new x509.SubjectAlternativeNameExtension(
              uris.map((value) => ({ type: typeOf(value), value })),
              true,
            ),
          ]),
    ],
  });
  const key = Buffer.from(await crypto.subtle.exportKey("pkcs8", keys.privateKey)).toString(
    "base64",
  );
  const keyPem = `-----BEGIN PRIVATE KEY-----\n${key.replace(/(.{64})/g, "$1\n")}\n-----END PRIVATE KEY-----\n`;
  return { identity: uris[0] ?? "", certificates: [certificate.toString("pem")], keyPem };
}
