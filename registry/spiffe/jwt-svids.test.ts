// Tests the JWT-SVIDs that the config server signs, and the rotation of their key.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { decodeJwt, decodeProtectedHeader } from "jose";
import { hostIdentity } from "#agent/api/schema/spiffe.ts";
import {
  type JwtRotationResponse,
  type JwtSvidResponse,
  SPIFFE_PATHS,
} from "#agent/api/security/svid.ts";
import { ReportingMesh } from "#test/support/server/reporting-mesh.ts";

const WEB = "spiffe://mesh.test/ns/default/sa/web";
let mesh: ReportingMesh;
beforeAll(async () => {
  mesh = await ReportingMesh.start();
  await mesh.join("a", "10.0.0.1", "web");
});
afterAll(() => mesh.close());

const issue = (identity = WEB, audiences = ["vault"]) =>
  mesh.requestAs<JwtSvidResponse>("a", "POST", "/v1/spiffe/jwt-svids", { identity, audiences });

test("the server signs a token of five minutes, only for a granted account", async () => {
  const { exp = 0, ...claims } = decodeJwt((await issue()).body.token);
  expect(claims).toEqual({ sub: WEB, aud: ["vault"], iat: exp - 300 });
  for (const identity of [`${WEB}2`, WEB.replace("test", "other"), hostIdentity("mesh.test", "a")])
    expect((await issue(identity)).status).toBe(403);
  expect((await issue(WEB, [])).status).toBe(400);
  expect((await mesh.request("GET", SPIFFE_PATHS.discovery)).status).toBe(404);
});

test("a new key is published before it signs, and the old key outlives its tokens", async () => {
  const signerAndKeys = async () => {
    const { token, keys } = (await issue()).body;
    return [decodeProtectedHeader(token).kid, keys.map(({ kid }) => kid)];
  };
  const [old] = await signerAndKeys();
  const request = { afterMs: 3_600_000, isCompromised: false };
  const { keyId } = (await mesh.request<JwtRotationResponse>("POST", "/v1/spiffe/rotate", request))
    .body;
  await mesh.registry.close();
  await mesh.restart();
  expect(await signerAndKeys()).toEqual([old, [keyId, old]]);
  mesh.jump(3_900_000);
  expect(await signerAndKeys()).toEqual([keyId, [keyId, old]]);
  mesh.jump(900_000);
  expect(await signerAndKeys()).toEqual([keyId, [keyId]]);
  mesh.jump(-4_800_000);
});

test("a restore replaces the key, which may have been compromised after the backup", async () => {
  const keys = async () =>
    (await mesh.request<JwtSvidResponse>("GET", SPIFFE_PATHS.keys)).body.keys;
  const [old] = await keys();
  await mesh.registry.close();
  await mesh.restart(true);
  expect((await keys()).map(({ kid }) => kid === old?.["kid"])).toEqual([false]);
});
