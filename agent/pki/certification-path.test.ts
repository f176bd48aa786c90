// Tests paths under a company's CA. test/differential compares more of them with the TLS libraries.
import { afterAll, test as anyTest, expect } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { CHAIN_CASES, type ChainCase, createCas } from "#test/support/security/company-chains.ts";
import { endorsementKeyPem, testAnchor } from "#test/support/security/endorsement.ts";
import { lacksOpenssl } from "#test/support/security/openssl-ca.ts";
import { verifyChain } from "./verify-chain.ts";
import { createCsr, createIntermediate, issueCertificate, readCsr } from "./x509.ts";

const trustDomain = "mesh.corp.test";
const test = anyTest.skipIf(lacksOpenssl());
const directory = mkdtempSync(join(tmpdir(), "ironmesh-paths-"));
afterAll(() => rmSync(directory, { recursive: true }));

/** Verifies a leaf of our own intermediate under the last CA. */
async function refusalOf({ cas, roots = [0], sent }: ChainCase, dns: readonly string[] = []) {
  const made = createCas(directory, cas);
  const pemAt = (at: number): string => made[at]?.certificatePem ?? "";
  const { csrPem } = await createCsr(`spiffe://${trustDomain}/ns/default/sa/a`);
  const [csr, last] = [await readCsr(csrPem), made.at(-1)];
  if (!csr.ok || last === undefined) throw new Error("the case has no leaf");
  const request = { trustDomain, nowMs: Date.now(), lifetimeMs: 60_000 };
  const issuer = await createIntermediate(last, request);
  const leaf = await issueCertificate(issuer, { ...csr.value, ...request, dns, endorsementKeyPem });
  const chain = [leaf, issuer.certificatePem, ...(sent ?? [...cas.keys()]).map(pemAt)];
  const verdict = await verifyChain(
    chain,
    { trustDomain, roots: roots.map(pemAt).map(testAnchor) },
    request.nowMs,
  );
  return verdict.ok ? undefined : verdict.error;
}

test.each([
  "RSA keys",
  "P-384 keys",
  "an RSA root of 1024 bits",
  "an arbitrary key identifier",
  "a CA for code signing",
  "a cross-certificate above the trusted root",
  "an expired root before its renewal",
  "a permitted URI host",
  "an excluded URI",
  "another directory name permitted",
])("a path with %s gets its verdict", async (name) => {
  const chainCase = CHAIN_CASES[name] ?? { cas: [] };
  expect(await refusalOf(chainCase)).toBe(chainCase.refusal);
});

test("a CA for servers only cannot issue a workload's certificate", async () => {
  const cas = [{}, { extensions: { extendedKeyUsage: "serverAuth" } }];
  expect(await refusalOf({ cas })).toBe("wrong_issuer_purpose");
});

test("the number of comparisons between names and constraints is bounded", async () => {
  const dns = Array.from({ length: 70 }, (_, at) => `n${at}.test`);
  const nameConstraints = dns.map((name) => `permitted;DNS:${name}`).join();
  const cas = [{ extensions: { nameConstraints } }];
  expect(await refusalOf({ cas }, dns.slice(0, 10))).toBeUndefined();
  expect(await refusalOf({ cas }, dns)).toBe("unsupported_name_constraint");
});

test("a CA with the SPIFFE ID of another trust domain cannot issue a workload's certificate", async () => {
  const named = (uri: string) =>
    refusalOf({ cas: [{ extensions: { subjectAltName: `URI:${uri}` } }] });
  expect(await named("spiffe://other.test")).toBe("wrong_trust_domain");
  expect(await named("https://other.test")).toBeUndefined();
});

test("a root without a key identifier is the issuer of a certificate that names one", async () => {
  const extensions = { subjectKeyIdentifier: "none", authorityKeyIdentifier: "none" };
  const cas = [{ name: "root", extensions }, { name: "root", by: 1 }, {}];
  expect(await refusalOf({ cas, sent: [2] })).toBeUndefined();
});
