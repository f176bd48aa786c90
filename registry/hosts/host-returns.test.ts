// Tests what a host's return stores, with a full disk and with wrong clocks, in virtual time.
import { afterAll, expect, spyOn, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { hostIdentity } from "#agent/api/schema/spiffe.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { STORE_RETRY_MS } from "#agent/io/state-files.ts";
import { createCsr } from "#agent/pki/x509.ts";
import { CaFiles } from "#registry/ca/ca-files.ts";
import { Issuer } from "#registry/ca/issuer.ts";
import { SqliteStore } from "#registry/store/sqlite.ts";
import { StoreDiskFault } from "#registry/store/store.ts";
import { PushedAgent, PushedMesh } from "#test/support/server/pushed-mesh.ts";
import { HOSTS_FIRST_MS, RETURN_GRACE_DEFAULT_MS, returningHost } from "./expired-renewal.ts";
import { HostReturns } from "./host-returns.ts";

const DAY_MS = 86_400_000;
const directory = mkdtempSync(join(tmpdir(), "ironmesh-returns-"));
afterAll(() => rmSync(directory, { recursive: true }));

/** A server whose host vm1 joined on day 0. */
async function serverWithHost() {
  const store = new SqliteStore({ path: ":memory:", epoch: 1 });
  const server = new PushedMesh(store);
  const { mesh, clock, hub } = server;
  await mesh.open();
  await server.join("vm1", [], "10.0.0.1");
  const files = new CaFiles(directory);
  const issuer = await Issuer.open("mesh.test", { files, nowMs: () => clock.wallMs() });
  const returns = new HostReturns({ mesh, timers: clock, log: SILENT_LOG });
  const { csrPem } = await createCsr(hostIdentity("mesh.test", "vm1"));
  const limits = { returnGraceMs: RETURN_GRACE_DEFAULT_MS, startedMs: -HOSTS_FIRST_MS };
  const deps = { ...limits, store, hub, issuer, clock, isElsewhere: async () => false };
  /** Returns on one day with a certificate from another. Resolves to the refusal, if any. */
  const comeBack = async (days: { readonly issued: number; readonly now: number }) => {
    clock.wallAheadMs = days.issued * DAY_MS;
    const issued = await issuer.issue(csrPem, {
      name: "vm1",
      serviceAccounts: [],
      ...hub.recordOf("vm1"),
    });
    if (!issued.ok) throw new Error(issued.error);
    clock.wallAheadMs = days.now * DAY_MS;
    const found = await returningHost({ is: "expired", chain: issued.value.certificates }, deps);
    if (!found.ok) return found.error;
    expect(await returns.record("vm1", found.value, "10.0.0.1")).toBe(true);
    return undefined;
  };
  return { server, store, comeBack };
}

test("a return that is recorded late does not end the host's new session", async () => {
  const { server, store, comeBack } = await serverWithHost();
  const commit = spyOn(store, "commit").mockRejectedValue(new StoreDiskFault("full", ""));
  expect(await comeBack({ issued: 1, now: 3 })).toBeUndefined();
  const agent = new PushedAgent("vm1");
  agent.connect(server.hub);
  await server.settle();
  commit.mockRestore();
  server.clock.pass(STORE_RETRY_MS);
  await server.mesh.changeHosts("", () => undefined); // waits for the retry
  await server.settle();
  expect((await store.audit(1))[0]?.action).toContain("vm1 came back");
  expect([server.hub.connectedHosts, agent.faults]).toEqual([["vm1"], []]);
});

test("a host that returned while the clocks were ahead returns again after their correction", async () => {
  const { comeBack } = await serverWithHost();
  expect(await comeBack({ issued: 100, now: 102 })).toBeUndefined();
  expect(await comeBack({ issued: 102, now: 5 })).toBeUndefined();
  expect(await comeBack({ issued: 3, now: 5 })).toMatchObject({ is: "refused" });
  expect(await comeBack({ issued: 5, now: 7 })).toBeUndefined();
});

test("a token for a member does not readmit the certificates from before its return", async () => {
  const { server, comeBack } = await serverWithHost();
  expect(await comeBack({ issued: 3, now: 5 })).toBeUndefined();
  await server.join("vm1", ["default/web"], "10.0.0.1");
  expect(await comeBack({ issued: 2, now: 5 })).toMatchObject({ is: "refused" });
});
