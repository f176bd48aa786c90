// Tests how `meshctl host leave` deregisters a host, against a real config server on loopback.
import { afterAll, beforeAll, expect, spyOn, test } from "bun:test";
import { chmodSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { MeshStatus } from "#agent/api/operator/operator-api.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { joinHost } from "#agent/control/identity/join.ts";
import { systemClock, systemTimers } from "#agent/os/sys/clock.ts";
import * as exchanges from "#cli/client/exchange.ts";
import { type Registry, startRegistry } from "#registry/registry.ts";
import { meshctl } from "#test/support/base/cli-terminal.ts";
import { apiRequest } from "#test/support/server/config-server-client.ts";

const directory = mkdtempSync(join(tmpdir(), "ironmesh-farewell-"));
const env = { IRONMESH_CONFIG: join(directory, "contexts.json") };
let registry: Registry;
let operator: string;

beforeAll(async () => {
  registry = await startRegistry(
    {
      stateDir: `${directory}/server`,
      listen: { address: "127.0.0.1", port: 0 },
      advertise: ["127.0.0.1"],
      trustDomain: "mesh.test",
    },
    { clock: systemClock(), timers: systemTimers(), log: SILENT_LOG },
  );
  operator = readFileSync(registry.operatorTokenFile, "utf8").trim();
  const context = { server: registry.url, caPem: registry.trustBundle.join("\n"), token: operator };
  writeFileSync(env.IRONMESH_CONFIG, JSON.stringify({ current: "x", contexts: { x: context } }));
  chmodSync(env.IRONMESH_CONFIG, 0o600);
});
afterAll(async () => {
  await registry.close();
  rmSync(directory, { recursive: true });
});

async function joined(host: string): Promise<string> {
  const request = { host, serviceAccounts: [], ttlSeconds: 3_600 };
  const made = await apiRequest<{ token: string }>(registry, "POST", "/v1/tokens", request, {
    operator,
  });
  const stateDir = `${directory}/${host}`;
  const deps = { wallMs: () => Date.now(), log: SILENT_LOG };
  const done = await joinHost(made.body.token, stateDir, deps);
  if (!done.ok) throw new Error(done.error.message);
  return stateDir;
}
const members = async (): Promise<readonly string[]> =>
  (
    await apiRequest<MeshStatus>(registry, "GET", "/v1/status", undefined, { operator })
  ).body.hosts.map(({ name }) => name);
const leave = (stateDir: string, ...words: readonly string[]) => {
  const redirect = () => Promise.resolve({ is: "done", text: "" } as const);
  const pathOptions = ["--state-dir", stateDir, "--admin-socket", `${stateDir}/admin.sock`];
  return meshctl(["host", "leave", ...words, ...pathOptions], { programs: { redirect } });
};

test("leave removes the host from its server and reports that", async () => {
  const [first, second] = [await joined("vm-1"), await joined("vm-2")];
  expect(await members()).toEqual(["vm-1", "vm-2"]);
  const left = await leave(first, "--purge");
  expect(left).toMatchObject({ exitCode: 0, err: "" });
  expect(left.out.split("\n")).toEqual([
    "no agent runs here",
    "the redirect is cleared",
    "the config server has removed vm-1",
    `removed ${first}`,
  ]);
  expect(await members()).toEqual(["vm-2"]);
  expect((await leave(second)).exitCode).toBe(0);
  expect(await members()).toEqual([]);
  const again = await leave(second, "--purge"); // The host's files still exist, but the server has already removed it.
  expect(again.exitCode).toBe(0);
  expect(again.err).toContain("this host is not a member any more");
});

test("leave succeeds with an unreachable server, and prints the command that an operator must run", async () => {
  const stateDir = await joined("vm-3");
  const state = JSON.parse(readFileSync(`${stateDir}/host.json`, "utf8"));
  writeFileSync(
    `${stateDir}/host.json`,
    JSON.stringify({ ...state, servers: ["https://127.0.0.1:1"] }),
  );
  const left = await leave(stateDir, "--purge");
  expect(left.exitCode).toBe(0);
  expect(left.err).toContain("did not deregister this host: https://127.0.0.1:1: cannot reach");
  expect(left.err).toEndWith("an operator runs: meshctl host remove vm-3");
  expect(left.out).toContain(`removed ${stateDir}`);
  expect(await members()).toEqual(["vm-3"]);
  const removed = await meshctl(["host", "remove", "vm-3"], { env });
  expect(removed.out).toMatch(/^removed vm-3 from the mesh in version \d+\.\d+$/);
  expect(await members()).toEqual([]);
  const unknownHost = await meshctl(["host", "remove", "vm-3"], { env });
  expect(unknownHost).toMatchObject({
    exitCode: 1,
    err: expect.stringContaining('no host "vm-3"'),
  });
});

test("leave on a host that never joined prints no warning", async () => {
  expect((await leave(`${directory}/nowhere`)).err).toBe("");
});

test("leave on a possible clone tries the next server, and names the command that removes the host", async () => {
  const stateDir = await joined("vm-4");
  const state = JSON.parse(readFileSync(`${stateDir}/host.json`, "utf8"));
  const servers = [`${registry.url}/`]; // stands for a server that was added after the join
  writeFileSync(`${stateDir}/servers.json`, JSON.stringify({ ...state, servers }));
  const refuse: typeof exchanges.exchange = async (socket) => {
    socket.destroy();
    return { status: 409, body: JSON.stringify({ error: { code: "session_elsewhere" } }) };
  };
  const exchange = spyOn(exchanges, "exchange").mockImplementation(refuse);
  const kept = await leave(stateDir).finally(() => exchange.mockRestore());
  expect(kept.exitCode).toBe(0);
  expect(kept.out).toContain("this machine may be a copy, so vm-4 stays in the mesh");
  expect(kept.out).toEndWith("an operator runs: meshctl host remove vm-4");
  const once = spyOn(exchanges, "exchange").mockImplementationOnce(refuse);
  const left = await leave(stateDir).finally(() => once.mockRestore());
  expect(left.out).toContain("the config server has removed vm-4");
});
