// Tests how the server creates its first operator and token file at start, also after a crash.
import { afterEach, beforeEach, expect, spyOn, test } from "bun:test";
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { SILENT_LOG } from "#agent/base/log.ts";
import { ok } from "#agent/base/result.ts";
import { OPERATOR_TTL_DEFAULT_MS } from "#registry/auth/operator-access.ts";
import { operatorOf } from "#registry/auth/operator-token.ts";
import { hashOfSecret } from "#registry/ca/secrets.ts";
import { SqliteStore } from "#registry/store/sqlite.ts";
import { type OperatorRecord, type Store, StoreDiskFault } from "#registry/store/store.ts";
import { ensureTokenFile } from "./first-operator.ts";

let stateDir: string;
let store: Store;
let nowMs: number;
beforeEach(() => {
  stateDir = mkdtempSync(join(tmpdir(), "ironmesh-token-file-"));
  store = new SqliteStore({ path: ":memory:", epoch: 1 });
  nowMs = 1_000;
});
afterEach(async () => {
  await store.close();
  rmSync(stateDir, { recursive: true });
});

const file = () => join(stateDir, "operator-token");
const tokenInFile = (): string => readFileSync(file(), "utf8").trim();
const clock = { nowMs: () => nowMs, wallMs: () => nowMs };
const start = () => ensureTokenFile(stateDir, { store, clock, log: SILENT_LOG });
const nameOf = async (token: string): Promise<string> => {
  const operator = await operatorOf(store, token, nowMs);
  return operator.ok ? operator.value.name : operator.error;
};
const put = (operator: OperatorRecord, ...removeOperators: string[]) =>
  store.changeAccess(() =>
    ok({
      putOperators: [operator],
      removeOperators,
      removeTokens: [],
      user: "",
      actions: [],
      atMs: nowMs,
    }),
  );
const ADMIN = { roles: ["admin"], createdAtMs: 0, expiresAtMs: Number.MAX_SAFE_INTEGER } as const;
const ANN = { name: "ann", secretSha256: hashOfSecret("ann"), ...ADMIN };

test("the server creates an operator at start only if no valid one exists", async () => {
  await start();
  const first = tokenInFile();
  nowMs += OPERATOR_TTL_DEFAULT_MS;
  expect(await nameOf(first)).toBe("expired");
  await put({ ...ANN, roles: ["read"] });
  await start();
  const second = tokenInFile();
  expect(await Promise.all([first, second].map(nameOf))).toEqual(["expired", "admin"]);
  nowMs -= OPERATOR_TTL_DEFAULT_MS; // the clock was ahead
  expect(await nameOf(first)).toBe("admin-previous");
  nowMs += OPERATOR_TTL_DEFAULT_MS;
  await put(ANN);
  nowMs += OPERATOR_TTL_DEFAULT_MS;
  await start();
  expect(tokenInFile()).toBe(second);
});

test("a full disk does not stop a server whose operator has expired, but stops a revocation", async () => {
  await start();
  const first = tokenInFile();
  nowMs += OPERATOR_TTL_DEFAULT_MS;
  const change = spyOn(store, "changeAccess").mockRejectedValue(new StoreDiskFault("full", ""));
  await start();
  expect(tokenInFile()).toBe(first);
  rmSync(file());
  await expect(start()).rejects.toThrow("full");
  change.mockRestore();
  await start();
  expect(await nameOf(tokenInFile())).toBe("admin");
});

test("removing the file of a revoked token creates no new token", async () => {
  await start();
  await put(ANN, "admin");
  rmSync(file());
  await start();
  expect(existsSync(file())).toBe(false);
});

test("a server that shares its store and never had a token file replaces no token", async () => {
  await put({ name: "admin", secretSha256: hashOfSecret("first"), ...ADMIN });
  await start();
  expect(existsSync(file())).toBe(false);
  expect(await nameOf("first")).toBe("admin");
});

test("a server that crashed after storing the token, before renaming its file, recovers the token", async () => {
  writeFileSync(`${file()}.next`, "drafted\n");
  await put({ name: "admin", secretSha256: hashOfSecret("drafted"), ...ADMIN });
  await start();
  expect(tokenInFile()).toBe("drafted");
  expect(existsSync(`${file()}.next`)).toBe(false);
});

test("a server that crashed before storing the token creates another", async () => {
  writeFileSync(`${file()}.next`, "drafted\n");
  await start();
  expect(await nameOf("drafted")).toBe("unknown");
  expect(await nameOf(tokenInFile())).toBe("admin");
});
