// Tests the hand-written DER for leaf certificates and CSRs against the X.509 library.
import { expect, test } from "bun:test";
import { X509Certificate } from "node:crypto";
import { readOwnCsr } from "./leaf-der.ts";
import { readPem, writePem } from "./pem.ts";
import { createCsr, createRoot, issueCertificate, readCsr } from "./x509.ts";
import { x509 } from "./x509-package.ts";

const P256 = { name: "ECDSA", namedCurve: "P-256", hash: "SHA-256" } as const;
const identityOf = (chars: number): string =>
  `spiffe://mesh.test/ns/${"n".repeat(chars)}/sa/${"a".repeat(chars)}`;
const derOfCsr = async (identity: string) =>
  readPem((await createCsr(identity)).csrPem, "CERTIFICATE REQUEST") ?? new Uint8Array();
/** Returns the signed part of a certificate. Both it and the certificate have two-byte lengths. */
const bodyOf = (der: Buffer): string => der.toString("hex", 4, 8 + der.readUInt16BE(6));

test.each([
  [1, "01", "2026-03-04T05:06:07.890Z"],
  [45, "80ff", "2049-12-31T12:00:00.000Z"],
  [63, "7f".repeat(20), "2051-01-01T00:00:00.000Z"],
])(
  "a leaf is byte for byte the library's (names of %d, serial %s, at %s)",
  async (chars, serial, at) => {
    const [identity, nowMs, lifetimeMs] = [identityOf(chars), Date.parse(at), 86_400_000];
    const root = await createRoot({ trustDomain: "mesh.test", nowMs, lifetimeMs: 2 * lifetimeMs });
    const csr = await derOfCsr(identity);
    const publicKey = new x509.Pkcs10CertificateRequest(csr).publicKey;
    const own = readOwnCsr(csr);
    expect([own?.uri, own?.publicKey]).toEqual([identity, Buffer.from(publicKey.rawData)]);
    const request = { identity, serial, nowMs, lifetimeMs, backdateMs: 0 };
    const pem = await issueCertificate(root, {
      ...request,
      publicKey: new Uint8Array(publicKey.rawData),
    });
    const issuer = new x509.X509Certificate(root.certificatePem);
    const { serverAuth, clientAuth } = x509.ExtendedKeyUsage;
    const theirs = await x509.X509CertificateGenerator.create({
      serialNumber: serial,
      subject: [{ O: ["Ironmesh"] }],
      issuer: issuer.subjectName,
      notBefore: new Date(nowMs),
      notAfter: new Date(Math.floor((nowMs + lifetimeMs) / 1_000) * 1_000),
      publicKey,
      signingAlgorithm: P256,
      signingKey: (await crypto.subtle.generateKey(P256, false, ["sign"])).privateKey,
      extensions: [
        new x509.BasicConstraintsExtension(false, undefined, true),
        new x509.KeyUsagesExtension(x509.KeyUsageFlags.digitalSignature, true),
        new x509.ExtendedKeyUsageExtension([serverAuth, clientAuth]),
        new x509.SubjectAlternativeNameExtension([{ type: "url", value: identity }]),
        await x509.SubjectKeyIdentifierExtension.create(publicKey),
        await x509.AuthorityKeyIdentifierExtension.create(issuer.publicKey),
      ],
    });
    const ours = new X509Certificate(pem);
    expect(bodyOf(ours.raw)).toBe(bodyOf(Buffer.from(theirs.rawData)));
    expect(ours.verify(new X509Certificate(root.certificatePem).publicKey)).toBe(true);
  },
);

test.each([1, 45, 63])("a CSR has the library's form (names of %d)", async (chars) => {
  const identity = identityOf(chars);
  const { rawData } = await x509.Pkcs10CertificateRequestGenerator.create({
    name: [{ O: ["Ironmesh"] }],
    signingAlgorithm: P256,
    keys: await crypto.subtle.generateKey(P256, true, ["sign", "verify"]),
    extensions: [new x509.SubjectAlternativeNameExtension([{ type: "url", value: identity }])],
  });
  expect(readOwnCsr(new Uint8Array(rawData))?.uri).toBe(identity);
  expect(await new x509.Pkcs10CertificateRequest(await derOfCsr(identity)).verify()).toBe(true);
});

test("a CSR with any byte changed, removed or added is not recognised", async () => {
  const der = await derOfCsr(identityOf(3));
  const isRecognised = (bytes: Uint8Array): boolean => {
    try {
      return readOwnCsr(bytes) !== undefined;
    } catch {
      return false; // The key is not a point on the curve.
    }
  };
  expect(isRecognised(der)).toBe(true);
  for (let at = 0; at < der.length; at++) {
    expect(isRecognised(der.map((byte, i) => (i === at ? byte ^ 1 : byte)))).toBe(false);
    expect(isRecognised(der.subarray(0, at))).toBe(false);
  }
  expect(isRecognised(Uint8Array.of(...der, 0))).toBe(false);
});

test("a CSR from another tool is read by the library", async () => {
  const identity = identityOf(3);
  const { rawData } = await x509.Pkcs10CertificateRequestGenerator.create({
    name: [{ CN: ["other"] }],
    signingAlgorithm: P256,
    keys: await crypto.subtle.generateKey(P256, true, ["sign", "verify"]),
    extensions: [new x509.SubjectAlternativeNameExtension([{ type: "url", value: identity }])],
  });
  expect(readOwnCsr(new Uint8Array(rawData))).toBeUndefined();
  const csr = await readCsr(writePem(rawData, "CERTIFICATE REQUEST"));
  expect(csr).toMatchObject({ ok: true, value: { identity } });
});
