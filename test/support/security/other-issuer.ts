// Certificates from a CA that shares the mesh's root, as istiod's intermediate does.
import { createPrivateKey } from "node:crypto";
import { readFileSync } from "node:fs";
import {
  type CaKeyPair,
  createCsr,
  issueCertificate,
  type LeafRequest,
  readCsr,
} from "#agent/pki/x509.ts";
import type { TestLeaf } from "./test-pki.ts";

/** Reads a directory that opensslCa() has created. */
export const readCa = (cacerts: string): CaKeyPair => ({
  certificatePem: readFileSync(`${cacerts}/ca-cert.pem`, "utf8"),
  keyPem: String(
    createPrivateKey(readFileSync(`${cacerts}/ca-key.pem`)).export({
      type: "pkcs8",
      format: "pem",
    }),
  ),
});

/** A leaf for one hour, followed by its issuer. */
export async function issueBy(
  ca: CaKeyPair,
  identity: string,
  more: Partial<LeafRequest> = {},
): Promise<TestLeaf> {
  const { csrPem, keyPem } = await createCsr("spiffe://any/ns/any/sa/any");
  const csr = await readCsr(csrPem);
  if (!csr.ok) throw new Error(csr.error);
  const request = { ...csr.value, identity, nowMs: Date.now(), lifetimeMs: 3_600_000, ...more };
  return {
    identity,
    keyPem,
    certificates: [await issueCertificate(ca, request), ca.certificatePem],
  };
}
