// Tests real servers whose store is restored from a backup: a copy of store.sqlite, or a snapshot
// of a real Consul. They must reject changes and say why, until an operator starts a new epoch.

import { afterAll, expect, test } from "bun:test";
import { cpSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { ApplyResponse, MeshStatus } from "#agent/api/operator/operator-api.ts";
import { hostIdentity } from "#agent/api/schema/spiffe.ts";
import { parseJoinToken } from "#agent/api/session/join-token.ts";
import type { JoinResponse, Manifest } from "#agent/api/session/session.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { systemClock, systemTimers } from "#agent/os/sys/clock.ts";
import { createCsr } from "#agent/pki/x509.ts";
import type { RegistryConfig } from "#registry/core/config.ts";
import { type Registry, startRegistry } from "#registry/registry.ts";
import { meshctl } from "#test/support/base/cli-terminal.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import {
  apiRequest,
  type Credentials,
  TestAgent,
} from "#test/support/server/config-server-client.ts";
import { lacksConsul, TestConsul } from "#test/support/server/consul.ts";

const TRUST_DOMAIN = "mesh.test";
const HOST = "vm-1";
const root = mkdtempSync(join(tmpdir(), "ironmesh-restored-"));
const errors: string[] = [];
let operator = "";
afterAll(() => rmSync(root, { recursive: true }));

async function start(name: string, more: Partial<RegistryConfig> = {}): Promise<Registry> {
  const listen = { address: "127.0.0.1", port: 0 };
  const log = { ...SILENT_LOG, error: (message: string) => void errors.push(message) };
  return await startRegistry(
    {
      stateDir: join(root, name),
      listen,
      advertise: ["127.0.0.1"],
      trustDomain: TRUST_DOMAIN,
      ...more,
    },
    { clock: systemClock(), timers: systemTimers(), log },
  );
}

const operate = <T>(server: Registry, method: string, path: string, body?: unknown) =>
  apiRequest<T>(server, method, path, body, { operator });

function deny(server: Registry, name: string) {
  const policy = {
    apiVersion: "security.istio.io/v1",
    kind: "AuthorizationPolicy",
    metadata: { name, namespace: "default" },
    spec: { action: "DENY", rules: [{}] },
  };
  return operate<ApplyResponse>(server, "POST", "/v1/apply?now=1", { documents: [policy] });
}

const readinessOf = async (server: Registry) =>
  (await apiRequest(server, "GET", "/healthz/ready")).status;

async function joinHost(server: Registry): Promise<Credentials> {
  const grant = { host: HOST, serviceAccounts: ["default/reviews"], address: "10.0.0.7" };
  const made = await operate<{ token: string }>(server, "POST", "/v1/tokens", grant);
  const token = parseJoinToken(made.body.token);
  if (!token.ok) throw new Error(token.error);
  const { csrPem, keyPem } = await createCsr(hostIdentity(TRUST_DOMAIN, HOST));
  const request = { secret: token.value.secret, host: HOST, csr: csrPem, wallMs: Date.now() };
  const joined = await apiRequest<JoinResponse>(server, "POST", "/v1/join", request);
  return { cert: joined.body.certificates.join(""), key: keyPem };
}

/** Opens a session as an agent that runs `running`, and returns the version that it is offered. */
async function connect(server: Registry, as: Credentials, running?: Manifest): Promise<Manifest> {
  const agent = new TestAgent(server, as);
  await agent.opened();
  const { epoch = 0, version = 0, receipt } = running ?? {};
  agent.hello(HOST, { epoch, version, receipt });
  const { manifest } = await agent.manifest();
  agent.socket.close();
  return manifest;
}

async function expectRolledBack(server: Registry): Promise<void> {
  await eventually("the server is not ready", async () => (await readinessOf(server)) === 503);
  const { status, body } = await deny(server, "after-the-restore");
  expect([status, body.error.code]).toEqual([503, "store_unavailable"]);
  expect(body.error.message).toContain("but the mesh has reached version");
  expect(body.error.hint).toContain("--new-epoch");
  const { storeFailure } = (await operate<MeshStatus>(server, "GET", "/v1/status")).body;
  expect(storeFailure?.message).toBe(body.error.message);
}

/** A new epoch suspends the operator's token and holds the hosts back, as a restore does. */
async function confirm(name: string, server: Registry, host: Credentials): Promise<void> {
  const asHost = () => apiRequest(server, "GET", "/v1/self", undefined, { host });
  await eventually("the server denies hosts", async () => (await asHost()).status === 503);
  expect((await deny(server, "suspended")).status).toBe(401);
  const where = ["--state-dir", join(root, name)];
  const [, id = ""] =
    /confirm (\w{12})/.exec((await meshctl(["server", "review", ...where])).out) ?? [];
  await meshctl(["server", "confirm", id, "--reinstate", "operator/admin", ...where]);
}

test("an agent's receipt reveals a restored store.sqlite, and a forged receipt does not", async () => {
  let server = await start("embedded");
  operator = readFileSync(server.operatorTokenFile, "utf8").trim();
  const host = await joinHost(server);
  await server.close();
  cpSync(join(root, "embedded"), join(root, "backup"), { recursive: true });
  server = await start("embedded");
  for (const name of ["one", "two", "three"]) await deny(server, name);
  const running = await connect(server, host);
  await server.close();

  server = await start("backup");
  const forged = `${running.receipt}9`;
  await connect(server, host, { ...running, receipt: forged });
  expect((await deny(server, "before-the-receipt")).status).toBe(200);
  await connect(server, host, running);
  await expectRolledBack(server);
  await server.close();

  server = await start("backup", { isNewEpoch: true });
  await confirm("backup", server, host);
  expect((await connect(server, host, running)).epoch).toBeGreaterThan(running.epoch);
  expect([await readinessOf(server), (await deny(server, "again")).status]).toEqual([200, 200]);
  await server.close();
});

test.skipIf(lacksConsul())(
  "running, restarted and rebuilt servers all notice a restored Consul, and one new epoch heals them",
  async () => {
    const consul = await TestConsul.start();
    const on = { consul: { url: consul.url } };
    const startCopy = (name: string) => {
      cpSync(join(root, "running/ca"), join(root, name, "ca"), { recursive: true });
      return start(name, on);
    };
    const running = await start("running", on);
    operator = readFileSync(running.operatorTokenFile, "utf8").trim();
    const stopped = await startCopy("stopped");
    const host = await joinHost(running);
    await consul.snapshot("save");
    await deny(stopped, "lost");
    const manifest = await connect(stopped, host);
    await stopped.close();
    errors.length = 0;
    await consul.snapshot("restore");

    await expectRolledBack(running);
    expect((await deny(running, "lost")).status).toBe(503); // although its replica has this policy
    await eventually("the server logs the restore", () =>
      errors.some((one) => one.includes("rolled back")),
    );
    await expect(start("stopped", on)).rejects.toThrow("restored from a snapshot");
    const rebuilt = await startCopy("rebuilt");
    const agent = new TestAgent(rebuilt, host);
    await agent.opened();
    agent.hello(HOST, {
      epoch: manifest.epoch,
      version: manifest.version,
      receipt: manifest.receipt,
    });
    await expectRolledBack(rebuilt);

    const renewed = await start("stopped", { ...on, isNewEpoch: true });
    await eventually("open sessions end", () => agent.closed);
    await confirm("rebuilt", rebuilt, host);
    for (const [i, server] of [renewed, running, rebuilt].entries()) {
      await eventually("the server is ready", async () => (await readinessOf(server)) === 200);
      await eventually(
        "the server accepts a change",
        async () => (await deny(server, `again-${i}`)).status === 200,
      );
    }
    for (const server of [renewed, running, rebuilt]) await server.close();
    await consul.stop();
  },
);
