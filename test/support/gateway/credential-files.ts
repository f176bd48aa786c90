// A credential as files on an edge host, as Gateways name it: DIRECTORY/NAME/tls.crt, tls.key and ca.crt.
import { mkdirSync, writeFileSync } from "node:fs";
import { type TestAuthority, testLeaf } from "../security/test-pki.ts";

export async function keepCredential(
  directory: string,
  name: string,
  authority: TestAuthority,
  hosts: readonly string[],
): Promise<void> {
  const { certificates, keyPem } = await testLeaf(authority, hosts);
  const place = `${directory}/${name}`;
  mkdirSync(place, { recursive: true });
  writeFileSync(`${place}/tls.crt`, certificates.join("\n"));
  writeFileSync(`${place}/tls.key`, keyPem);
  writeFileSync(`${place}/ca.crt`, authority.pem);
}
