// Tests how the mesh secret is created and read, and the keys that derive from it.
import { afterEach, beforeEach, expect, test } from "bun:test";
import { existsSync, mkdtempSync, rmSync, statSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { openMeshKeys } from "./mesh-secret.ts";

let stateDir: string;
let path: string;
beforeEach(() => {
  stateDir = mkdtempSync(join(tmpdir(), "ironmesh-secret-"));
  path = join(stateDir, "ca/mesh-secret");
});
afterEach(() => rmSync(stateDir, { recursive: true }));

const keysOf = (directory: string): string[] =>
  Object.values(openMeshKeys(directory)).map((key) => Buffer.from(key).toString("hex"));

test("the keys survive a restart, and differ by purpose and by mesh", () => {
  const keys = keysOf(stateDir);
  expect(keysOf(stateDir)).toEqual(keys);
  expect(new Set([...keys, ...keysOf(join(stateDir, "other"))]).size).toBe(8);
  expect(statSync(path).mode & 0o777).toBe(0o600);
});

test("a key equals the output of `openssl kdf`", () => {
  openMeshKeys(stateDir);
  writeFileSync(path, "ab".repeat(32));
  expect(keysOf(stateDir)[0]).toBe(
    "571bc2bab32043eef481e9ca4b18319d183b8b31988fd9e6682d25a59cc16f8d",
  );
});

test("a lost or damaged secret is not replaced", () => {
  openMeshKeys(stateDir);
  writeFileSync(join(stateDir, "ca-sha256"), "");
  for (const text of ["", "ab".repeat(31), "xy".repeat(32)]) {
    writeFileSync(path, text);
    expect(() => openMeshKeys(stateDir)).toThrow("mesh-secret is damaged: restore it");
  }
  rmSync(path);
  expect(() => openMeshKeys(stateDir)).toThrow("mesh-secret is missing");
  expect(existsSync(path)).toBe(false);
});
