import { expect, test } from "bun:test";
import { mkdtempSync, readdirSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { SILENT_LOG } from "#agent/base/log.ts";
import { StateFiles } from "#agent/io/state-files.ts";
import { systemClock, systemTimers } from "#agent/os/sys/clock.ts";
import { SqliteStore } from "#registry/store/sqlite.ts";
import { testCa, testLeaf } from "#test/support/security/test-pki.ts";
import { CertificateLog, PENDING_MAX } from "./certificate-log.ts";

test("certificates from a store outage are recorded after a restart, with the count of the surplus", async () => {
  const directory = mkdtempSync(`${tmpdir()}/ironmesh-certificate-log-`);
  const store = new SqliteStore({ path: ":memory:", epoch: 1 });
  const issued = {
    ...(await testLeaf(await testCa(), ["spiffe://a/b"])),
    issuedAtMs: 0,
    notAfterMs: 1,
  };
  const runServer = async (count: number): Promise<void> => {
    const deps = { store, clock: systemClock(), timers: systemTimers(), log: SILENT_LOG };
    const log = new CertificateLog({ ...deps, files: new StateFiles(directory, deps) });
    await log.open();
    await log.record("host/a", new Array(count).fill(issued));
    await log.close();
  };
  await store.expectAtLeast({ epoch: 1, version: 1 });
  await runServer(PENDING_MAX + 2);
  store.rollback = undefined;
  await runServer(0);
  expect(await store.audit(1, { log: "certificates" })).toMatchObject([
    { event: "loss", index: PENDING_MAX, details: { count: 2 } },
  ]);
  expect(readdirSync(directory)).toEqual([]);
  await store.close();
  rmSync(directory, { recursive: true });
});
