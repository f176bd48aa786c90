// Tests the position of an endorsement. mesh-tls.test.ts tests endorsed certificates in handshakes.
import { expect, test } from "bun:test";
import { generateKeyPairSync, sign } from "node:crypto";
import { ENDORSEMENT_HEAD, isEndorsed, writeAnchor } from "./trust-anchor.ts";

test("a valid signature endorses a certificate only inside the endorsement's extension", () => {
  const { publicKey, privateKey } = generateKeyPairSync("ed25519");
  const key = publicKey.export({ type: "spki", format: "der" }).subarray(-32);
  const anchor = writeAnchor("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----", key);
  const endorses = (head: string, signer = privateKey): boolean => {
    const signed = Buffer.concat([Buffer.from(`30820089${head}`, "hex"), key]);
    const parts = [Buffer.from("3082008d", "hex"), signed, sign(null, signed, signer)];
    return isEndorsed(Buffer.concat(parts), [anchor]);
  };
  expect(endorses(ENDORSEMENT_HEAD)).toBe(true);
  expect(endorses(ENDORSEMENT_HEAD.replace("2a86", "2b86"))).toBe(false);
  // The second check must not find the forgery in the cache.
  const forger = generateKeyPairSync("ed25519").privateKey;
  for (let i = 0; i < 2; i++) expect(endorses(ENDORSEMENT_HEAD, forger)).toBe(false);
});
