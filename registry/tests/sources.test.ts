// Tests a real config server that watches a file and stub Mesos masters, through outages and
// restarts.

import { afterAll, expect, test } from "bun:test";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import type { AuditResponse, MeshStatus, SourceStatus } from "#agent/api/operator/operator-api.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { systemClock, systemTimers } from "#agent/os/sys/clock.ts";
import { readSources } from "#registry/main.ts";
import { type Registry, startRegistry } from "#registry/registry.ts";
import { meshctl } from "#test/support/base/cli-terminal.ts";
import { isFullTier } from "#test/support/base/full-tier.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import { apiRequest } from "#test/support/server/config-server-client.ts";
import { TestConsul } from "#test/support/server/consul.ts";
import { MesosMaster } from "#test/support/server/mesos-master.ts";

const directory = mkdtempSync(`${tmpdir()}/ironmesh-sources-`);
const [follower, leader] = [new MesosMaster(), new MesosMaster()];
const masters = [await follower.listen(), await leader.listen()];
const API = { id: "api.1", name: "api", agent: "10.0.0.1", ports: [{ number: 31_001 }] };
const SERVICES = "services: [{name: db, ports: [{port: 5432}], endpoints: [{address: 10.0.0.7}]}]";
let registry: Registry | undefined;

afterAll(async () => {
  await registry?.close();
  for (const master of [follower, leader]) master.close();
  rmSync(directory, { recursive: true });
});

function write(name: string, text: string): string {
  writeFileSync(`${directory}/${name}`, text, { mode: 0o600 });
  return `${directory}/${name}`;
}
const mesos = (addresses: readonly string[]) => ({
  name: "mesos",
  mesos: {
    addresses: addresses.map((one) => `http://${one}`),
    credentialFile: write("credential", "mesh:secret\n"),
  },
});
const FILE = { name: "legacy", namespace: "old", file: { path: `${directory}/services.yaml` } };

async function restart(file: object): Promise<void> {
  await registry?.close();
  registry = await startRegistry(
    {
      stateDir: `${directory}/state`,
      advertise: ["127.0.0.1"],
      trustDomain: "mesh.test",
      listen: { address: "127.0.0.1", port: 0 },
      sources: await readSources(write("sources.yaml", JSON.stringify(file))),
    },
    { clock: systemClock(), timers: systemTimers(), log: SILENT_LOG },
  );
}
async function get<T>(path: string): Promise<T> {
  if (registry === undefined) throw new Error("no server");
  const operator = readFileSync(registry.operatorTokenFile, "utf8").trim();
  return (await apiRequest<T>(registry, "GET", path, undefined, { operator })).body;
}
const status = () => get<MeshStatus>("/v1/status");
const until = (name: string, holds: (source: SourceStatus) => unknown) =>
  eventually(`${name}: ${holds}`, async () => {
    await new Promise((resolve) => setTimeout(resolve, 50)); // The server rate limits requests.
    return (await status()).sources?.find((one) => one.name === name && holds(one));
  });

test("the credential goes to no master that is not listed, and the error names the leader", async () => {
  Object.assign(leader, { agents: [API.agent], credential: "mesh:secret", heartbeatSeconds: 0.2 });
  follower.leader = masters[1];
  leader.put(API);
  await restart({ sources: [mesos(masters.slice(0, 1))] });
  const { hint } = await until("mesos", ({ state }) => state === "unreachable");
  expect(hint).toBe(`add http://${masters[1]} to the source's addresses`);
  expect(leader.seen.calls).toBe(0);
});

test("two sources each own their services; Mesos is watched at its leader, and health arrives in events", async () => {
  write("services.yaml", SERVICES);
  await restart({ sources: [mesos(masters), FILE] });
  await until("mesos", ({ endpoints }) => endpoints === 1);
  leader.put({ ...API, healthy: false });
  await until("mesos", ({ endpoints, tasks }) => endpoints === 0 && tasks === 1);
  leader.put({ ...API, healthy: true });
  await until("mesos", ({ endpoints }) => endpoints === 1);
  await until("legacy", ({ endpoints }) => endpoints === 1);
  expect(leader.seen.calls).toBe(1);
  const { records } = await get<AuditResponse>("/v1/audit");
  expect(records.filter(({ user }) => user === "mesos")).toEqual([]);
});

test("unavailable sources change nothing, also across a restart, and `meshctl status` shows why", async () => {
  const { version } = await status();
  leader.isFrozen = true;
  write("services.yaml", "services:\n  - name: db\n    port: 5432\n");
  await until("mesos", ({ state }) => state === "unreachable");
  await restart({ sources: [mesos(masters), FILE] });
  for (const name of ["mesos", "legacy"]) await until(name, ({ state }) => state === "unreachable");
  expect((await status()).version).toBe(version);
  const env = { IRONMESH_CONFIG: `${directory}/contexts` };
  const { url = "", caSha256 = "", operatorTokenFile = "" } = registry ?? {};
  await meshctl(
    ["auth", "login", url, "--ca-sha256", caSha256, "--token-file", operatorTokenFile],
    {
      env,
    },
  );
  const { out } = await meshctl(["status"], { env });
  expect(out).toMatch(/^legacy +file +UNREACHABLE for \d+s +1 +1 +0$/m);
  expect(out).toMatch(/^mesos +mesos +UNREACHABLE for \d+s +1 +1 +1$/m);
  expect(out).toContain("services.yaml:3: services[0].port is not a field here");
  expect(out).toContain("answered 503");
});

test("a master that returns is subscribed to again, and its snapshot covers the missed events", async () => {
  leader.put({ ...API, id: "api.2", ports: [{ number: 31_002 }] });
  leader.isFrozen = false;
  await until("mesos", ({ state, endpoints }) => state === "synced" && endpoints === 2);
});

test("a source that is no longer configured stays until the operator forgets it", async () => {
  await restart({ sources: [], forget: ["legacy"] });
  expect((await status()).sources).toMatchObject([
    { name: "mesos", state: "unconfigured", endpoints: 2 },
  ]);
});

if (isFullTier)
  test("a Consul that is not the registry is a source beside the others", async () => {
    const consul = await TestConsul.start();
    try {
      const Service = { Service: "web", Port: 80 };
      await consul.request("PUT", "/v1/catalog/register", {
        Node: "n",
        Address: "10.0.0.9",
        Service,
      });
      const dc2 = { name: "dc2", namespace: "far", consul: { address: consul.url } };
      await restart({ sources: [mesos(masters), dc2] });
      await until("dc2", ({ state, endpoints }) => state === "synced" && endpoints === 1);
      await until("mesos", ({ state, endpoints }) => state === "synced" && endpoints === 2);
    } finally {
      await consul.stop();
    }
    await until("dc2", ({ state, endpoints }) => state === "unreachable" && endpoints === 1);
  });

test("`--check-config` names the line of a mistake in the sources file", async () => {
  const sources = write(
    "wrong.yaml",
    "sources:\n  - name: a\n    mesos:\n      addresses: [zk://m:2181]\n",
  );
  const words = ["server", "--check-config", write("server.conf", `sources ${sources}\n`)];
  const { exitCode, err } = await meshctl(words);
  expect(exitCode).toBe(2);
  expect(err).toContain("wrong.yaml:4: sources[0].mesos.addresses[0] must be http://HOST:PORT");
});
