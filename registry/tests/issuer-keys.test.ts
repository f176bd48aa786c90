// Tests the JWKS that the config server fetches for hosts. It fetches only URLs that a
// RequestAuthentication names.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { createServer, type Server } from "node:http";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { hostIdentity } from "#agent/api/schema/spiffe.ts";
import { parseJoinToken } from "#agent/api/session/join-token.ts";
import type { JoinResponse } from "#agent/api/session/session.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { systemClock, systemTimers } from "#agent/os/sys/clock.ts";
import { createCsr } from "#agent/pki/x509.ts";
import { type Registry, startRegistry } from "#registry/registry.ts";
import { keySetOf, Signer } from "#test/support/security/tokens.ts";
import { apiRequest, type Credentials } from "#test/support/server/config-server-client.ts";

const stateDir = mkdtempSync(join(tmpdir(), "ironmesh-issuer-keys-"));
let registry: Registry;
let host: Credentials;
let issuer: Server;
let url: string;
let fetches = 0;

beforeAll(async () => {
  const listen = { address: "127.0.0.1", port: 0 };
  registry = await startRegistry(
    { stateDir, listen, advertise: ["127.0.0.1"], trustDomain: "mesh.test" },
    { clock: systemClock(), timers: systemTimers(), log: SILENT_LOG },
  );
  const keys = keySetOf(await Signer.make("ES256", "one"));
  issuer = createServer((_request, response) => {
    fetches += 1;
    response.end(keys);
  });
  await new Promise<void>((resolve) => issuer.listen(0, "127.0.0.1", resolve));
  url = `http://127.0.0.1:${(issuer.address() as AddressInfo).port}/keys`;
  host = await joined("vm-1");
});
afterAll(async () => {
  issuer.close();
  await registry.close();
  rmSync(stateDir, { recursive: true });
});

const operate = <T>(path: string, body: unknown) => {
  const operator = readFileSync(registry.operatorTokenFile, "utf8").trim();
  return apiRequest<T>(registry, "POST", path, body, { operator });
};
const keysOf = (from: string, as: { host?: Credentials } = { host }) =>
  apiRequest(registry, "POST", "/v1/issuer-keys", { url: from }, as);

async function joined(name: string): Promise<Credentials> {
  const grant = { host: name, serviceAccounts: [], ttlSeconds: 600 };
  const made = await operate<{ token: string }>("/v1/tokens", grant);
  const token = parseJoinToken(made.body.token);
  if (!token.ok) throw new Error(token.error);
  const { csrPem: csr, keyPem: key } = await createCsr(hostIdentity("mesh.test", name));
  const { secret } = token.value;
  const response = await apiRequest<JoinResponse>(registry, "POST", "/v1/join", {
    secret,
    host: name,
    csr,
    wallMs: Date.now(),
  });
  return { cert: response.body.certificates.join(""), key };
}

test("hosts get a JWKS only from a URL that a RequestAuthentication names, and share one fetch", async () => {
  const before = await keysOf(url);
  expect([before.status, before.body.error.code]).toEqual([404, "unknown_issuer"]);
  expect(fetches).toBe(0);
  const applied = await operate("/v1/apply", {
    documents: [
      {
        apiVersion: "security.istio.io/v1",
        kind: "RequestAuthentication",
        metadata: { name: "users", namespace: "default" },
        spec: { jwtRules: [{ issuer: "https://issuer.test", jwksUri: url }] },
      },
    ],
  });
  expect(applied.status).toBe(200);
  const responses = await Promise.all(Array.from({ length: 8 }, () => keysOf(url)));
  for (const { status, body } of responses)
    expect([status, body]).toMatchObject([200, { keys: [{ kid: "one" }] }]);
  expect(fetches).toBe(1);
  expect((await keysOf(`${url}?more`)).status).toBe(404);
  expect((await keysOf(url, {})).status).toBe(401);
  expect(fetches).toBe(1);
});
