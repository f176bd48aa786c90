// Tests the migration of a mesh from the embedded store to a real Consul.

import { expect } from "bun:test";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { SILENT_LOG } from "#agent/base/log.ts";
import { systemClock, systemTimers } from "#agent/os/sys/clock.ts";
import { migrateServer } from "#registry/main.ts";
import { type Registry, startRegistry } from "#registry/registry.ts";
import { skipFileIf } from "#test/support/base/skip-file.ts";
import { apiRequest } from "#test/support/server/config-server-client.ts";
import { lacksConsul, TestConsul } from "#test/support/server/consul.ts";
import { serverOptions } from "#test/support/server/server-options.ts";

const { afterAll, beforeAll, test } = skipFileIf(lacksConsul());
const TRUST_DOMAIN = "mesh.test";
const root = mkdtempSync(join(tmpdir(), "ironmesh-migrate-"));
const stateDir = join(root, "server");
let consul: TestConsul;
beforeAll(async () => {
  consul = await TestConsul.start();
});
afterAll(async () => {
  await consul.stop();
  rmSync(root, { recursive: true });
});

async function withServer<T>(
  isOnConsul: boolean,
  use: (registry: Registry, operator: string) => Promise<T>,
  isNewEpoch = false,
): Promise<T> {
  const registry = await startRegistry(
    {
      stateDir,
      listen: { address: "127.0.0.1", port: 0 },
      advertise: ["127.0.0.1"],
      trustDomain: TRUST_DOMAIN,
      isNewEpoch,
      ...(isOnConsul ? { consul: { url: consul.url } } : {}),
    },
    { clock: systemClock(), timers: systemTimers(), log: SILENT_LOG },
  );
  try {
    return await use(registry, readFileSync(registry.operatorTokenFile, "utf8").trim());
  } finally {
    await registry.close();
  }
}
const PATHS = [
  "/v1/resources",
  "/v1/tokens",
  "/v1/operators",
  "/v1/audit?limit=50",
  "/v1/audit/records?log=operators",
];
const contents = (registry: Registry, operator: string) =>
  Promise.all(
    PATHS.map(async (path) => {
      const { status, body } = await apiRequest<object>(registry, "GET", path, undefined, {
        operator,
      });
      expect({ path, status }).toEqual({ path, status: 200 });
      return body;
    }),
  );
const migrate = () =>
  migrateServer(
    serverOptions({ stateDir, trustDomain: TRUST_DOMAIN, consul: { url: consul.url } }),
  );

test("a mesh migrates to Consul completely, and neither store starts an empty mesh beside it", async () => {
  await expect(migrate()).rejects.toThrow("no mesh to move");
  const before = await withServer(false, async (registry, operator) => {
    const policy = (name: string) => ({
      apiVersion: "security.istio.io/v1",
      kind: "AuthorizationPolicy",
      metadata: { name, namespace: "default" },
      spec: {},
    });
    for (const names of [["a", "b"], ["c"]]) {
      const body = { documents: names.map(policy) };
      expect((await apiRequest(registry, "POST", "/v1/apply", body, { operator })).status).toBe(
        200,
      );
    }
    const token = { host: "vm-1", serviceAccounts: ["default/web"], ttlSeconds: 3_600 };
    expect((await apiRequest(registry, "POST", "/v1/tokens", token, { operator })).status).toBe(
      200,
    );
    await expect(migrate()).rejects.toThrow("is in use");
    return contents(registry, operator);
  });
  await expect(withServer(true, contents)).rejects.toThrow("holds no mesh yet");

  expect(await migrate()).toMatchObject({ version: 3, resources: 3, hosts: 0 });
  expect(await withServer(true, contents)).toEqual(before);
  const undone = await withServer(true, (registry, operator) =>
    apiRequest(registry, "POST", "/v1/changes/2/undo?dryRun=1", {}, { operator }),
  );
  expect(undone.body).toMatchObject({ results: [{ change: "deleted" }] });
  await expect(migrate()).rejects.toThrow("already holds this mesh, at version 3");
  await expect(withServer(false, contents)).rejects.toThrow("this server's mesh is in Consul");
  // With --new-epoch the embedded store can be used again. Its credentials are suspended.
  expect((await withServer(false, contents, true)).slice(0, 2)).toEqual([
    { ...Object(before[0]), version: 4 },
    { tokens: [] },
  ]);
});
