// Tests verification of signed manifests and of the server's identity.

import { beforeAll, expect, test } from "bun:test";
import { X509Certificate } from "node:crypto";
import { hostIdentity, serverIdentity } from "#agent/api/schema/spiffe.ts";
import type { SignedManifest } from "#agent/api/session/session.ts";
import { serverTls } from "#agent/control/client/server-tls.ts";
import { writeAnchor } from "#agent/io/trust-anchor.ts";
import { publicEndorsementKey } from "#agent/pki/leaf-der.ts";
import { uriIn } from "#agent/pki/pem.ts";
import { verifySigned } from "#agent/pki/server-signature.ts";
import { openSigningKey, signText } from "#agent/pki/signature.ts";
import { createStatementKey } from "#agent/pki/signed-statement.ts";
import type { CaKeyPair } from "#agent/pki/x509.ts";
import {
  createCsr,
  createIntermediate,
  createRoot,
  issueCertificate,
  readCsr,
} from "#agent/pki/x509.ts";

const NOW = 1_800_000_000_000;
const HOUR = 3_600_000;
const request = { trustDomain: "mesh.test", nowMs: NOW, lifetimeMs: 10 * HOUR };
const SERVER = serverIdentity("mesh.test");
const MANIFEST = { epoch: 1, version: 2, host: "vm-1", units: ["a".repeat(64)], issuedAtMs: NOW };
const PAYLOAD = JSON.stringify(MANIFEST);

const endorsementKeyPem = createStatementKey();
let intermediate: CaKeyPair;
let trust: { trustDomain: string; roots: string[] };
beforeAll(async () => {
  const root = await createRoot(request);
  intermediate = await createIntermediate(root, request);
  trust = {
    trustDomain: "mesh.test",
    roots: [writeAnchor(root.certificatePem, publicEndorsementKey(endorsementKeyPem))],
  };
});

async function signedBy(identity: string, payload = PAYLOAD): Promise<SignedManifest> {
  const { csrPem, keyPem } = await createCsr(identity);
  const csr = await readCsr(csrPem);
  if (!csr.ok) throw new Error(csr.error);
  const leaf = await issueCertificate(intermediate, {
    ...csr.value,
    nowMs: NOW,
    lifetimeMs: HOUR,
    endorsementKeyPem,
  });
  const signature = await signText(await openSigningKey(keyPem), payload);
  return { payload, signature, certificates: [leaf, intermediate.certificatePem] };
}
const reasonFor = async (signed: SignedManifest, nowMs = NOW): Promise<string> => {
  const verified = await verifySigned(signed, trust, nowMs);
  return verified.ok ? "believed" : verified.error;
};

test("a manifest signed by the config server is accepted", async () => {
  expect(await verifySigned(await signedBy(SERVER), trust, NOW)).toEqual({
    ok: true,
    value: PAYLOAD,
  });
});

test("a manifest signed by a host or a workload of the same mesh is refused", async () => {
  for (const identity of [
    hostIdentity("mesh.test", "vm-2"),
    "spiffe://mesh.test/ns/default/sa/config-server",
  ]) {
    expect(await reasonFor(await signedBy(identity))).toContain("not a config server");
  }
});

test("an altered manifest or a wrong signature is rejected", async () => {
  const signed = await signedBy(SERVER);
  const altered = { ...signed, payload: PAYLOAD.replace('"version":2', '"version":3') };
  expect(await reasonFor(altered)).toContain("signature is invalid");
  const { signature } = await signedBy(SERVER);
  expect(await reasonFor({ ...signed, signature })).toContain("signature is invalid");
});

test("a manifest signed by an expired certificate or without a chain is refused", async () => {
  const signed = await signedBy(SERVER);
  expect(await reasonFor(signed, NOW + 2 * HOUR)).toContain("expired");
  expect(await reasonFor({ ...signed, certificates: [] })).toContain("no_certificate");
  expect(await reasonFor({ ...signed, certificates: signed.certificates.slice(0, 1) })).toContain(
    "untrusted_issuer",
  );
});

test("only the SPIFFE ID identifies the server, regardless of other SANs and its address", async () => {
  const { raw } = new X509Certificate((await signedBy(SERVER)).certificates[0] ?? "");
  const { checkServerIdentity } = serverTls(trust, undefined);
  const check = (subjectaltname: string) =>
    checkServerIdentity("10.0.0.1", { subjectaltname, raw });
  expect(check(`URI:${SERVER}, DNS:a.example`)).toBeUndefined();
  expect(check(`DNS:a.example, URI:${SERVER}-2`)).toBeInstanceOf(Error);
  expect(check("DNS:a.example, IP Address:10.0.0.1")).toBeInstanceOf(Error);
  expect(checkServerIdentity("10.0.0.1", { raw })).toBeInstanceOf(Error);
});

test("a SAN with a forged second entry or two URIs gives no identity", () => {
  expect(uriIn(`DNS:"a, URI:${SERVER}"`)).toBeUndefined();
  expect(uriIn(`URI:${SERVER}, URI:${SERVER}`)).toBeUndefined();
});
