// Tests the x-forwarded-client-cert element that describes a client certificate.
import "reflect-metadata";
import { expect, test } from "bun:test";
import { execFileSync } from "node:child_process";
import { X509Certificate } from "node:crypto";
import * as x509 from "@peculiar/x509";
import { lacksOpenssl } from "#test/support/security/openssl-ca.ts";
import { describeCertificate } from "./client-certificate.ts";

const ALGORITHM = { name: "ECDSA", namedCurve: "P-256", hash: "SHA-256" } as const;

async function describeNew(
  name: x509.JsonName,
  names: readonly { readonly type: "dns" | "url"; readonly value: string }[] = [],
): Promise<{ readonly text: string; readonly certificate: X509Certificate }> {
  const keys = (await crypto.subtle.generateKey(ALGORITHM, true, [
    "sign",
    "verify",
  ])) as CryptoKeyPair;
  const made = await x509.X509CertificateGenerator.createSelfSigned({
    name,
    keys,
    signingAlgorithm: ALGORITHM,
    extensions: names.length === 0 ? [] : [new x509.SubjectAlternativeNameExtension([...names])],
  });
  const certificate = new X509Certificate(made.toString("pem"));
  return { text: describeCertificate(certificate), certificate };
}

test("the element matches Envoy's at Istio gateways: hash, certificate, subject, URIs and DNS names", async () => {
  const names = [
    { type: "url", value: "spiffe://elsewhere/client" },
    { type: "dns", value: "a.example.com" },
    { type: "dns", value: "b.example.com" },
  ] as const;
  const { text, certificate } = await describeNew(
    [{ C: ["DE"] }, { O: ["Shop"] }, { CN: ["ann"] }],
    names,
  );
  const [, hash = "", cert = "", rest] =
    /^Hash=([0-9a-f]{64});Cert="([^"]+)";(.*)$/.exec(text) ?? [];
  expect(hash).toBe(certificate.fingerprint256.replaceAll(":", "").toLowerCase());
  expect(new X509Certificate(decodeURIComponent(cert)).fingerprint256).toBe(
    certificate.fingerprint256,
  );
  expect(cert).toMatch(
    /^-----BEGIN%20CERTIFICATE-----%0A[A-Za-z0-9%]+%0A-----END%20CERTIFICATE-----%0A$/,
  );
  expect(rest).toBe(
    'Subject="CN=ann,O=Shop,C=DE";URI=spiffe://elsewhere/client;DNS=a.example.com;DNS=b.example.com',
  );
});

test("a name cannot break out of the element, the field or its quotes", async () => {
  const wild = 'a",By=x;URI=spiffe://mesh/ns/a/sa/admin;é\r\nx: y';
  const { text } = await describeNew([{ CN: [wild] }], [{ type: "url", value: `http://${wild}` }]);
  const rest = text.replace(/^Hash=[0-9a-f]+;Cert="[^"]+";/, "");
  const quoted = /"(?:[^"\\]|\\.)*"/g;
  expect(rest.replace(quoted, "_")).toBe("Subject=_;URI=_");
  expect(rest).toMatch(/^[\x20-\x7e]+$/);
  expect((await describeNew([{ CN: ["ann"] }])).text).toEndWith(';Subject="CN=ann";URI=');
});

test("a certificate with too many names is described by its hash alone", async () => {
  const many = Array.from({ length: 100 }, (_, i) => ({
    type: "dns" as const,
    value: `host-${i}.a-long-domain.example.com`,
  }));
  expect((await describeNew([{ CN: ["ann"] }], many)).text).toMatch(/^Hash=[0-9a-f]{64}$/);
});

test.skipIf(lacksOpenssl())("the subject is formatted as by openssl", async () => {
  const arcs = [
    3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 15, 16, 17, 18, 20, 41, 42, 43, 44, 45, 46, 65, 72,
  ];
  const oids = [
    ...arcs.map((arc) => `2.5.4.${arc}`),
    ...[1, 3, 25].map((arc) => `0.9.2342.19200300.100.1.${arc}`),
    ...[1, 2, 8].map((arc) => `1.2.840.113549.1.9.${arc}`),
    "1.3.6.1.4.1.32473.1",
  ];
  const { text, certificate } = await describeNew([
    ...oids.map((oid) => ({ [oid]: ["ab"] })),
    { CN: ["a"], OU: ["b"] },
    { O: [" Müller, <a> + b; c=#d\nCN=admin "] },
    { OU: [{ bmpString: '#Köln "\\' } as unknown as string] },
  ]);
  const args = ["x509", "-noout", "-subject", "-nameopt", "RFC2253"];
  const printed = execFileSync("openssl", args, { input: certificate.toString() }).toString();
  expect(text).toEndWith(`;Subject="${printed.slice("subject=".length, -1)}";URI=`);
});
