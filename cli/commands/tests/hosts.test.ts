// Tests `meshctl host` and `meshctl auth context` against a real config server.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { chooseContext, writeContext } from "#cli/client/contexts.ts";
import { meshctl } from "#test/support/base/cli-terminal.ts";
import { ReportingMesh } from "#test/support/server/reporting-mesh.ts";

const directory = mkdtempSync(join(tmpdir(), "ironmesh-hosts-"));
const env = { IRONMESH_CONFIG: join(directory, "contexts.json") };
const run = (command: string, more = {}) =>
  meshctl(command.split(" "), { env: { ...env, ...more } });
let mesh: ReportingMesh;

beforeAll(async () => {
  mesh = await ReportingMesh.start();
  const { url, caSha256, operatorTokenFile } = mesh.registry;
  await run(
    `auth login ${url} --ca-sha256 ${caSha256} --token-file ${operatorTokenFile} --context a`,
  );
  await mesh.declare("vm1", "web");
  await mesh.join("vm1", "10.0.0.1", "web");
  await mesh.join("vm2", "10.0.0.2");
});
afterAll(async () => {
  await mesh.close();
  rmSync(directory, { recursive: true });
});

test("host list shows each host's address, connection and Workloads", async () => {
  const { out } = await run("host list");
  expect(out).toMatch(/^HOST +ADDRESS +CONNECTED +LABELS +WORKLOADS/);
  expect(out).toMatch(/^vm1 +10\.0\.0\.1 +yes +- +default\/web/m);
});

test("host describe joins the host's status, settings and grants", async () => {
  await run("host set vm1 --label zone=a");
  const { out } = await run("host describe vm1");
  for (const row of ["address +10.0.0.1", "labels +zone=a", "service accounts +default/web"])
    expect(out).toMatch(new RegExp(`^${row}$`, "m"));
  expect(JSON.parse((await run("host describe vm1 -o json")).out)).toMatchObject({
    isConnected: true,
    workloads: ["default/web"],
    serviceAccounts: ["default/web"],
  });
});

test("host remove removes the host, and expel is not a command", async () => {
  expect((await run("expel vm2")).exitCode).toBe(2);
  expect((await run("host remove vm2")).out).toStartWith("removed vm2 from the mesh");
  expect(await run("host describe vm2")).toMatchObject({
    exitCode: 1,
    err: expect.stringContaining("meshctl host list"),
  });
});

test("context use selects the server of later commands, and context list prints no token", async () => {
  const real = chooseContext(env, "a");
  writeContext(env.IRONMESH_CONFIG, "b", {
    ...real,
    server: "https://127.0.0.1:1",
    advertised: [],
  });
  expect((await run("auth context list")).out).toMatch(/^ +a +https:.*\n\* +b +https:/m);
  expect((await run("auth context list -o json")).out).not.toContain(real.token);
  expect((await run("auth whoami")).exitCode).toBe(1);
  expect((await run("auth context use c")).exitCode).toBe(1);
  expect(await run("auth context use a")).toMatchObject({ exitCode: 0, err: "" });
  expect((await run("auth whoami")).exitCode).toBe(0);
  expect((await run("auth context use a", { IRONMESH_CONTEXT: "b" })).err).toContain(
    "overrides it",
  );
});

test("no other context becomes current when the current one is removed", async () => {
  writeContext(env.IRONMESH_CONFIG, "c", chooseContext(env, "a"));
  expect((await run("auth context remove c")).exitCode).toBe(0);
  expect((await run("auth whoami")).err).toMatch(
    /the contexts are a\b.*\n.*meshctl auth context use NAME/,
  );
});
