// Tests the embedded SQLite store.

import { expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { ok } from "#agent/base/result.ts";
import { expectBoundOfKeptEdits, storeContract } from "#test/contract/store.contract.ts";
import { importDump } from "./dump/sqlite-import.ts";
import { dumpStore } from "./dump/store-dump.ts";
import { SqliteStore } from "./sqlite.ts";
import { TABLES, UNDO_CHANGES_MAX } from "./store.ts";

storeContract(() => Promise.resolve(new SqliteStore({ path: ":memory:", epoch: 7 })));

async function inDirectory(run: (path: string) => Promise<void>): Promise<void> {
  const directory = mkdtempSync(join(tmpdir(), "ironmesh-store-"));
  try {
    await run(join(directory, "store.sqlite"));
  } finally {
    rmSync(directory, { recursive: true });
  }
}

test("the resources stored for undo are bounded", async () => {
  const store = new SqliteStore({ path: ":memory:", epoch: 7 });
  for (let expectVersion = 0; expectVersion < UNDO_CHANGES_MAX; expectVersion++)
    await store.commit({
      put: [],
      remove: [],
      putHosts: [],
      removeHosts: [],
      putAllocations: [],
      putDiscovered: [],
      removeDiscovered: [],
      expectVersion,
      user: "ann",
      actions: ["apply a"],
      atMs: 1,
      sealedEdits: "old",
    });
  await expectBoundOfKeptEdits(store);
});

test("the epoch survives reopening the file, and rises on request", async () => {
  await inDirectory(async (path) => {
    await new SqliteStore({ path, epoch: 7 }).close();
    const again = new SqliteStore({ path, epoch: 9 });
    expect(await again.position()).toEqual({ epoch: 7, version: 0 });
    await again.close();
    const replaced = new SqliteStore({ path, epoch: 3, replaceEpoch: true });
    expect(await replaced.position()).toEqual({ epoch: 8, version: 0 });
    expect(await replaced.audit(9)).toMatchObject([{ event: "epoch", epoch: 8 }]);
    await replaced.close();
  });
});

test("a second server on the same file fails at start", async () => {
  await inDirectory(async (path) => {
    const first = new SqliteStore({ path, epoch: 7 });
    expect(() => new SqliteStore({ path, epoch: 7 })).toThrow("locked");
    await first.close();
  });
});

test("an entry in TABLES is enough to store, back up and restore a new table", async () => {
  Object.assign(TABLES, { leases: ({ id }: { id: string }) => id });
  try {
    const store = new SqliteStore({ path: ":memory:", epoch: 7 });
    const common = { put: [], remove: [], user: "ann", actions: ["lease"], atMs: 1 };
    const changes = [
      { putLeases: [{ id: "c" }, { id: "b" }, { id: "a" }] },
      { removeLeases: ["b"] },
    ];
    for (const [expectVersion, rows] of changes.entries())
      await store.commit({ ...common, ...rows, expectVersion });
    await inDirectory(async (path) => {
      await importDump(path, await dumpStore(store), () => undefined);
      const restored = new SqliteStore({ path, epoch: 7 });
      expect(await restored.state()).toMatchObject({ leases: [{ id: "a" }, { id: "c" }] });
      await restored.close();
      Reflect.deleteProperty(TABLES, "leases");
      expect(() => new SqliteStore({ path, epoch: 7 })).toThrow("does not know");
    });
  } finally {
    Reflect.deleteProperty(TABLES, "leases");
  }
});

test("a write whose audit record fails leaves no row in memory or on the disk", async () => {
  await inDirectory(async (path) => {
    const store = new SqliteStore({ path, epoch: 7 });
    const putSecrets = [{ name: "key", sealed: "x" }];
    const change = { putSecrets, user: "ann", actions: ["put"], atMs: Number.NaN };
    expect(await store.changeAccess(() => ok(change)).catch(() => "rejected")).toBe("rejected");
    expect(await store.state()).toMatchObject({ version: 0, secrets: [] });
    await store.close();
    const reopened = new SqliteStore({ path, epoch: 7 });
    expect(reopened.rows()).toEqual([]);
    await reopened.close();
  });
});
