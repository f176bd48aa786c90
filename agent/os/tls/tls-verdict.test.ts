// Tests verifying a peer certificate independently of the runtime.
import { expect, test } from "bun:test";
import { X509Certificate } from "node:crypto";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { TLSSocket } from "node:tls";
import { createCas } from "#test/support/security/company-chains.ts";
import { lacksOpenssl } from "#test/support/security/openssl-ca.ts";
import { testCa, testLeaf } from "#test/support/security/test-pki.ts";
import { chainsToRoot, verdictOf } from "./tls-verdict.ts";

const A = "spiffe://test.mesh/ns/default/sa/a";
const read = (pem: string | undefined) => new X509Certificate(pem ?? "");

test("a certificate verifies only against its own root, and only until it expires", async () => {
  const [root, other] = [await testCa(), await testCa("other")];
  const leaf = read((await testLeaf(root, [A])).certificates[0]);
  const forged = read((await testLeaf(await testCa(), [A])).certificates[0]);
  const old = read((await testLeaf(root, [A], -60_000)).certificates[0]);
  const both = `${other.pem}\n${root.pem}`;
  expect(chainsToRoot(leaf, both)).toBe(true);
  expect(
    [leaf, leaf, forged, old].map((one, at) =>
      chainsToRoot(one, ["", other.pem, both, both][at] ?? ""),
    ),
  ).toEqual([false, false, false, false]);
});

test.skipIf(lacksOpenssl())(
  "a chain verifies only if its CAs allow clients and have no name constraints",
  () => {
    const directory = mkdtempSync(join(tmpdir(), "ironmesh-verdict-"));
    const verifies = (extensions: Record<string, string>): boolean => {
      const cas = createCas(directory, [{}, { extensions }, {}]);
      const [root = "", issuer, leaf] = cas.map((ca) => ca.certificatePem);
      return chainsToRoot(read(leaf), root, [read(issuer)]);
    };
    const verdicts = [
      verifies({ extendedKeyUsage: "clientAuth" }),
      verifies({ extendedKeyUsage: "serverAuth" }),
      verifies({ nameConstraints: "permitted;DNS:corp.test" }),
    ];
    rmSync(directory, { recursive: true });
    expect(verdicts).toEqual([true, false, false]);
  },
);

test("a resumed client is verified by its certificate, even if the runtime reports it as authorized", async () => {
  const root = await testCa();
  const own = (await testLeaf(root, [A])).certificates[0];
  const forged = (await testLeaf(await testCa(), [A])).certificates[0];
  const resumed = (pem: string | undefined) =>
    ({
      authorized: true,
      isSessionReused: () => true,
      getPeerX509Certificate: () => read(pem),
      getPeerCertificate: () => read(pem),
    }) as unknown as TLSSocket;
  const codes = [own, forged].map((pem) => verdictOf(resumed(pem), root.pem)?.code);
  expect(codes).toEqual([undefined, "UNABLE_TO_VERIFY_LEAF_SIGNATURE"]);
});
