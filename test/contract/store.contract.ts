// Contract tests for `Store`. Each implementation's test calls `storeContract` with a function that
// creates an empty store.

import { afterEach, beforeEach, expect, test } from "bun:test";
import { createHash, randomBytes } from "node:crypto";
import { AUDIT_RECORDS_RETAINED } from "#agent/api/operator/audit.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { withLeaf } from "#agent/audit/tree.ts";
import { downloadLog } from "#agent/audit/verify.ts";
import { err, ok } from "#agent/base/result.ts";
import { type AuditSearch, readAuditPage } from "#registry/store/audit/reader.ts";
import { auditLine } from "#registry/store/audit-line.ts";
import {
  type AccessChange,
  type Commit,
  type JoinVerdict,
  memberSince,
  type OperatorRecord,
  REPEAT_MAX_MS,
  type Store,
  type TokenRecord,
  type TokenUse,
  UNDO_CHANGES_MAX,
} from "#registry/store/store.ts";

const document = (name: string, spec: unknown = {}): ResourceDocument => ({
  apiVersion: "networking.istio.io/v1",
  kind: "VirtualService",
  metadata: { name, namespace: "default" },
  spec,
});
export const change = (expectVersion: number, parts: Partial<Commit> = {}): Commit => ({
  expectVersion,
  put: [],
  remove: [],
  putHosts: [],
  removeHosts: [],
  putAllocations: [],
  putDiscovered: [],
  removeDiscovered: [],
  user: "admin",
  actions: ["test"],
  atMs: 1000,
  ...parts,
});
const TOKEN: TokenRecord = {
  secretSha256: "aa",
  host: "vm-1",
  serviceAccounts: ["default/reviews"],
  addresses: [],
  createdBy: "admin",
  createdAtMs: 0,
  expiresAtMs: 10_000,
};
const use = { secretSha256: "aa", host: "vm-1", atMs: 5000, observedAddress: "10.0.0.7" };

/** One audit record of each retention class, and last a status record. */
const AUDITED_CHANGES = [
  { user: "ann", action: "apply AuthorizationPolicy shop/x" },
  { user: "bob", action: "read recorded and refused calls, for up to an hour" },
  { user: "host/db", action: "host db came back from 10.0.0.7 with an expired certificate" },
  { user: "ann", action: "join host web-1 to group web with token 1" },
  { user: "host/db", action: "shop/db is ready on host db" },
];

let store: Store;

/**
 * Checks that the oldest stored edits are evicted. `full` must be at version UNDO_CHANGES_MAX and
 * hold the edits of every version.
 */
export async function expectBoundOfKeptEdits(full: Store): Promise<void> {
  await full.commit(change(UNDO_CHANGES_MAX));
  expect(await full.sealedEdits(1)).toBeDefined();
  await full.commit(change(UNDO_CHANGES_MAX + 1, { sealedEdits: "new" }));
  const kept = await Promise.all([1, 2, UNDO_CHANGES_MAX + 2].map((one) => full.sealedEdits(one)));
  expect([kept[0], typeof kept[1], kept[2]]).toEqual([undefined, "string", "new"]);
  await full.close();
}

export function storeContract(make: () => Promise<Store>): void {
  beforeEach(async () => {
    store = await make();
  });
  test("a module of several parts is stored, replaced and removed without a new version", async () => {
    const { modules } = store;
    const [name, bytes] = ["a".repeat(64), randomBytes(800_000)];
    await modules.write(name, bytes.subarray(0, 9), 1_000);
    await modules.write(name, bytes, 2_000.5);
    expect(await modules.list()).toEqual([{ sha256: name, size: 800_000, storedAtMs: 2_000 }]);
    expect(bytes.equals((await modules.read(name)) ?? Buffer.of())).toBe(true);
    await modules.remove(name);
    expect([await modules.list(), await modules.read(name)]).toEqual([[], undefined]);
    expect((await store.position()).version).toBe(0);
  });
  afterEach(async () => {
    await store.close();
  });
  commitContract();
  tokenContract();
  groupTokenContract();
  accessContract();
  quotaContract();
}

function quotaContract(): void {
  test("quotas change together, only from the current revision, and create no version", async () => {
    const { quotas } = store;
    const write = (expectRevision: number, id: number) =>
      quotas.write({
        expectRevision,
        head: `head ${id}`,
        put: [id, `rows ${id}`],
        remove: [id - 1],
      });
    expect(await quotas.readHead()).toEqual({ text: undefined, revision: 0 });
    const first = (await write(0, 1)) ?? 0;
    const revision = (await write(first, 2)) ?? 0;
    expect([await write(first, 3), await write(0, 3)]).toEqual([undefined, undefined]);
    expect(await quotas.readHead()).toEqual({ text: "head 2", revision });
    expect([...(await quotas.readSegments())]).toEqual([[2, "rows 2"]]);
    expect((await store.position()).version).toBe(0);
  });
}

function commitContract(): void {
  test("a new store has an epoch, version 0 and nothing else", async () => {
    const state = await store.state();
    expect(state.epoch).toBeGreaterThan(0);
    expect(state).toMatchObject({ version: 0, resources: [], hosts: [], allocations: [] });
    expect(state.discovered).toEqual([]);
  });

  test("a commit raises the version by one and is read back whole", async () => {
    const { epoch } = await store.position();
    const first = await store.commit(change(0, { put: [document("a"), document("b")] }));
    expect(first).toEqual({ ok: true, value: { epoch, version: 1 } });
    await store.commit(change(1, { put: [document("b", { hosts: ["x"] })] }));
    const state = await store.state();
    expect(state.resources).toEqual([
      { document: document("a"), revision: 1 },
      { document: document("b", { hosts: ["x"] }), revision: 2 },
    ]);
  });

  test("a commit based on an older version fails with a conflict and changes nothing", async () => {
    await store.commit(change(0, { put: [document("a")] }));
    const late = await store.commit(
      change(0, {
        put: [document("b")],
        remove: [{ ...document("a"), namespace: "default", name: "a" }],
        putAllocations: [{ service: "s", index: 1 }],
      }),
    );
    expect(late).toEqual({ ok: false, error: "conflict" });
    const state = await store.state();
    expect(state.version).toBe(1);
    expect(state.resources.map((r) => r.document.metadata.name)).toEqual(["a"]);
    expect(state.allocations).toEqual([]);
  });

  test("the same kind and name under another API version is the same resource", async () => {
    await store.commit(change(0, { put: [document("a")] }));
    const beta = { ...document("a"), apiVersion: "networking.istio.io/v1beta1" };
    await store.commit(change(1, { put: [beta] }));
    expect((await store.state()).resources).toEqual([{ document: beta, revision: 2 }]);
  });

  test("a removed resource is gone", async () => {
    await store.commit(change(0, { put: [document("a")] }));
    const { apiVersion, kind } = document("a");
    await store.commit(
      change(1, { remove: [{ apiVersion, kind, namespace: "default", name: "a" }] }),
    );
    expect((await store.state()).resources).toEqual([]);
  });

  test("allocations are stored with their release time, and an index can be reassigned", async () => {
    await store.commit(change(0, { putAllocations: [{ service: "a", index: 1 }] }));
    await store.commit(change(1, { putAllocations: [{ service: "a", index: 1, freedAtMs: 9 }] }));
    expect((await store.state()).allocations).toEqual([{ service: "a", index: 1, freedAtMs: 9 }]);
    await store.commit(change(2, { putAllocations: [{ service: "b", index: 1 }] }));
    expect((await store.state()).allocations).toEqual([{ service: "b", index: 1 }]);
  });

  test("an allocation keeps its source until the index is reassigned", async () => {
    const found = { service: "a", index: 1, freedAtMs: 9, source: "mesos" };
    await store.commit(change(0, { putAllocations: [found] }));
    expect((await store.state()).allocations).toEqual([found]);
    await store.commit(change(1, { putAllocations: [{ service: "a", index: 1 }] }));
    expect((await store.state()).allocations).toEqual([{ service: "a", index: 1 }]);
  });

  test("removing a host frees its name for another token and keeps the other hosts", async () => {
    const host = (name: string) => ({
      name,
      serviceAccounts: [],
      addresses: ["10.0.0.7"],
      areAddressesPinned: false,
      joinedAtMs: 1,
      memberSinceMs: 1,
    });
    await store.commit(change(0, { putHosts: [host("vm-1"), host("vm-2")] }));
    await store.commit(change(1, { removeHosts: ["vm-1", "vm-3"] }));
    expect(await store.host("vm-1")).toBeUndefined();
    expect((await store.state()).hosts.map(({ name }) => name)).toEqual(["vm-2"]);
    await store.addToken(TOKEN);
    expect((await useToken(store, use)).ok).toBe(true);
    expect((await store.state()).hosts.map(({ name }) => name)).toEqual(["vm-1", "vm-2"]);
  });

  test("discovered services are stored by name, replaced whole and removed", async () => {
    const web = (port: number) => ({
      name: "web",
      protocol: "HTTP" as const,
      endpoints: [{ address: "10.0.0.9", port, weight: 1, labels: { version: "v1" } }],
    });
    const db = { name: "db", protocol: "" as const, endpoints: [] };
    await store.commit(change(0, { putDiscovered: [web(80), db] }));
    await store.commit(change(1, { putDiscovered: [web(81)] }));
    expect((await store.state()).discovered).toEqual([db, web(81)]);
    await store.commit(change(2, { removeDiscovered: ["db"] }));
    expect((await store.state()).discovered).toEqual([web(81)]);
    // Each source has rows of its own, also for the same name.
    const ofMesos = { ...web(82), source: "mesos", namespace: "shop" };
    const task = {
      source: "mesos",
      id: "f/1",
      node: "a",
      address: "10.0.0.1",
      isReady: true,
      facts: {},
      labels: {},
      ports: [],
      cgroups: [],
    };
    await store.commit(change(3, { putDiscovered: [ofMesos], putTasks: [task], actions: [] }));
    expect(await store.state()).toMatchObject({ discovered: [ofMesos, web(81)], tasks: [task] });
    await store.commit(
      change(4, { removeDiscovered: ["mesos/shop/web"], removeTasks: ["mesos/f/1"] }),
    );
    expect(await store.state()).toMatchObject({ version: 5, discovered: [web(81)], tasks: [] });
  });

  test("a commit larger than the value size limit is still one version", async () => {
    const names = Array.from({ length: 300 }, (_, i) => `big-${String(i).padStart(4, "0")}`);
    const hosts = "x".repeat(10_000);
    const actions = names.map((name) => `apply ${name} ${"y".repeat(300)}`);
    const put = names.map((name) => document(name, { hosts }));
    const done = await store.commit(change(0, { put, actions }));
    expect(done).toMatchObject({ ok: true, value: { version: 1 } });
    const state = await store.state();
    expect(state.resources.map((r) => r.document.metadata.name)).toEqual(names);
    const first = await store.audit(1);
    expect(first[0]?.action).toBe(actions.at(-1) ?? "");
    expect(await store.audit(1_000)).toHaveLength(300);
  });

  test("the audit is read forward by whole versions, with the changed fields", async () => {
    const changes = [{ path: "spec.host", after: '"a"' }];
    await store.commit(change(0, { actions: ["apply a"] }));
    await store.commit(change(1, { actions: [auditLine("apply b", changes), "two\nlines"] }));
    await store.commit(change(2, { actions: ["apply d"] }));
    expect(await store.auditAfter(1, 1, { hasChanges: true })).toMatchObject([
      { version: 2, action: "apply b", changes },
      { version: 2, action: "two\nlines" },
    ]);
    const records = await store.auditAfter(0, 9);
    expect(records.map(({ version }) => version)).toEqual([1, 2, 2, 3]);
    expect(await store.auditAfter(3, 9)).toEqual([]);
  });

  test("audit reads omit the stored edits, and include changed fields only on request", async () => {
    const changes = [{ path: "spec.host", after: `"${"ä".repeat(30_000)}"` }];
    const sealedEdits = "k".repeat(64_000);
    await store.commit(change(0, { actions: [auditLine("apply ä", changes)], sealedEdits }));
    await store.commit(change(1, { actions: ["two\nlines"] }));
    const common = {
      source: "server",
      time: "1970-01-01T00:00:01.000Z",
      event: "change",
      user: "admin",
      log: "operators",
      epoch: 7,
    } as const;
    const first = { ...common, id: "operators/0/1000", index: 0, version: 1, action: "apply ä" };
    const second = {
      ...common,
      id: "operators/1/1000",
      index: 1,
      version: 2,
      action: "two\nlines",
    };
    expect(await store.audit(9)).toEqual([second, first]);
    expect(await store.auditAfter(0, 9)).toEqual([first, second]);
    const [whole, detail] = [{ ...first, changes }, { hasChanges: true }];
    expect(await store.audit(9, detail)).toEqual([second, whole]);
    expect(await store.auditAfter(0, 9, detail)).toEqual([whole, second]);
    expect([await store.sealedEdits(1), await store.sealedEdits(2)]).toEqual([
      sealedEdits,
      undefined,
    ]);
  });

  test("an audit search returns the newest matches and does not match changed fields", async () => {
    const actions = [auditLine("apply shop/a", [{ path: "spec.host" }])];
    for (const [i, user] of ["ann", "ann", "bob"].entries())
      await store.commit(change(i, { user, actions }));
    await store.commit(change(3, { user: "ann" }));
    const versions = async (countMax: number, search: AuditSearch) =>
      (await store.audit(countMax, { ...search, hasChanges: true })).map(({ version }) => version);
    expect(await versions(1, { user: "ann", text: "shop/" })).toEqual([2]);
    expect(await versions(9, { user: "bob", text: "" })).toEqual([3]);
    for (const text of ["spec.host", "SHOP", "%"]) expect(await versions(9, { text })).toEqual([]);
  });

  test("a flood evicts only the oldest records of its own log, and the rest still verifies", async () => {
    for (const [i, { user, action }] of AUDITED_CHANGES.entries())
      await store.commit(change(i, { user, actions: [action] }));
    const actions = Array.from({ length: AUDIT_RECORDS_RETAINED / 2 }, () => "apply shop/a");
    for (const i of [0, 1, 2])
      await store.commit(change(AUDITED_CHANGES.length + i, { actions, isByWriter: true }));
    expect(await store.auditAfter(0, AUDITED_CHANGES.length + 1)).toMatchObject([
      ...AUDITED_CHANGES,
    ]);
    const { auditSegments } = store;
    const log = await downloadLog(
      { auditPage: (...at) => readAuditPage(auditSegments, ...at) },
      "writers",
    );
    if (!log.ok) throw new Error(log.error);
    const { before, leaves } = log.value;
    expect([before.size, leaves.length]).toEqual([actions.length, AUDIT_RECORDS_RETAINED]);
    expect(await auditSegments.heads(["writers"])).toMatchObject([
      { after: leaves.reduce(withLeaf, before) },
    ]);
  });

  test("concurrent appends get consecutive indexes and create no version", async () => {
    const draft = {
      time: new Date(0).toISOString(),
      event: "certificate",
      user: "host/a",
      action: "x".repeat(5_000),
    } as const;
    await Promise.all(
      [0, 1, 2, 3].map(() => store.appendAudit({ log: "certificates", drafts: [draft] })),
    );
    const records = await store.audit(9, { log: "certificates" });
    expect(records.map(({ index }) => index)).toEqual([3, 2, 1, 0]);
    expect([(await store.position()).version, await store.audit(9)]).toEqual([0, []]);
  });

  test("the audit log returns the actor and action, newest first", async () => {
    await store.commit(change(0, { actions: ["apply a", "apply b"], user: "ann" }));
    expect(await store.audit(1)).toMatchObject([{ version: 1, user: "ann", action: "apply b" }]);
  });
}

function accessContract(): void {
  const operator = (name: string, secretSha256: string) => ({
    name,
    secretSha256,
    createdAtMs: 1,
    roles: ["admin"] as const,
    expiresAtMs: 8,
  });
  const changed = (parts: Partial<AccessChange> = {}): AccessChange => ({
    putOperators: [],
    removeOperators: [],
    removeTokens: [],
    user: "ann",
    actions: [],
    atMs: 1000,
    ...parts,
  });

  test("operators are stored, replaced and removed, and only an audited change raises the version", async () => {
    const put = (...putOperators: OperatorRecord[]) =>
      store.changeAccess(() => ok(changed({ putOperators })));
    await put(operator("bob", "bb"), operator("ann", "aa"));
    await put({ ...operator("bob", "cc"), expiresAtMs: 9, createdBy: "ann" });
    const bob = { ...operator("bob", "cc"), expiresAtMs: 9, createdBy: "ann" };
    expect(await store.operators()).toEqual([operator("ann", "aa"), bob]);
    expect((await store.position()).version).toBe(0);
    await store.changeAccess(() =>
      ok(changed({ removeOperators: ["ann"], actions: ["revoke operator ann"], user: "bob" })),
    );
    expect(await store.operators()).toEqual([bob]);
    expect((await store.position()).version).toBe(1);
    expect(await store.audit(9)).toMatchObject([
      { version: 1, user: "bob", action: "revoke operator ann" },
    ]);
  });

  test("a removed join token is unknown, and others stay", async () => {
    await store.addToken(TOKEN);
    await store.addToken({ ...TOKEN, secretSha256: "bb", host: "vm-2" });
    const removed = await store.changeAccess(({ tokens }) =>
      ok(
        changed({
          removeTokens: tokens.filter((t) => t.host === "vm-1").map((t) => t.secretSha256),
        }),
      ),
    );
    expect(removed).toMatchObject({ ok: true, value: { removeTokens: ["aa"] } });
    expect(await useToken(store, use)).toEqual({ ok: false, error: "token_unknown" });
    expect((await store.access()).tokens.map(({ host }) => host)).toEqual(["vm-2"]);
  });

  test("a rejected access change has no effect", async () => {
    expect(await store.changeAccess(() => err("not_found"))).toEqual({
      ok: false,
      error: "not_found",
    });
    expect(await store.access()).toEqual({ operators: [], tokens: [], secrets: [] });
  });

  test("secrets are stored by name, replaced and removed, and appear in the state", async () => {
    const put = (name: string, sealed: string) =>
      store.changeAccess(() => ok(changed({ putSecrets: [{ name, sealed }], actions: [name] })));
    await put("b", "1");
    await put("a", "2");
    await put("b", "3");
    const both = [
      { name: "a", sealed: "2" },
      { name: "b", sealed: "3" },
    ];
    expect((await store.access()).secrets).toEqual(both);
    expect(await store.state()).toMatchObject({ version: 3, secrets: both });
    await store.changeAccess(() => ok(changed({ removeSecrets: ["a"] })));
    expect((await store.state()).secrets).toEqual(both.slice(1));
  });

  test("exactly one of many conflicting concurrent access changes succeeds", async () => {
    const names = Array.from({ length: 20 }, (_, i) => `op-${i}`);
    const made = await Promise.all(
      names.map((name) =>
        store.changeAccess<"taken">(({ operators }) =>
          operators.length > 0
            ? err("taken")
            : ok(changed({ putOperators: [operator(name, "aa")] })),
        ),
      ),
    );
    expect(made.filter((one) => one.ok)).toHaveLength(1);
    expect(await store.operators()).toHaveLength(1);
  });
}

function tokenContract(): void {
  test("a join token creates its host exactly once, with the observed address", async () => {
    await store.addToken(TOKEN);
    const joined = await useToken(store, use);
    expect(joined).toMatchObject({
      ok: true,
      value: { name: "vm-1", addresses: ["10.0.0.7"], serviceAccounts: ["default/reviews"] },
    });
    expect((await store.position()).version).toBe(1);
    expect(await store.host("vm-1")).toMatchObject({ areAddressesPinned: false });
    expect(await useToken(store, use)).toEqual({ ok: false, error: "token_used" });
    expect((await store.position()).version).toBe(1);
  });

  test("checkToken predicts the result of useTokens without using the token", async () => {
    await store.addToken(TOKEN);
    for (let i = 0; i < 2; i++) expect(await store.checkToken(use)).toMatchObject({ ok: true });
    const wrong = [
      { ...use, secretSha256: "bb" },
      { ...use, host: "vm-2" },
      { ...use, atMs: 10_000 },
    ];
    for (const one of wrong)
      expect(await store.checkToken(one)).toEqual(await useToken(store, one));
    expect((await store.position()).version).toBe(0);
    expect((await useToken(store, use)).ok).toBe(true);
    expect(await store.checkToken(use)).toEqual({ ok: false, error: "token_used" });
  });

  test("exactly one of many concurrent uses of a join token succeeds", async () => {
    await store.addToken(TOKEN);
    const uses = await Promise.all(Array.from({ length: 20 }, () => useToken(store, use)));
    expect(uses.filter((u) => u.ok)).toHaveLength(1);
  });

  test("only the same join request may reuse its token, for an hour and while the host is unchanged", async () => {
    const first = { ...use, requestSha256: "cc" };
    const { atMs } = use;
    await store.addToken({ ...TOKEN, expiresAtMs: atMs + 2 * REPEAT_MAX_MS });
    const joined = await useToken(store, first);
    const again = { ...first, atMs: atMs + REPEAT_MAX_MS - 1, observedAddress: "10.0.0.8" };
    for (const repeated of [await store.checkToken(again), await useToken(store, again)])
      expect(repeated).toEqual(joined);
    expect((await store.position()).version).toBe(1);
    const used = { ok: false, error: "token_used" } as const;
    for (const other of [
      { ...again, atMs: atMs + REPEAT_MAX_MS },
      { ...again, requestSha256: "dd" },
      use,
    ])
      expect(await useToken(store, other)).toEqual(used);
    await store.commit(change(1, { removeHosts: ["vm-1"] }));
    expect(await useToken(store, again)).toEqual(used);
  });

  test("addresses stated by the token win over the observed one", async () => {
    await store.addToken({ ...TOKEN, addresses: ["10.1.1.1"] });
    await useToken(store, use);
    expect(await store.host("vm-1")).toMatchObject({
      addresses: ["10.1.1.1"],
      areAddressesPinned: true,
    });
  });

  test("an unknown token, an expired token and another host's token are rejected and stay unused", async () => {
    await store.addToken(TOKEN);
    const refusals = [
      await useToken(store, { ...use, secretSha256: "bb" }),
      await useToken(store, { ...use, host: "vm-2" }),
      await useToken(store, { ...use, atMs: 10_000 }),
    ];
    expect(refusals.map((r) => (r.ok ? "ok" : r.error))).toEqual([
      "token_unknown",
      "token_wrong_host",
      "token_expired",
    ]);
    expect(await store.host("vm-1")).toBeUndefined();
    expect((await useToken(store, use)).ok).toBe(true);
  });
}

function groupTokenContract(): void {
  const group = { name: "web", hostsMax: 3 };
  const settings = { labels: { role: "web" }, removeAfterMs: 60_000 };
  const token: TokenRecord = { ...TOKEN, ...settings, secretSha256: "99", host: "web-*", group };
  const useAs = (host: string, request = host) => ({
    ...use,
    secretSha256: "99",
    host,
    requestSha256: createHash("sha256").update(request).digest("hex"),
  });
  const outcome = async (one: TokenUse): Promise<string> => {
    const used = await useToken(store, one);
    return used.ok ? "ok" : used.error;
  };

  test("a group token admits hosts up to its maximum, also concurrently, and removing a host frees capacity", async () => {
    await store.addToken(token);
    const names = Array.from({ length: 8 }, (_, i) => `web-${i}`);
    const outcomes = await Promise.all(names.map((name) => outcome(useAs(name))));
    expect(outcomes.filter((one) => one === "ok")).toHaveLength(3);
    expect(outcomes.filter((one) => one === "group_full")).toHaveLength(5);
    const [first] = (await store.state()).hosts;
    expect(first).toMatchObject({ ...settings, serviceAccounts: ["default/reviews"] });
    // A second token of the group counts the same hosts; one of another group does not.
    await store.addToken({ ...token, secretSha256: "98" });
    await store.addToken({ ...token, secretSha256: "97", group: { ...group, name: "other" } });
    expect(await outcome({ ...useAs("web-x"), secretSha256: "98" })).toBe("group_full");
    expect(await outcome({ ...useAs("web-y"), secretSha256: "97" })).toBe("ok");
    await store.commit(change(4, { removeHosts: [first?.name ?? ""] }));
    expect(await outcome(useAs("web-x"))).toBe("ok");
  });

  test("a batch of joins is one version, and its joins are validated in order", async () => {
    await store.addToken(token);
    await store.addToken(TOKEN);
    const before = await store.position();
    const verdicts = await store.useTokens([
      ...[useAs("web-1"), useAs("web-1"), useAs("web-1", "another key"), useAs("db-1")],
      ...[use, use, useAs("web-2"), useAs("web-3"), useAs("web-4")],
    ]);
    expect(verdicts.map((one) => (one.ok ? one.value.name : one.error))).toEqual([
      ...["web-1", "web-1", "name_taken", "token_wrong_host"],
      ...[use.host, "token_used", "web-2", "web-3", "group_full"],
    ]);
    const { version, hosts } = await store.state();
    expect([version, hosts.length]).toEqual([before.version + 1, 4]);
    expect(await store.auditAfter(before.version, 9)).toHaveLength(4);
    expect(await useToken(store, use)).toEqual({ ok: false, error: "token_used" });
    const { tokens } = await store.access();
    expect(tokens.filter(({ usedAtMs }) => usedAtMs !== undefined)).toHaveLength(1);
  });

  test("a group token never replaces a host, and a repeated request is not counted twice", async () => {
    await store.addToken(token);
    await store.addToken({ ...TOKEN, host: "web-pet" });
    await useToken(store, { ...use, host: "web-pet" });
    const joined = await useToken(store, useAs("web-1"));
    const before = await store.state();
    expect(await useToken(store, { ...useAs("web-1"), atMs: 6_000 })).toEqual(joined);
    expect(await outcome(useAs("web-1", "another key"))).toBe("name_taken");
    expect(await outcome(useAs("web-pet"))).toBe("name_taken");
    for (const name of ["db-1", "web-", "web-*", "web-1.db", "xweb-1", "web-A"])
      expect(await outcome(useAs(name))).toBe("token_wrong_host");
    expect(await outcome({ ...useAs("web-2"), atMs: 10_000 })).toBe("token_expired");
    expect(await store.state()).toEqual(before);
  });

  test("a token for one host inherits nothing from a group's member of that name", async () => {
    await store.addToken({ ...token, serviceAccounts: ["default/web"] });
    await useToken(store, useAs("web-1"));
    await store.addToken({ ...TOKEN, host: "web-1" });
    await useToken(store, { ...use, host: "web-1", atMs: 9_000 });
    expect(await store.host("web-1")).toEqual({
      name: "web-1",
      serviceAccounts: ["default/reviews"],
      addresses: ["10.0.0.7"],
      areAddressesPinned: false,
      joinedAtMs: 9_000,
      memberSinceMs: memberSince(9_000),
    });
  });
}

async function useToken(store: Store, use: TokenUse): Promise<JoinVerdict> {
  return (await store.useTokens([use]))[0] as JoinVerdict;
}
