// Writes a credential as files on a gateway host, where Gateways find it: DIRECTORY/NAME/tls.crt,
// tls.key and ca.crt.
import { mkdirSync, writeFileSync } from "node:fs";
import { type TestCa, testLeaf } from "#test/support/security/test-pki.ts";

export async function writeCredential(
  directory: string,
  name: string,
  ca: TestCa,
  hosts: readonly string[],
): Promise<void> {
  const { certificates, keyPem } = await testLeaf(ca, hosts);
  const credentialDir = `${directory}/${name}`;
  mkdirSync(credentialDir, { recursive: true });
  writeFileSync(`${credentialDir}/tls.crt`, certificates.join("\n"));
  writeFileSync(`${credentialDir}/tls.key`, keyPem);
  writeFileSync(`${credentialDir}/ca.crt`, ca.pem);
}
