// Tests which changes of a secret need a confirmation.

import { expect, setSystemTime, test } from "bun:test";
import { X509Certificate } from "node:crypto";
import { rootCertificates } from "node:tls";
import type { MeshState } from "#registry/store/store.ts";
import { readAll } from "#test/support/gateway/gateway-mesh.ts";
import {
  reissuedCa,
  type TestCa,
  testCa,
  testIntermediate,
  testLeaf,
} from "#test/support/security/test-pki.ts";
import { findBrokenUses, type SecretChange, type SecretParts } from "./broken-uses.ts";

const HOUR_MS = 3_600_000;
const [root, otherRoot] = [await testCa("Root"), await testCa("Other")];
const issuer = await testIntermediate(root, 10 * HOUR_MS);
const pair = async (names: string, ca = issuer, chain: readonly TestCa[] = [ca]) => ({
  pair: [
    ...(await testLeaf(ca, names.split(" "))).certificates,
    ...chain.map(({ pem }) => pem),
  ].join("\n"),
});
const cas = (...all: TestCa[]) => ({ authorities: all.map(({ pem }) => pem).join("\n") });

const resource = (apiVersion: string, kind: string, spec: string) =>
  `{apiVersion: ${apiVersion}/v1, kind: ${kind}, metadata: {name: x}, spec: ${spec}}`;
const gateway = (hosts: string, tls = "mode: SIMPLE, credentialName: s") =>
  resource(
    "networking.istio.io",
    "Gateway",
    `{servers: [{port: {number: 443, name: a, protocol: HTTPS}, hosts: [${hosts}], tls: {${tls}}}]}`,
  );
const rule = (mode: string) =>
  resource(
    "networking.istio.io",
    "DestinationRule",
    `{host: a.com, subsets: [{name: a, trafficPolicy: {tls: {mode: ${mode}, credentialName: s}}}]}`,
  );
const BACKEND = resource(
  "gateway.networking.k8s.io",
  "BackendTLSPolicy",
  '{targetRefs: [{group: "", kind: Service, name: a}], validation: {hostname: a.com, caCertificateRefs: [{group: "", kind: ConfigMap, name: s}]}}',
);
const LOGIN = resource(
  "ironmesh.dev",
  "OIDCAuthentication",
  "{selector: {matchLabels: {app: a}}, issuer: https://id.a.com, clientId: a, credentialName: s}",
);
const SITE = gateway("shop/a.com");
const MUTUAL = gateway("a.com", "mode: MUTUAL, credentialName: s");
const ANY = gateway('"*"');
const a = await pair("a.com");

function broken(
  yaml: string,
  secrets: Record<string, SecretParts>,
  after: SecretChange["after"],
  nowMs = Date.now(),
) {
  const resources = readAll(yaml).map((document) => ({
    document,
  })) as unknown as MeshState["resources"];
  const [name = ""] = Object.keys(secrets);
  return findBrokenUses({ name, after, stored: (one) => secrets[one] }, resources, nowMs).join();
}

type Case = [change: string, yaml: string, before: SecretParts, after: SecretChange["after"]];

test.each<[...Case, reason: string]>([
  ["another name", SITE, a, await pair("b.com"), "not valid for a.com"],
  ["a lost name", ANY, await pair("a.com b.com"), a, "not valid for b.com"],
  [
    "a lost wildcard",
    gateway('"*.a.com"'),
    await pair("*.a.com"),
    await pair("w.a.com"),
    "for *.a.com",
  ],
  ["a wildcard for the apex", SITE, a, await pair("*.a.com"), "not valid for a.com"],
  ["a lost wildcard over the host", gateway("w.a.com"), await pair("*.a.com"), a, "for w.a.com"],
  ["a missing intermediate", SITE, a, await pair("a.com", issuer, []), "ends at test intermediate"],
  ["another private CA", SITE, a, await pair("a.com", otherRoot), "ends at Other"],
  [
    "a CA with the old name",
    SITE,
    await pair("a.com", root),
    await pair("a.com", await testCa("Root")),
    "ends at Root",
  ],
  [
    "an expired issuer",
    SITE,
    a,
    await pair("a.com", await testIntermediate(root, -1_000)),
    "its issuer",
  ],
  ["only CAs", SITE, a, cas(root), "no certificate"],
  ["a deletion", SITE, a, undefined, "no certificate"],
  ["an order for another name", SITE, a, { orderedNames: ["b.com"] }, "not valid for a.com"],
  ["forgotten client CAs", MUTUAL, { ...a, ...cas(root) }, a, "the CA Root"],
  ["other client CAs", MUTUAL, { ...a, ...cas(root) }, { ...a, ...cas(otherRoot) }, "the CA Root"],
  ["other CAs of a rule", rule("SIMPLE"), cas(root), cas(otherRoot), "the CA Root"],
  ["fewer CAs of a backend", BACKEND, cas(root, otherRoot), cas(root), "the CA Other"],
  ["another client", rule("MUTUAL"), await pair("urn://a"), await pair("urn://b"), "for urn://a"],
  ["a client of another CA", rule("MUTUAL"), a, await pair("a.com", otherRoot), "ends at Other"],
  [
    "another client secret",
    LOGIN,
    { clientSecret: "a" },
    { clientSecret: "b" },
    "ends all sessions",
  ],
  ["a certificate for a login", LOGIN, { clientSecret: "a" }, a, "no client secret"],
  [
    "a provider's forgotten CA",
    LOGIN,
    { clientSecret: "a", ...cas(root) },
    { clientSecret: "a" },
    "the CA Root",
  ],
])("%s needs a confirmation", (_, yaml, before, after, reason) => {
  expect(broken(yaml, { s: before }, after)).toContain(reason);
  expect(broken(yaml, { unused: before }, after)).toBe("");
});

test.each<Case>([
  ["a renewal", SITE, a, await pair("a.com")],
  ["a further name", ANY, a, await pair("A.com b.com")],
  ["the loss of an unused name", SITE, await pair("a.com b.com"), a],
  ["a wildcard for a name", ANY, await pair("w.a.com"), await pair("*.a.com")],
  ["another intermediate", SITE, a, await pair("a.com", await testIntermediate(root, HOUR_MS))],
  ["a chain without its root", SITE, await pair("a.com", issuer, [issuer, root]), a],
  ["a completed chain", SITE, await pair("a.com", issuer, []), a],
  ["an order for the same name", SITE, a, { orderedNames: ["a.com"] }],
  ["the first certificate", SITE, {}, await pair("b.com")],
  ["a further CA", BACKEND, cas(root), cas(otherRoot, root)],
  ["a renewed CA", BACKEND, cas(root), cas(await reissuedCa(root))],
  [
    "the loss of an expired CA",
    BACKEND,
    cas(root, await testIntermediate(root, -1_000)),
    cas(root),
  ],
  ["the loss of unused CAs", SITE, { ...a, ...cas(root) }, a],
  ["a renewed client", rule("MUTUAL"), a, await pair("a.com")],
  ["the same client secret", LOGIN, { clientSecret: "a" }, { clientSecret: "a" }],
])("%s needs no confirmation", (_, yaml, before, after) => {
  expect(broken(yaml, { s: before }, after)).toBe("");
});

test("a certificate that is not valid yet cannot replace a valid one, but any can replace an expired one", async () => {
  setSystemTime(Date.now() + 2 * HOUR_MS);
  const later = await pair("a.com").finally(() => setSystemTime());
  expect(broken(SITE, { s: a }, later)).toContain("the certificate is valid only from");
  expect(broken(SITE, { s: a }, undefined, Date.now() + 2 * HOUR_MS)).toBe("");
});

test("a server's secrets count together, and its own CAs hide those of NAME-cacert", async () => {
  const both = gateway("a.com", "mode: SIMPLE, credentialNames: [s, t]");
  expect(broken(both, { s: a, t: a }, await pair("b.com"))).toBe("");
  expect(broken(MUTUAL, { "s-cacert": cas(root), s: a }, undefined)).toContain("the CA Root");
  const hidden = broken(MUTUAL, { s: a, "s-cacert": cas(root) }, { ...a, ...cas(otherRoot) });
  expect(hidden).toContain("the CA Root");
});

test("a chain that ends at a public root needs no confirmation", async () => {
  // No test can get a leaf from a public CA, so a public root stands in for one.
  const pem = rootCertificates.find((one) =>
    new X509Certificate(one).subject.includes("ISRG Root X1"),
  );
  const before = await pair("a.com");
  expect(broken(gateway("b.com"), { s: before }, { pair: `${pem}` })).toBe("");
  expect(broken(gateway("b.com"), { s: before }, { pair: otherRoot.pem })).toContain(
    "ends at Other",
  );
});
