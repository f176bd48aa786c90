// Tests that the real Vault accepts JWT-SVIDs, with keys from the OpenID discovery document.
import { afterAll, beforeAll, expect, test } from "bun:test";
import type { JwtSvidResponse } from "#agent/api/security/svid.ts";
import { TestVault } from "#test/support/security/vault.ts";
import { ReportingMesh } from "#test/support/server/reporting-mesh.ts";

let mesh: ReportingMesh;
let vault: TestVault;
const identityOf = (account: string) => `spiffe://mesh.test/ns/default/sa/${account}`;

beforeAll(async () => {
  [mesh, vault] = await Promise.all([ReportingMesh.start(), TestVault.start()]);
  await mesh.join("a", "10.0.0.1", "billing", "other");
  const { url, trustBundle } = mesh.registry;
  const metadata = { name: "mesh", namespace: "istio-system" };
  await mesh.apply([
    { apiVersion: "ironmesh.dev/v1", kind: "MeshConfig", metadata, spec: { jwtIssuer: url } },
  ]);
  await vault.request("POST", "sys/auth/jwt", { type: "jwt" });
  await vault.request("POST", "auth/jwt/config", {
    oidc_discovery_url: url,
    oidc_discovery_ca_pem: trustBundle.join(""),
    bound_issuer: url,
  });
  await vault.request("POST", "auth/jwt/role/billing", {
    role_type: "jwt",
    user_claim: "sub",
    bound_audiences: "vault",
    bound_subject: identityOf("billing"),
    token_policies: "billing",
  });
});
afterAll(() => Promise.all([mesh?.close(), vault?.stop()]));

async function tokenFor(account: string, audience = "vault"): Promise<string> {
  const request = { identity: identityOf(account), audiences: [audience] };
  return (await mesh.requestAs<JwtSvidResponse>("a", "POST", "/v1/spiffe/jwt-svids", request)).body
    .token;
}
const logIn = (jwt: string) =>
  vault.request("POST", "auth/jwt/login", { role: "billing", jwt }, "").catch(String);
const LOGGED_IN = { auth: { policies: ["billing", "default"] } };

test("Vault accepts only a JWT-SVID with the role's subject and audience", async () => {
  expect(await logIn(await tokenFor("billing"))).toMatchObject(LOGGED_IN);
  expect(await logIn(await tokenFor("other"))).toContain("subject");
  expect(await logIn(await tokenFor("billing", "cloud"))).toContain("audience");
});

test.each([false, true])("Vault follows a rotation (compromised: %p)", async (isCompromised) => {
  const old = await tokenFor("billing");
  await mesh.request("POST", "/v1/spiffe/rotate", { afterMs: 0, isCompromised });
  expect(await logIn(await tokenFor("billing"))).toMatchObject(LOGGED_IN);
  if (isCompromised) expect(await logIn(old)).toContain("signature");
  else expect(await logIn(old)).toMatchObject(LOGGED_IN);
});
