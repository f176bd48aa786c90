// Tests the parts of a backup that restore.test.ts does not create through the API.
import { afterAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { gunzipSync, gzipSync } from "node:zlib";
import { packTar, unpackTar } from "modern-tar";
import { SILENT_LOG } from "#agent/base/log.ts";
import { ok } from "#agent/base/result.ts";
import { systemClock, systemTimers } from "#agent/os/sys/clock.ts";
import { isLoginSecret, PROVIDER } from "#registry/auth/session-store.ts";
import { openMeshKeys } from "#registry/keys/mesh-secret.ts";
import { SecretCipher } from "#registry/keys/secret-cipher.ts";
import { NO_CHANGE } from "#registry/pending/pending-change.ts";
import { dumpStore } from "#registry/store/dump/store-dump.ts";
import { embeddedFile, openSqlite } from "#registry/store/open-embedded.ts";
import { SqliteStore } from "#registry/store/sqlite.ts";
import { readArchive, writeArchive } from "./archive.ts";
import { restoreState } from "./restore-state.ts";
import { reinstate } from "./suspension.ts";

const root = mkdtempSync(join(tmpdir(), "ironmesh-archive-"));
const cipher = new SecretCipher(openMeshKeys(root).secrets);
const store = new SqliteStore({ path: ":memory:", epoch: 1 });
const backUp = () =>
  writeArchive(root, store, { createdAtMs: 1, caSha256: "0".repeat(64), options: [] });
afterAll(() => store.close().then(() => rmSync(root, { recursive: true })));

test("a restore retains modules, quotas and full audit segments, and suspends the OpenID login", async () => {
  await store.modules.write("ab", new Uint8Array([0, 255]), 5);
  await store.quotas.write({ expectRevision: 0, head: "head", put: [7, "use"], remove: [] });
  const provider = JSON.stringify({ issuer: "https://id.example", bindings: [] });
  const putSecrets = [PROVIDER, "login/session/1"].map((name) => ({
    name,
    sealed: cipher.seal(name, provider),
  }));
  const actions = Array<string>(200).fill("a line");
  await store.changeAccess(() => ok({ ...NO_CHANGE, putSecrets, user: "ann", actions, atMs: 1 }));
  const stateDir = join(root, "restored");
  const deps = { clock: systemClock(), timers: systemTimers(), log: SILENT_LOG };
  await restoreState(await readArchive(await backUp()), { stateDir, consul: undefined }, deps);

  const restored = openSqlite(embeddedFile(stateDir), 0, false);
  expect(await restored.modules.read("ab")).toEqual(new Uint8Array([0, 255]));
  expect((await dumpStore(restored)).quotas).toEqual({ head: "head", segments: [[7, "use"]] });
  expect((await restored.audit(Infinity)).filter(({ user }) => user === "ann")).toHaveLength(200);
  const access = await restored.access();
  await restored.close();
  expect(access.secrets.filter(isLoginSecret)).toEqual([]);
  const rows = reinstate(["oidc"], access, cipher);
  expect(rows.ok && rows.value.putSecrets?.filter(isLoginSecret)).toMatchObject([
    { name: PROVIDER },
  ]);
});

test.each(["state/ca/../../x", "state/operator-token"])(
  "an archive with %s is rejected",
  async (name) => {
    const entries = await unpackTar(gunzipSync(await backUp()));
    const forged = await packTar([...entries, { header: { name, size: 1 }, body: "x" }]);
    await expect(readArchive(gzipSync(forged))).rejects.toThrow("forbidden path");
  },
);
