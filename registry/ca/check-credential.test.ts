// Tests the validation of the certificates and keys that users pass to `meshctl resource secret create`.
import "reflect-metadata";
import { expect, test } from "bun:test";
import { generateKeyPairSync } from "node:crypto";
import * as x509 from "@peculiar/x509";
import { testCa, testIntermediate, testLeaf } from "#test/support/security/test-pki.ts";
import { checkCredential } from "./check-credential.ts";

const NOW = Date.now();
const DAY = 86_400_000;
const root = await testCa("Root 7");
const leaf = await testLeaf(root, ["shop.example.com", "198.51.100.7"], 90 * DAY);
const other = await testLeaf(root, ["shop.example.com"], 90 * DAY);
const certificate = leaf.certificates.join("\n");
const full = `${certificate}\n${root.pem}`;
const key = leaf.keyPem;

const flawOf = (given: Parameters<typeof checkCredential>[0], nowMs = NOW): string => {
  const checked = checkCredential(given, nowMs);
  return checked.ok ? "" : checked.error;
};

test("a chain and its key are stored as one PEM text, key first, with the names and dates extracted", () => {
  const checked = checkCredential({ certificate: `Subject: shop\n${full}`, key }, NOW);
  if (!checked.ok) throw new Error(checked.error);
  const { pair = "", certificate: view, warnings } = checked.value;
  expect(pair).toStartWith("-----BEGIN PRIVATE KEY-----");
  expect(pair.match(/^-----BEGIN CERTIFICATE-----$/gm)).toHaveLength(2);
  expect(pair).not.toContain("Subject");
  expect(view).toMatchObject({ names: ["shop.example.com", "198.51.100.7"], issuer: "Root 7" });
  expect(Math.abs((view?.notAfterMs ?? 0) - NOW - 90 * DAY)).toBeLessThan(60_000);
  expect(warnings).toEqual([]);
});

test("a certificate or key that clients would not accept is rejected with advice", () => {
  const short = generateKeyPairSync("rsa", { modulusLength: 1_024 }).privateKey;
  const locked = short.export({
    type: "pkcs8",
    format: "pem",
    cipher: "aes-256-cbc",
    passphrase: "x",
  }) as string;
  expect(flawOf({ certificate })).toContain("give both");
  expect(flawOf({})).toContain("the secret is empty");
  expect(flawOf({ certificate: full, key: other.keyPem })).toContain(
    "does not match the certificate",
  );
  expect(flawOf({ certificate: `${certificate}\n${other.certificates.join("")}`, key })).toContain(
    "no other certificate of the chain has signed this one",
  );
  expect(flawOf({ certificate: full, key }, NOW + 91 * DAY)).toMatch(/expired on \d{4}-\d\d-\d\d/);
  expect(flawOf({ certificate: "binary", key })).toContain("not PEM");
  expect(flawOf({ certificate: full, key: certificate })).toContain("the key is not PEM");
  expect(flawOf({ certificate: full, key: locked })).toContain("passphrase");
  expect(flawOf({ authorities: "x" })).toContain("the client CA certificates");
});

test("a chain is stored in order, whatever the order and repetition in its file", async () => {
  const middle = await testIntermediate(root, 90 * DAY);
  const { certificates, keyPem } = await testLeaf(middle, ["shop.example.com"], 90 * DAY);
  const pems = { l: certificates[0], m: middle.pem, r: root.pem, x: (await testCa("Other")).pem };
  const stored = (order: string) => {
    const text = [...order].map((name) => pems[name as "l"]).join("\n");
    const checked = checkCredential({ certificate: text, key: keyPem }, NOW);
    if (!checked.ok) throw new Error(checked.error);
    const { pair = "", warnings } = checked.value;
    const at = (name: string) => pair.indexOf(pems[name as "l"]?.trim() ?? "");
    const names = [...new Set(order)].sort((a, b) => at(a) - at(b)).join("");
    return [names, pair.split("BEGIN CERTIFICATE").length - 1, ...warnings];
  };
  for (const order of ["lmr", "rml", "lrm", "mlr", "llmr", "lmrlmr"])
    expect([order, ...stored(order)]).toEqual([order, "lmr", 3]);
  expect(stored("xml").join()).toMatch(/^lmx,3,Other has not signed[^,]*$/);
});

test("an empty file is rejected, because it would erase the stored secret", () => {
  expect(flawOf({ certificate: "", key: "" })).toContain("not PEM");
  expect(flawOf({ authorities: "" })).toContain("not PEM");
});

test("a certificate that is not for servers is rejected", async () => {
  const self = async (usage?: string) => {
    const name = { name: "ECDSA", namedCurve: "P-256", hash: "SHA-256" };
    const keys = (await crypto.subtle.generateKey(name, true, ["sign", "verify"])) as CryptoKeyPair;
    const made = await x509.X509CertificateGenerator.createSelfSigned({
      name: "CN=x",
      keys,
      signingAlgorithm: name,
      notAfter: new Date(NOW + 90 * DAY),
      extensions: usage === undefined ? [] : [new x509.ExtendedKeyUsageExtension([usage])],
    });
    const pkcs8 = Buffer.from(await crypto.subtle.exportKey("pkcs8", keys.privateKey));
    const keyPem = x509.PemConverter.encode(pkcs8, "PRIVATE KEY");
    return { certificate: made.toString("pem"), key: keyPem };
  };
  expect(flawOf(await self())).toBe("");
  expect(flawOf(await self("1.3.6.1.5.5.7.3.1"))).toBe("");
  expect(flawOf(await self("1.3.6.1.5.5.7.3.2"))).toContain("not for servers");
});

test("a key that gateways cannot use is rejected", () => {
  expect(flawOf({ certificate: P224, key: P224 })).toContain("gateways cannot use this key");
});

test("a client CA must be a CA certificate, and an expired one gives a warning", () => {
  expect(flawOf({ authorities: certificate })).toContain("is not a CA");
  const checked = checkCredential({ authorities: root.pem }, NOW + 2 * DAY);
  expect(checked.ok && checked.value.warnings.join()).toMatch(/^CA Root 7 expired on /);
});

test("a missing chain, near expiry and missing alternative names are warnings", async () => {
  const warningsOf = (text: string, keyPem: string, nowMs = NOW) => {
    const checked = checkCredential({ certificate: text, key: keyPem }, nowMs);
    return checked.ok ? checked.value.warnings.join() : checked.error;
  };
  expect(warningsOf(certificate, key)).toContain("no intermediate certificates");
  expect(warningsOf(full, key, NOW + 80 * DAY)).toContain("renew it soon");
  const nameless = await testLeaf(root, [], 90 * DAY);
  expect(warningsOf(`${nameless.certificates.join("")}${root.pem}`, nameless.keyPem)).toContain(
    "no subject alternative names",
  );
});

/** A key and certificate on P-224, a curve that TLS no longer supports. */
const P224 = `-----BEGIN PRIVATE KEY-----
MHgCAQAwEAYHKoZIzj0CAQYFK4EEACEEYTBfAgEBBBz3tCvNKWgv/R97hWO8Ubcu
+uMrmWqRCdpQtxVXoTwDOgAEcnfhjvf4M0n6OZknjYzLzJlQ7c3bGZA4/ZV/PLie
T5EkNwCGTGoW3tPc0MQPTy4WDcd9cPxQze8=
-----END PRIVATE KEY-----
-----BEGIN CERTIFICATE-----
MIIBWzCCAQqgAwIBAgIUeQa59/Od1GcRKxEqnc0xkOLA/xkwCgYIKoZIzj0EAwIw
DDEKMAgGA1UEAwwBeDAgFw0yNjEyMjQwMzMyNDNaGA8yMTI2MTEzMDAzMzI0M1ow
DDEKMAgGA1UEAwwBeDBOMBAGByqGSM49AgEGBSuBBAAhAzoABHJ34Y73+DNJ+jmZ
J42My8yZUO3N2xmQOP2Vfzy4nk+RJDcAhkxqFt7T3NDED08uFg3HfXD8UM3vo1Mw
UTAdBgNVHQ4EFgQUpIACEbKwPHGRQUi3lD0Nz5PduLgwHwYDVR0jBBgwFoAUpIAC
EbKwPHGRQUi3lD0Nz5PduLgwDwYDVR0TAQH/BAUwAwEB/zAKBggqhkjOPQQDAgM/
ADA8Ahw9B+vQgTE6Dc1etwAxNHmF6ywlWkuUn2Rqm1RyAhwye4e5cCxkAg/KyUKZ
0LlOUQXNzlIyq64dn6TS
-----END CERTIFICATE-----
`;
