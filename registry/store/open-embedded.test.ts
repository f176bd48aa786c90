// Tests that a lost or foreign store stops the server instead of starting an empty mesh.
import { afterAll, beforeEach, expect, test } from "bun:test";
import { mkdtempSync, readFileSync, rmSync, statSync, truncateSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { DatabaseSync } from "node:sqlite";
import { CA_HASH_FILE } from "#agent/api/operator/operator-api.ts";
import { embeddedFile, openEmbeddedStore } from "./open-embedded.ts";

const root = mkdtempSync(join(tmpdir(), "ironmesh-embedded-"));
afterAll(() => rmSync(root, { recursive: true }));
let stateDir: string;
let path: string;
const open = async (replaceEpoch = false): Promise<void> =>
  (await openEmbeddedStore({ stateDir, epoch: 7, replaceEpoch })).close();
beforeEach(async () => {
  stateDir = mkdtempSync(join(root, "state-"));
  path = embeddedFile(stateDir);
  await open();
  writeFileSync(join(stateDir, CA_HASH_FILE), "");
});

test("an empty store is refused, also with --new-epoch, and its write-ahead log stays", async () => {
  writeFileSync(`${path}-wal`, "recent changes");
  for (const size of [1, 0]) {
    truncateSync(path, size);
    for (const replaceEpoch of [false, true])
      await expect(open(replaceEpoch)).rejects.toThrow("store.sqlite is empty");
  }
  expect(readFileSync(`${path}-wal`, "utf8")).toBe("recent changes");
});

test("a truncated store is refused", async () => {
  const { size } = statSync(path);
  for (const bytes of [size - 1, size - 4_096, 8_192, 4_096, 100, 2]) {
    truncateSync(path, bytes);
    await expect(open()).rejects.toThrow("store.sqlite is damaged");
  }
});

test("a missing store is refused, until the operator removes the evidence of the earlier mesh", async () => {
  rmSync(path);
  await expect(open(true)).rejects.toThrow("store.sqlite is missing");
  rmSync(join(stateDir, CA_HASH_FILE));
  await open();
});

test("a store with an unknown schema is refused", async () => {
  for (const version of [0, 999]) {
    const db = new DatabaseSync(path);
    db.exec(`pragma user_version = ${version}`);
    db.close();
    await expect(open()).rejects.toThrow(`the store has schema ${version}`);
  }
});
