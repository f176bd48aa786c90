// `meshctl auth audit` and its export against a real server.

import { afterAll, beforeAll, expect, test } from "bun:test";
import { appendFileSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { LoggedRecord } from "#agent/api/operator/audit.ts";
import { meshctl as runMeshctl } from "#test/support/base/cli-terminal.ts";
import { apiRequest } from "#test/support/server/config-server-client.ts";
import { ReportingMesh } from "#test/support/server/reporting-mesh.ts";

const directory = mkdtempSync(join(tmpdir(), "ironmesh-audit-"));
const env = { IRONMESH_CONFIG: join(directory, "contexts.json") };
const meshctl = (...words: string[]) => runMeshctl(words, { env });
const file = join(directory, "audit.jsonl");
let mesh: ReportingMesh;

const routes = (timeout: string, key: string) => ({
  apiVersion: "networking.istio.io/v1",
  kind: "VirtualService",
  metadata: { name: "web", namespace: "shop" },
  spec: {
    hosts: ["web"],
    http: [
      {
        timeout,
        rewrite: { uri: `/in?key=${key}` },
        headers: { request: { set: { authorization: key } } },
        route: [{ destination: { host: "web" } }],
      },
    ],
  },
});
const exported = (): LoggedRecord[] =>
  readFileSync(file, "utf8")
    .trimEnd()
    .split("\n")
    .map((line) => JSON.parse(line));

beforeAll(async () => {
  mesh = await ReportingMesh.start();
  const { url, caSha256, operatorTokenFile } = mesh.registry;
  await meshctl("auth", "login", url, "--ca-sha256", caSha256, "--token-file", operatorTokenFile);
  await mesh.apply([routes("1s", "secret-one")]);
  await mesh.apply([routes("2s", "secret-two")]);
  await meshctl("auth", "operator", "create", "ci", "--role", "write:shop");
  await meshctl("delete", "virtualservice", "web", "-n", "shop");
});
afterAll(async () => {
  await mesh.close();
  rmSync(directory, { recursive: true });
});

test("the audit shows the changed fields, and never a header's value", async () => {
  const { out } = await meshctl("auth", "audit", "--changes");
  expect(out).toContain('spec.http[0].timeout: "1s" -> "2s"');
  expect(out).toContain("spec.http[0].headers: (hidden) -> (hidden)");
  expect(out).toMatch(/delete VirtualService shop\/web\n +spec\.hosts: \["web"\] -> \(none\)/);
  expect(out).toContain("create operator ci (write:shop)");
  expect(out + (await meshctl("auth", "audit", "export")).out).not.toContain("secret-");
});

test("audit filters select by operator, text and time before the limit applies", async () => {
  const found = async (...words: string[]): Promise<number[]> =>
    JSON.parse((await meshctl("auth", "audit", "-o", "json", ...words)).out).map(
      (one: { version: number }) => one.version,
    );
  expect(await found("--match", "apply Virtual", "--limit", "1")).toEqual([2]);
  expect(await found("--user", "admin", "--since", "1h")).toEqual([4, 3, 2, 1]);
  expect(await found("--user", "adm")).toEqual([]);
  expect(await found("--since", "2999-01-01")).toEqual([]);
  expect((await meshctl("auth", "audit", "--since", "yesterday")).exitCode).toBe(2);
});

test("a join, its certificate and a writer's changes go to their own logs", async () => {
  await mesh.join("vm1", "10.0.0.1");
  const writer = { name: "dev", roles: ["write:shop"] };
  const { body } = await mesh.request<{ token: string }>("POST", "/v1/operators", writer);
  const as = { operator: body.token };
  const policy = {
    apiVersion: "security.istio.io/v1",
    kind: "AuthorizationPolicy",
    metadata: { name: "web", namespace: "shop" },
    spec: {},
  };
  await apiRequest(mesh.registry, "POST", "/v1/apply", { documents: [policy] }, as);
  const path = "/v1/resources/security.istio.io%2Fv1/AuthorizationPolicy/shop/web";
  await apiRequest(mesh.registry, "DELETE", path, undefined, as);
  const read = async (log: string) =>
    JSON.parse((await meshctl("auth", "audit", "--log", log, "-o", "json")).out);
  expect(await read("writers")).toMatchObject([{ user: "dev" }, { user: "dev" }]);
  expect(await read("hosts")).toMatchObject([{ event: "join", action: "join host vm1" }]);
  expect(await read("certificates")).toMatchObject([
    {
      event: "certificate",
      user: "host/vm1",
      details: { sha256: expect.stringMatching(/^\w{64}$/) },
    },
    { user: "server" },
  ]);
});

async function addRecords(versions: number, each: number, line = "noise"): Promise<void> {
  await mesh.registry.close();
  await mesh.changeStore(versions, () => new Array(each).fill(line));
  await mesh.restart();
}

test("an export resumes at its cursor, and replaces the dropped records in a verification", async () => {
  for (const versions of [0, 2, 2]) {
    await addRecords(versions, 3_400);
    expect((await meshctl("auth", "audit", "export", "--append-to", file)).exitCode).toBe(0);
  }
  expect((await meshctl("auth", "audit", "export", "--append-to", file)).err).toStartWith(
    "exported 0 ",
  );
  const indexes = exported().flatMap(({ log, index }) =>
    log === "operators" ? (index ?? []) : [],
  );
  expect(indexes).toEqual([...indexes.keys()]);
  expect(await meshctl("auth", "audit", "verify", file)).toMatchObject({
    exitCode: 0,
    out: expect.stringContaining("operators: ok: 10200 records verified"),
  });
});

test("an export records and reports dropped records, also after a line that a crash truncated", async () => {
  await addRecords(1, 100, "lost");
  await addRecords(1, 10_000, '=1+1,"\n\u001b');
  appendFileSync(file, '{"id":"torn');
  expect(await meshctl("auth", "audit", "export", "--append-to", file)).toMatchObject({
    exitCode: 1,
    err: expect.stringContaining("no longer has records"),
  });
  const [next = ""] = readFileSync(file, "utf8").split("torn\n")[1]?.split("\n") ?? [];
  expect(JSON.parse(next)).toMatchObject({ event: "loss", details: { count: 100 } });
  const csv = (await meshctl("auth", "audit", "export", "--format", "csv")).out.split("\n");
  expect(csv[0]).toBe("id,time,version,user,action,changes,event,details");
  expect(csv[1]).toEndWith(`"test","'=1+1,""  ","","change",""`);
});
