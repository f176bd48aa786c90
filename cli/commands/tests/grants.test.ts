// Tests `meshctl host grant` against a real server. A host's grants change without a new join, and
// joining again removes none.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { meshctl as runMeshctl } from "#test/support/base/cli-terminal.ts";
import { ReportingMesh } from "#test/support/server/reporting-mesh.ts";

const directory = mkdtempSync(join(tmpdir(), "ironmesh-grants-"));
const env = { IRONMESH_CONFIG: join(directory, "contexts.json") };
const meshctl = (...words: string[]) => runMeshctl(words, { env });
let mesh: ReportingMesh;

beforeAll(async () => {
  mesh = await ReportingMesh.start();
  const { url, caSha256, operatorTokenFile } = mesh.registry;
  await meshctl("auth", "login", url, "--ca-sha256", caSha256, "--token-file", operatorTokenFile);
  await mesh.join("vm1", "10.0.0.1", "web", "shop");
});
afterAll(async () => {
  await mesh.close();
  rmSync(directory, { recursive: true });
});

const listGrants = async (): Promise<string> => (await meshctl("host", "grant", "list", "vm1")).out;

test("joining with a token for another service account keeps the host's existing grants", async () => {
  await mesh.join("vm1", "10.0.0.1", "cache");
  expect(await listGrants()).toMatch(/^vm1 +default\/cache, default\/shop, default\/web$/m);
});

test("grants are added, removed and set, and a no-op is reported as unchanged", async () => {
  const change = async (...words: string[]) => {
    const { out } = await meshctl("host", "grant", ...words, "-o", "json");
    const { serviceAccounts, isChanged } = JSON.parse(out);
    return [isChanged, ...serviceAccounts];
  };
  expect(await change("set", "vm1", "web")).toEqual([true, "default/web"]);
  expect(await change("add", "vm1", "data/redis")).toEqual([true, "data/redis", "default/web"]);
  expect(await change("add", "vm1", "web")).toEqual([false, "data/redis", "default/web"]);
  expect(await change("set", "vm1", "web", "data/redis")).toEqual([
    ...[false, "data/redis", "default/web"],
  ]);
  expect(await change("remove", "vm1", "web")).toEqual([true, "data/redis"]);
  expect(await change("remove", "vm1", "web")).toEqual([false, "data/redis"]);
  expect((await meshctl("auth", "audit")).out).toContain("take default/web from host vm1");
});

test("an endpoint appears with the grant, and apply names the command that makes it", async () => {
  const workload = {
    apiVersion: "ironmesh.dev/v1",
    kind: "Workload",
    metadata: { name: "late", namespace: "default" },
    spec: {
      hosts: ["vm1"],
      serviceAccount: "late",
      process: { uid: 12_345 },
      services: [{ name: "late", ports: [{ port: 80 }] }],
    },
  };
  const applied = await mesh.request<{ warnings: { reason: string }[] }>("POST", "/v1/apply", {
    documents: [workload],
  });
  const [, command = ""] = /`meshctl (host grant [^`]+)`/.exec(JSON.stringify(applied.body)) ?? [];
  expect(command).toBe("host grant add vm1 default/late");
  expect((await meshctl("stat")).out).toMatch(/^late +0 /m);
  expect((await meshctl(...command.split(" "))).exitCode).toBe(0);
  expect((await meshctl("stat")).out).toMatch(/^late +1 /m);
});

test("grants for an unknown host, of a reserved account or over the limit are rejected", async () => {
  expect(await meshctl("host", "grant", "add", "vm9", "web")).toMatchObject({
    exitCode: 1,
    err: expect.stringContaining('no host "vm9" has joined'),
  });
  expect(await meshctl("host", "grant", "add", "vm1", "ironmesh-system/host.vm2")).toMatchObject({
    exitCode: 2,
  });
  const many = Array.from({ length: 250 }, (_, i) => `a${i}`);
  for (const name of ["a", "b", "c", "d"])
    expect(
      (await meshctl("host", "grant", "add", "vm1", ...many.map((one) => `${name}/${one}`))).err,
    ).toBe("");
  expect((await meshctl("host", "grant", "add", "vm1", ...many)).err).toContain("at most 1024");
});
