// Tests the rotation of the mesh secret on SQLite and on a real Consul.
import { expect, spyOn } from "bun:test";
import { cpSync, mkdtempSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { SILENT_LOG } from "#agent/base/log.ts";
import { systemClock, systemTimers } from "#agent/os/sys/clock.ts";
import { readChange } from "#registry/changes/undo-log.ts";
import { ConsulClient } from "#registry/consul/client.ts";
import { MESH_SECRET_FILE, type MeshKeys, openMeshKeys } from "#registry/keys/mesh-secret.ts";
import { SecretCipher } from "#registry/keys/secret-cipher.ts";
import { startRegistry } from "#registry/registry.ts";
import { openConsulStore } from "#registry/store/open-consul.ts";
import { openEmbeddedStore } from "#registry/store/open-embedded.ts";
import { skipFileIf } from "#test/support/base/skip-file.ts";
import { apiRequest } from "#test/support/server/config-server-client.ts";
import { lacksConsul, TestConsul } from "#test/support/server/consul.ts";
import { rotateMeshSecret } from "./rotate-secret.ts";

const { afterAll, beforeAll, test } = skipFileIf(lacksConsul());
type Config = Parameters<typeof rotateMeshSecret>[0];

const POLICY = {
  apiVersion: "security.istio.io/v1",
  kind: "AuthorizationPolicy",
  metadata: { name: "nothing", namespace: "default" },
  spec: {},
};
const deps = { clock: systemClock(), timers: systemTimers(), log: SILENT_LOG };
const root = mkdtempSync(join(tmpdir(), "ironmesh-rotate-"));
let consul: TestConsul;
beforeAll(async () => {
  consul = await TestConsul.start();
});
afterAll(async () => {
  await consul.stop();
  rmSync(root, { recursive: true });
});

function start({ stateDir, consul }: Config) {
  const listen = { address: "127.0.0.1", port: 0 };
  const config = { stateDir, listen, advertise: ["127.0.0.1"], trustDomain: "mesh.test" };
  return startRegistry({ ...config, ...(consul && { consul }) }, deps);
}

function openStore({ stateDir, consul }: Config) {
  const options = { stateDir, epoch: 0, replaceEpoch: false };
  const sealKey = openMeshKeys(stateDir).store;
  return consul
    ? openConsulStore({ ...options, ...consul, sealKey }, deps)
    : openEmbeddedStore(options);
}

/** Creates a mesh with undo data, a stored secret and quotas. */
async function createMesh(storeName: string): Promise<Config> {
  await consul.request("DELETE", "/v1/kv/ironmesh/?recurse");
  const stateDir = mkdtempSync(join(root, "server-"));
  const config = { stateDir, consul: storeName === "Consul" ? { url: consul.url } : undefined };
  const registry = await start(config);
  const operator = readFileSync(registry.operatorTokenFile, "utf8").trim();
  await apiRequest(registry, "POST", "/v1/apply", { documents: [POLICY] }, { operator });
  await apiRequest(registry, "GET", "/v1/audit/checkpoints", undefined, { operator });
  await registry.close();
  const store = await openStore(config);
  const expectRevision = (await store.quotas.readHead()).revision;
  await store.quotas.write({ expectRevision, head: "head", put: [1, "usage"], remove: [] });
  await store.close();
  return config;
}

async function decrypt(config: Config, keys: MeshKeys = openMeshKeys(config.stateDir)) {
  const [store, cipher] = [await openStore(config), new SecretCipher(keys.secrets)];
  try {
    const { secrets, resources } = await store.state();
    return {
      secrets: secrets.flatMap(({ name, sealed }) => cipher.open(name, sealed) ?? []),
      edits: (await readChange(resources[0]?.revision ?? 0, { store, cipher }))?.edits,
      quotas: [(await store.quotas.readHead()).text, ...(await store.quotas.readSegments())],
    };
  } finally {
    await store.close();
  }
}

test.each(["SQLite", "Consul"])("on %s, only the new secret decrypts the store", async (name) => {
  const config = await createMesh(name);
  const [previous, before] = [openMeshKeys(config.stateDir), await decrypt(config)];
  expect(before.edits).toHaveLength(1);
  expect(before.secrets).not.toBeEmpty();
  await rotateMeshSecret(config, deps);
  expect(await decrypt(config)).toEqual(before);
  expect(await decrypt(config, previous)).toMatchObject({ secrets: [], edits: [] });

  const [registry, keys] = [await start(config), openMeshKeys(config.stateDir)];
  const refusal = await rotateMeshSecret(config, deps).catch(String);
  await registry.close();
  expect(refusal).toMatch(/is in use|stop all servers/);
  expect(openMeshKeys(config.stateDir)).toEqual(keys);
});

test("another server needs the new file, and cannot rotate without it", async () => {
  const config = await createMesh("Consul");
  const other = { ...config, stateDir: join(root, "other") };
  cpSync(config.stateDir, other.stateDir, { recursive: true });
  await rotateMeshSecret(config, deps);
  await expect(start(other)).rejects.toThrow("has another mesh secret");
  await expect(rotateMeshSecret(other, deps)).rejects.toThrow("has another mesh secret");
  cpSync(join(config.stateDir, MESH_SECRET_FILE), join(other.stateDir, MESH_SECRET_FILE));
  await (await start(other)).close();
});

test("a second run completes a rotation that was interrupted at any write", async () => {
  const config = await createMesh("Consul");
  const before = await decrypt(config);
  const { transact } = ConsulClient.prototype;
  for (let allowed = 0; ; allowed++) {
    let writes = 0;
    const spy = spyOn(ConsulClient.prototype, "transact");
    spy.mockImplementation(function (this: ConsulClient, operations) {
      return writes++ < allowed
        ? transact.call(this, operations)
        : Promise.reject(new Error("cut"));
    });
    const failure = await rotateMeshSecret(config, deps).catch(String);
    spy.mockRestore();
    if (failure === undefined) return expect(allowed).toBeGreaterThan(5);
    await expect(start(config)).rejects.toThrow("rotation of the mesh secret is incomplete");
    await rotateMeshSecret(config, deps);
    expect(await decrypt(config)).toEqual(before);
  }
});

test("a directory without a mesh stays empty", async () => {
  const stateDir = mkdtempSync(join(root, "empty-"));
  await expect(rotateMeshSecret({ stateDir, consul: undefined }, deps)).rejects.toThrow("no mesh");
  expect(readdirSync(stateDir)).toEqual([]);
});
