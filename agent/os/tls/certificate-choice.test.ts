// Tests the chain that a gateway passes to its TLS runtime.
import { expect, test } from "bun:test";
import { testCa, testLeaf } from "#test/support/security/test-pki.ts";
import { orderedChain } from "./certificate-choice.ts";

test("a chain of one certificate loses the key that precedes it in its file", async () => {
  const { certificates, keyPem } = await testLeaf(await testCa(), ["shop.test"]);
  expect(orderedChain(`${keyPem}\n${certificates[0]}`)).toStartWith("-----BEGIN CERTIFICATE-----");
});
