// Tests the CA: which identities it issues, certificate lifetimes, and rotation of the
// intermediate.

import { afterEach, beforeEach, expect, test } from "bun:test";
import { mkdtempSync, readdirSync, rmSync, statSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { hostIdentity, serverIdentity } from "#agent/api/schema/spiffe.ts";
import { BACKDATE_MS } from "#agent/base/clock.ts";
import { readCertificate, verifyChain } from "#agent/pki/verify-chain.ts";
import { createCsr } from "#agent/pki/x509.ts";
import { CaFiles } from "./ca-files.ts";
import { INTERMEDIATE_LIFETIME_MS, Issuer, LEAF_LIFETIME_MS } from "./issuer.ts";

const TD = "mesh.test";
const GRANT = { name: "vm-1", serviceAccounts: ["default/reviews"] };
let stateDir: string;
let nowMs: number;
const open = (trustDomain = TD) =>
  Issuer.open(trustDomain, { files: new CaFiles(stateDir), nowMs: () => nowMs });
const issue = async (issuer: Issuer, identity: string) =>
  issuer.issue((await createCsr(identity)).csrPem, GRANT);

beforeEach(() => {
  stateDir = mkdtempSync(join(tmpdir(), "ironmesh-ca-"));
  nowMs = 1_800_000_000_000;
});
afterEach(() => rmSync(stateDir, { recursive: true }));

test("a host gets its own identity and those of its grant, and no other", async () => {
  const issuer = await open();
  const granted = [hostIdentity(TD, "vm-1"), "spiffe://mesh.test/ns/default/sa/reviews"];
  for (const identity of granted) {
    const issued = await issue(issuer, identity);
    if (!issued.ok) throw new Error(issued.error);
    const trust = { trustDomain: TD, roots: issuer.trustBundle };
    const verified = await verifyChain(issued.value.certificates, trust, nowMs);
    expect(verified).toEqual({ ok: true, value: identity });
  }
  for (const identity of [
    hostIdentity(TD, "vm-2"),
    serverIdentity(TD),
    "spiffe://mesh.test/ns/default/sa/reviews2",
    "spiffe://mesh.test/ns/ironmesh-system/sa/reviews",
    "spiffe://other.test/ns/default/sa/reviews",
  ]) {
    expect(await issue(issuer, identity)).toEqual({ ok: false, error: "identity_not_granted" });
  }
});

test("a certificate lives 24 hours and begins 5 minutes before it was issued", async () => {
  const issued = await issue(await open(), hostIdentity(TD, "vm-1"));
  const facts = readCertificate(issued.ok ? (issued.value.certificates[0] ?? "") : "");
  expect(facts?.notBeforeMs).toBe(nowMs - BACKDATE_MS);
  expect(facts?.notAfterMs).toBe(nowMs + LEAF_LIFETIME_MS);
});

test("certificates of a test mesh live as short as 10 seconds, counted from their issue, and no shorter", async () => {
  const openWith = (leafLifetimeMs: number) =>
    Issuer.open(TD, {
      files: new CaFiles(stateDir),
      nowMs: () => nowMs,
      leafLifetimeMs,
    });
  const own = await (await openWith(10_000)).issueServer({ dns: [], ips: [] });
  expect([own.issuedAtMs, own.notAfterMs]).toEqual([nowMs, nowMs + 10_000]);
  expect(openWith(9_999)).rejects.toThrow("lifetime must be at least 10 s");
});

test("a CSR that is not PKCS#10 or has a bad signature is rejected", async () => {
  const issuer = await open();
  expect(await issuer.issue("hello", GRANT)).toEqual({ ok: false, error: "csr_malformed" });
  const { csrPem } = await createCsr(hostIdentity(TD, "vm-1"));
  const [head = "", body = "", tail = ""] =
    /^(-----BEGIN.*-----\n)([\s\S]*)(-----END.*\n)$/.exec(csrPem)?.slice(1) ?? [];
  const der = Buffer.from(body, "base64");
  der[der.length - 1] = (der.at(-1) ?? 0) ^ 1;
  const forged = `${head}${der.toString("base64")}\n${tail}`;
  expect(await issuer.issue(forged, GRANT)).toMatchObject({ ok: false });
});

test("the CA survives a restart, its files are private, and no temporary file is left", async () => {
  const first = await open();
  const again = await open();
  expect(again.caSha256).toBe(first.caSha256);
  expect(first.caSha256).toMatch(/^[0-9a-f]{64}$/);
  const files = readdirSync(join(stateDir, "ca")).sort();
  expect(files).toEqual([
    "endorsement-key.pem",
    "intermediate.pem",
    "root-private.pem",
    "trust-domain",
  ]);
  for (const file of files) {
    expect(statSync(join(stateDir, "ca", file)).mode & 0o777).toBe(0o600);
  }
});

test("a state directory of another trust domain is rejected at start, naming both", async () => {
  await open();
  expect(open("other.test")).rejects.toThrow("belongs to trust domain mesh.test, not other.test");
});

test("the intermediate is replaced at half its lifetime, and new certificates verify against the same root", async () => {
  const issuer = await open();
  const identity = hostIdentity(TD, "vm-1");
  const before = await issue(issuer, identity);
  await issuer.renew();
  const same = await issue(issuer, identity);
  nowMs += INTERMEDIATE_LIFETIME_MS / 2;
  await issuer.renew();
  const after = await issue(issuer, identity);
  if (!before.ok || !same.ok || !after.ok) throw new Error("refused");
  expect(same.value.certificates[1]).toBe(before.value.certificates[1] ?? "");
  expect(after.value.certificates[1]).not.toBe(before.value.certificates[1]);
  const trust = { trustDomain: TD, roots: issuer.trustBundle };
  expect((await verifyChain(after.value.certificates, trust, nowMs)).ok).toBe(true);
});

test("a missing root is not replaced by a new one", async () => {
  await open();
  rmSync(join(stateDir, "ca/root-private.pem"));
  await expect(open()).rejects.toThrow("ca/root-private.pem is missing");
});

test("a lost CA directory is not replaced by a new CA, until the operator removes its hash", async () => {
  writeFileSync(join(stateDir, "ca-sha256"), (await open()).caSha256);
  rmSync(join(stateDir, "ca"), { recursive: true });
  await expect(open()).rejects.toThrow("ca/root-private.pem is missing");
  rmSync(join(stateDir, "ca-sha256"));
  await open();
});

for (const days of [200, -200, 5_000, -5_000])
  test(`after a start with a clock that was off by ${days} days, the CA issues valid certificates`, async () => {
    const rightMs = nowMs;
    await open();
    nowMs += days * 86_400_000;
    const issuer = await open();
    await issuer.issueServer({ dns: [], ips: [] });
    nowMs = rightMs;
    await issuer.renew();
    for (const one of [issuer, await open()]) {
      const { certificates } = await one.issueServer({ dns: [], ips: [] });
      const trust = { trustDomain: TD, roots: one.trustBundle };
      expect(await verifyChain(certificates, trust, nowMs)).toMatchObject({ ok: true });
    }
  });

test("a CA that was created 200 days ahead works once the clock is set, and none is created in 1970", async () => {
  const rightMs = nowMs;
  nowMs = 1_000;
  await expect(open()).rejects.toThrow("clock shows 1970-01-01");
  nowMs = rightMs + 200 * 86_400_000;
  const issuer = await open();
  nowMs = rightMs;
  await issuer.renew();
  const { certificates } = await issuer.issueServer({ dns: [], ips: [] });
  const trust = { trustDomain: TD, roots: issuer.trustBundle };
  expect(await verifyChain(certificates, trust, nowMs)).toMatchObject({ ok: true });
});
