// Tests the embedded SQLite store.
import { expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import {
  AUDITED_CHANGES,
  change,
  expectBoundOfKeptEdits,
  storeContract,
} from "../../test/contract/store.contract.ts";
import { AUDIT_RECORDS_MAX, SqliteStore } from "./sqlite.ts";
import { UNDO_CHANGES_MAX } from "./store.ts";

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

for (const flood of AUDITED_CHANGES)
  test(`many records like "${flood.action}" evict no other class`, async () => {
    const store = new SqliteStore({ path: ":memory:", epoch: 7 });
    for (const [i, { user, action }] of AUDITED_CHANGES.entries())
      await store.commit(change(i, { user, actions: [action] }));
    const actions = Array.from({ length: AUDIT_RECORDS_MAX }, () => flood.action);
    await store.commit(change(AUDITED_CHANGES.length, { user: flood.user, actions }));
    const { records } = await store.auditAfter(0, 9);
    const kept = AUDITED_CHANGES.slice(0, -1).filter((one) => one !== flood);
    expect(records.slice(0, -AUDIT_RECORDS_MAX)).toMatchObject(kept);
    await store.close();
  });

test("the epoch survives reopening the file, and rises on request", async () => {
  await inDirectory(async (path) => {
    await new SqliteStore({ path, epoch: 7 }).close();
    const again = new SqliteStore({ path, epoch: 9 });
    expect(await again.position()).toEqual({ epoch: 7, version: 0 });
    await again.close();
    const replaced = new SqliteStore({ path, epoch: 3, replaceEpoch: true });
    expect(await replaced.position()).toEqual({ epoch: 8, version: 0 });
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
