// Tests the store on a real Consul KV: concurrent servers, tampering, outages and the audit log.

import { describe, expect } from "bun:test";
import { randomBytes } from "node:crypto";
import { SeededRandom } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { ConsulFailure } from "#agent/io/consul/failure.ts";
import { systemClock, systemTimers } from "#agent/os/sys/clock.ts";
import { ConsulClient } from "#registry/consul/client.ts";
import { expectBoundOfKeptEdits, storeContract } from "#test/contract/store.contract.ts";
import { skipFileIf } from "#test/support/base/skip-file.ts";
import { lacksConsul, TestConsul } from "#test/support/server/consul.ts";
import { type StoreConsul, startStoreConsul } from "#test/support/server/consul-cluster.ts";
import { readAuditPage } from "./audit/reader.ts";
import { ConsulStore, type ConsulStoreConfig } from "./consul.ts";
import { padded } from "./consul-pages.ts";
import { openConsulClient } from "./open-consul.ts";
import { Sealer } from "./seal.ts";
import { SqliteStore } from "./sqlite.ts";
import { type Commit, keyOf, StoreUnavailable, TABLES, UNDO_CHANGES_MAX } from "./store.ts";

const { afterAll, beforeAll, test } = skipFileIf(lacksConsul());
const SEAL_KEY = new Uint8Array(32).fill(7);
let server: StoreConsul;
beforeAll(async () => {
  server = await startStoreConsul();
});
afterAll(() => server.stop());

const deps = () => ({
  consul: openConsulClient(server.access),
  clock: systemClock(),
  timers: systemTimers(),
  random: new SeededRandom(1),
  log: SILENT_LOG,
});
const newPrefix = () => `ironmesh/${randomBytes(6).toString("hex")}`;
const open = (prefix: string, more: Partial<ConsulStoreConfig> = {}) =>
  ConsulStore.open({ prefix, epoch: 7, sealKey: SEAL_KEY, ...more }, deps());

describe.skipIf(lacksConsul())("the store's contract", () =>
  storeContract(() => open(newPrefix())),
);

const document = (name: string) => ({
  apiVersion: "networking.istio.io/v1",
  kind: "VirtualService",
  metadata: { name, namespace: "default" },
  spec: {},
});
const put = (expectVersion: number, ...names: string[]): Commit => ({
  expectVersion,
  put: names.map(document),
  remove: [],
  putHosts: [],
  removeHosts: [],
  putAllocations: [],
  putDiscovered: [],
  removeDiscovered: [],
  user: "admin",
  actions: names.map((name) => `apply ${name}`),
  atMs: 1,
});
const namesIn = async (store: ConsulStore) =>
  (await store.state()).resources.map((r) => r.document.metadata.name);

test("a row stays the same object when another server rewrites its page", async () => {
  const prefix = newPrefix();
  const first = await open(prefix);
  const second = await open(prefix);
  const names = Array.from({ length: 30 }, (_, index) => `a${index}`);
  await first.commit(put(0, ...names));
  const { resources } = await first.state();
  await second.confirmedPosition();
  await second.commit(put(1, ...names.map((name) => `b${name}`)));
  await first.confirmedPosition();
  expect(new Set([...resources, ...(await first.state()).resources]).size).toBe(60);
  await Promise.all([first.close(), second.close()]);
});

test("a server that follows random writes equals a new one, and keeps its unchanged tables", async () => {
  const prefix = newPrefix();
  const [writer, follower] = [await open(prefix), await open(prefix)];
  const random = new SeededRandom(2);
  const some = (countMax: number) => [
    ...new Set(
      Array.from({ length: random.unit() * countMax }, () => `n${Math.floor(random.unit() * 300)}`),
    ),
  ];
  await writer.commit({ ...put(0), putAllocations: [{ service: "a.default.mesh", index: 1 }] });
  await follower.confirmedPosition();
  const { allocations } = await follower.state();
  for (let version = 1; version <= 8; version++) {
    const countMax = version % 2 === 0 ? 4 : 200;
    const remove = some(countMax).map(document).map(keyOf);
    expect((await writer.commit({ ...put(version, ...some(countMax)), remove })).ok).toBe(true);
    await follower.confirmedPosition();
    const fresh = await open(prefix);
    expect(await follower.state()).toEqual(await fresh.state());
    await fresh.close();
  }
  expect((await follower.state()).allocations).toBe(allocations);
  await Promise.all([writer.close(), follower.close()]);
});

test("a write of one server is notified to another, and survives a restart of both", async () => {
  const prefix = newPrefix();
  const [first, second] = [await open(prefix), await open(prefix)];
  const notified = new Promise<void>((resolve) => second.onForeignWrite(resolve));
  await first.commit(put(0, "a"));
  await notified;
  expect(await namesIn(second)).toEqual(["a"]);
  expect(await second.commit(put(1, "b"))).toMatchObject({ ok: true, value: { version: 2 } });
  await first.close();
  await second.close();
  const third = await open(prefix);
  expect(await namesIn(third)).toEqual(["a", "b"]);
  expect(await third.position()).toEqual({ epoch: 7, version: 2 });
  await third.close();
});

test("servers exchange their latest texts, ignoring closed servers and unsealed entries", async () => {
  const prefix = newPrefix();
  const [first, second] = [await open(prefix), await open(prefix)];
  expect(await first.exchange("a")).toEqual([]);
  expect(await second.exchange("b")).toEqual(["a"]);
  expect(await first.exchange("c")).toEqual(["b"]);
  expect(await second.exchange("b")).toEqual(["c"]);
  const consul = openConsulClient(server.access);
  await consul.putKey(`${prefix}/rollouts/x`, "of a stranger");
  expect(await second.exchange("b")).toEqual(["c"]);
  await first.close();
  expect(await second.exchange("b")).toEqual([]);
  await second.close();
  consul.close();
});

test("two servers that write at once never lose each other's changes", async () => {
  const prefix = newPrefix();
  const stores = [await open(prefix), await open(prefix)];
  const write = async (store: ConsulStore, writer: number): Promise<void> => {
    for (let i = 0; i < 20; i++) {
      for (;;) {
        const { version } = await store.position();
        if ((await store.commit(put(version, `w${writer}-${i}`))).ok) break;
      }
    }
  };
  await Promise.all(stores.map(write));
  const again = await open(prefix);
  expect((await again.position()).version).toBe(40);
  expect(await namesIn(again)).toHaveLength(40);
  expect(await again.audit(100)).toHaveLength(40);
  for (const store of [...stores, again]) await store.close();
});

test("a write whose response is lost keeps its pages if another server has written after it", async () => {
  const [prefix, own] = [newPrefix(), deps()];
  const first = await ConsulStore.open({ prefix, epoch: 7, sealKey: SEAL_KEY }, own);
  const second = await open(prefix);
  const transact = own.consul.transact.bind(own.consul);
  own.consul.transact = async (operations) => {
    const index = await transact(operations);
    if (operations[0]?.key !== `${prefix}/head`) return index;
    await second.commit(put(1, "b"));
    throw new ConsulFailure("unreachable", "the leader is lost", "");
  };
  const outcome = await first.commit(put(0, "a")).catch(String);
  const third = await open(prefix);
  expect(await namesIn(third)).toEqual(["a", "b"]);
  expect(outcome).toContain("whether it stored the change is not known");
  for (const store of [first, second, third]) await store.close();
});

test("one token presented to two servers at once makes one host", async () => {
  const prefix = newPrefix();
  const stores = [await open(prefix), await open(prefix)];
  const [first, second] = stores;
  await first?.addToken({
    secretSha256: "aa",
    host: "vm-1",
    serviceAccounts: [],
    addresses: [],
    createdBy: "admin",
    createdAtMs: 0,
    expiresAtMs: 10,
  });
  const use = { secretSha256: "aa", host: "vm-1", atMs: 5, observedAddress: undefined };
  const uses = await Promise.all(
    [first, second, first, second].map(async (s) => (await s?.useTokens([use]))?.[0]),
  );
  expect(uses.filter((u) => u?.ok)).toHaveLength(1);
  for (const store of stores) await store.close();
});

test("a token added at one server is valid at another at once, even during that server's update", async () => {
  const prefix = newPrefix();
  const [first, second] = [await open(prefix), await open(prefix)];
  const refused: string[] = [];
  for (let i = 0; i < 200; i++) {
    const secretSha256 = `token ${i}`;
    await first.addToken({
      secretSha256,
      host: "vm-1",
      serviceAccounts: [],
      addresses: [],
      createdBy: "admin",
      createdAtMs: i,
      expiresAtMs: i + 10,
    });
    await new Promise((resolve) => setTimeout(resolve, i % 4));
    const use = { secretSha256, host: "vm-1", atMs: i, observedAddress: undefined };
    const found = await second.checkToken(use);
    if (!found.ok) refused.push(`${secretSha256}: ${found.error}`);
  }
  expect(refused).toEqual([]);
  await first.close();
  await second.close();
});

test("pages left by a crashed writer are deleted at the next start, but not referenced or in-flight ones", async () => {
  const prefix = newPrefix();
  const store = await open(prefix);
  await store.commit(put(0, "a", "b", "c"));
  await store.close();
  const left = `${prefix}/page/000000000001-dead-0-0`;
  const underWay = `${prefix}/page/000000000099-alive-0-0`;
  for (const key of [left, underWay]) await server.putText(key, "x");
  const again = await open(prefix);
  const keys = await server.request<string[]>("GET", `/v1/kv/${prefix}/page/?keys`);
  expect(keys).not.toContain(left);
  expect(keys).toContain(underWay);
  expect(await namesIn(again)).toEqual(["a", "b", "c"]);
  await again.close();
});

test("overwritten pages do not pile up", async () => {
  const prefix = newPrefix();
  const store = await open(prefix);
  for (let version = 0; version < 10; version++) await store.commit(put(version, "a"));
  await store.close();
  expect(await server.request<string[]>("GET", `/v1/kv/${prefix}/page/?keys`)).toHaveLength(1);
});

test("a forged head is rejected by both a running and a starting server", async () => {
  const prefix = newPrefix();
  const store = await open(prefix);
  await store.commit(put(0, "a"));
  const [{ Value }] = await server.request<[{ Value: string }]>("GET", `/v1/kv/${prefix}/head`);
  const forged = Buffer.from(Value, "base64").toString().replace('"version":1', '"version":9');
  expect(forged).toContain('"version":9');
  await server.putText(`${prefix}/head`, forged);
  await expect(store.commit(put(1, "b"))).rejects.toBeInstanceOf(StoreUnavailable);
  expect(await namesIn(store)).toEqual(["a"]);
  await expect(open(prefix)).rejects.toThrow("not sealed by this mesh's servers");
  await store.close();
});

test("a page with altered content is rejected", async () => {
  const prefix = newPrefix();
  const store = await open(prefix);
  await store.commit(put(0, "a"));
  await store.close();
  const [page] = await server.request<string[]>("GET", `/v1/kv/${prefix}/page/?keys`);
  await server.putText(page ?? "", "[]");
  await expect(open(prefix)).rejects.toThrow("are missing or corrupt in Consul");
});

test("a server with another mesh's key fails to open the store, and the error names the files to copy", async () => {
  const prefix = newPrefix();
  await (await open(prefix)).close();
  const foreign = open(prefix, { sealKey: new Uint8Array(32).fill(8) });
  await expect(foreign).rejects.toMatchObject({ hint: expect.stringContaining("STATE_DIR/ca") });
});

test("a Consul that lost the mesh's state is not mistaken for a new mesh", async () => {
  const prefix = newPrefix();
  const seen = { epoch: 7, version: 3 };
  await expect(open(prefix, { seen })).rejects.toThrow("holds no mesh under");
  const older = await open(prefix);
  await older.close();
  await expect(open(prefix, { seen })).rejects.toThrow("holds version 0");
  const anew = await open(prefix, { seen, epoch: 9, replaceEpoch: true });
  expect(await anew.position()).toEqual({ epoch: 9, version: 0 });
  await anew.close();
});

test("with Consul down, reads continue and writes fail with a clear error; writes resume when it returns", async () => {
  const own = await TestConsul.start();
  const consul = new ConsulClient({ url: own.url });
  const config = { prefix: "mesh", epoch: 7, sealKey: SEAL_KEY };
  const store = await ConsulStore.open(config, { ...deps(), consul });
  await store.commit(put(0, "a"));
  await own.kill();
  expect(await namesIn(store)).toEqual(["a"]);
  const refused = await store.commit(put(1, "b")).catch((cause: unknown) => cause);
  expect(refused).toBeInstanceOf(StoreUnavailable);
  expect(String(refused)).toContain(`Consul at ${own.url} cannot be reached`);
  expect(String(refused)).toContain("nothing was stored");
  await own.resume();
  expect(await store.commit(put(1, "c"))).toMatchObject({ ok: true, value: { version: 2 } });
  const other = await ConsulStore.open(config, { ...deps(), consul });
  expect(await namesIn(other)).toEqual(["a", "c"]);
  await other.close();
  await store.close();
  await own.stop();
});

test("a Consul that is wiped while the server runs fails writes, and the server keeps its state", async () => {
  const own = await TestConsul.start();
  const consul = new ConsulClient({ url: own.url });
  const store = await ConsulStore.open(
    { prefix: "mesh", epoch: 7, sealKey: SEAL_KEY },
    { ...deps(), consul },
  );
  await store.commit(put(0, "a"));
  await own.wipe();
  await expect(store.commit(put(1, "b"))).rejects.toThrow("holds no mesh under mesh/head");
  expect(await namesIn(store)).toEqual(["a"]);
  await store.close();
  await own.stop();
});

test("a forged audit segment is a gap, and a forged head stops changes", async () => {
  const [prefix, { consul }] = [newPrefix(), deps()];
  const store = await open(prefix);
  for (const [i, chars] of [20_000, 20_000, 90_000, 90_000].entries())
    await store.commit({ ...put(i), actions: [`apply ${"x".repeat(chars)}`] });
  const [part = ""] = await consul.keysBelow(`${prefix}/audit-part/`);
  for (const key of [part, `${prefix}/audit/operators/${padded(1)}`])
    await consul.putKey(key, "forged");
  expect((await store.audit(9)).map(({ index }) => index)).toEqual([3, 0]);
  expect((await readAuditPage(store.auditSegments, "operators", 0)).lines).toHaveLength(1);
  expect((await readAuditPage(store.auditSegments, "operators", 1)).before.size).toBe(3);
  await consul.putKey(`${prefix}/audit/operators/head`, "forged");
  await expect(store.commit(put(4, "a"))).rejects.toThrow("not sealed");
  await store.close();
  consul.close();
});

test("retention removes the parts of dropped audit segments, and a new epoch is recorded", async () => {
  const [prefix, { consul }] = [newPrefix(), deps()];
  const store = await open(prefix);
  for (const [i, count] of [500, 10_000, 10_000].entries())
    await store.commit({ ...put(i), actions: new Array(count).fill("apply") });
  expect(await consul.keysBelow(`${prefix}/audit-part/${padded(0)}`)).toEqual([]);
  await store.close();
  const restored = await open(prefix, { replaceEpoch: true });
  expect(await restored.audit(1)).toMatchObject([{ event: "epoch", epoch: 8, index: 20_500 }]);
  await restored.close();
  consul.close();
});

test("the resources stored for undo are bounded", async () => {
  const [prefix, { consul }, sealer] = [newPrefix(), deps(), new Sealer(SEAL_KEY)];
  for (let from = 1; from <= UNDO_CHANGES_MAX; from += 50)
    await consul.transact(
      Array.from({ length: 50 }, (_, i) => {
        const key = `${prefix}/undo-edits/${padded(from + i)}`;
        return { verb: "set", key, value: sealer.seal(key, "old") };
      }),
    );
  consul.close();
  const position = { epoch: 7, version: UNDO_CHANGES_MAX };
  await expectBoundOfKeptEdits(await open(prefix, { first: () => ({ position, rows: [] }) }));
});

test("an entry in TABLES is enough to migrate, change and load a new table", async () => {
  Object.assign(TABLES, { leases: ({ id }: { id: string }) => id });
  try {
    const common = { put: [], remove: [], user: "ann", actions: ["lease"], atMs: 1 };
    const adding = (id: string, expectVersion: number) => ({
      ...common,
      expectVersion,
      putLeases: [{ id }],
    });
    const embedded = new SqliteStore({ path: ":memory:", epoch: 7 });
    await embedded.commit(adding("b", 0));
    const initial = { position: await embedded.position(), rows: embedded.rows() };
    const prefix = newPrefix();
    const migrated = await open(prefix, { first: () => initial });
    await migrated.commit(adding("a", 1));
    await migrated.close();
    const loaded = await open(prefix);
    expect(await loaded.state()).toMatchObject({ leases: [{ id: "a" }, { id: "b" }] });
    await loaded.close();
  } finally {
    Reflect.deleteProperty(TABLES, "leases");
  }
});
