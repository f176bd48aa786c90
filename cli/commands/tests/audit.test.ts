// `meshctl audit` and its export against a real server.
import { afterAll, beforeAll, expect, spyOn, test } from "bun:test";
import { appendFileSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { meshctl as runMeshctl } from "../../../test/support/base/cli-terminal.ts";
import { ReportingMesh } from "../../../test/support/server/reporting-mesh.ts";
import { CommandFailure } from "../../base/failure.ts";
import { ServerClient } from "../../client/server-client.ts";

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
const exported = (): { id: string; version: number; action: string }[] =>
  readFileSync(file, "utf8")
    .trimEnd()
    .split("\n")
    .map((line) => JSON.parse(line));

beforeAll(async () => {
  mesh = await ReportingMesh.start();
  const { url, caSha256, operatorTokenFile } = mesh.registry;
  await meshctl("login", url, "--ca-sha256", caSha256, "--token-file", operatorTokenFile);
  await mesh.apply([routes("1s", "secret-one")]);
  await mesh.apply([routes("2s", "secret-two")]);
  await meshctl("operator", "create", "ci", "--role", "write:shop");
  await meshctl("delete", "virtualservice", "web", "-n", "shop");
});
afterAll(async () => {
  await mesh.close();
  rmSync(directory, { recursive: true });
});

test("the audit shows the changed fields, and never a header's value", async () => {
  const { out } = await meshctl("audit", "--changes");
  expect(out).toContain('spec.http[0].timeout: "1s" -> "2s"');
  expect(out).toContain("spec.http[0].headers: (hidden) -> (hidden)");
  expect(out).toMatch(/delete VirtualService shop\/web\n +spec\.hosts: \["web"\] -> \(none\)/);
  expect(out).toContain("create operator ci (write:shop)");
  expect(out + (await meshctl("audit", "export")).out).not.toContain("secret-");
});

test("audit filters select by operator, text and time before the limit applies", async () => {
  const found = async (...words: string[]): Promise<number[]> =>
    JSON.parse((await meshctl("audit", "-o", "json", ...words)).out).map(
      (one: { version: number }) => one.version,
    );
  expect(await found("--match", "apply Virtual", "--limit", "1")).toEqual([2]);
  expect(await found("--user", "admin", "--since", "1h")).toEqual([4, 3, 2, 1]);
  expect(await found("--user", "adm")).toEqual([]);
  expect(await found("--since", "2999-01-01")).toEqual([]);
  expect((await meshctl("audit", "--since", "yesterday")).exitCode).toBe(2);
});

test("an export resumes at its cursor over several pages, without a repeated or missing record", async () => {
  expect((await meshctl("audit", "export", "--append-to", file)).exitCode).toBe(0);
  await mesh.registry.close();
  await mesh.changeStore(150, () => ["noise", "more"]);
  await mesh.restart();
  for (const count of [300, 0])
    expect((await meshctl("audit", "export", "--append-to", file)).err).toStartWith(
      `exported ${count} records`,
    );
  const versions = exported().map(({ version }) => version);
  expect(versions).toEqual(versions.toSorted((a, b) => a - b));
  expect([versions.length, new Set(exported().map(({ id }) => id)).size]).toEqual([304, 304]);
});

test("an export reports dropped versions and fails, and rejects a cursor from another store", async () => {
  await mesh.registry.close();
  await mesh.changeStore(3, (i) =>
    i < 2 ? ["lost"] : Array.from({ length: 10_001 }, () => '=1+1,"\n\u001b'),
  );
  await mesh.restart();
  const resumed = await meshctl("audit", "export", "--append-to", file);
  expect(resumed).toMatchObject({
    exitCode: 1,
    err: expect.stringContaining("versions 155 to 156"),
  });
  expect(exported()).toHaveLength(304 + 10_001);
  const csv = (await meshctl("audit", "export", "--format", "csv")).out.split("\n");
  expect([csv.length, csv[0]]).toEqual([10_002, "id,time,version,user,action,changes"]);
  expect(csv[1]).toEndWith(`"157","test","'=1+1,""  ",""`);
  expect((await meshctl("audit", "export", "--after", "1.1")).err).toContain(
    "was its store restored?",
  );
});

test("versions without records are not a gap, and a line truncated by a crash loses no record", async () => {
  await mesh.registry.close();
  await mesh.changeStore(5, (i) => (i === 2 ? ["between"] : []));
  await mesh.restart();
  appendFileSync(file, '{"id":"torn');
  const resumed = await meshctl("audit", "export", "--append-to", file);
  expect(resumed).toMatchObject({
    exitCode: 0,
    err: expect.stringMatching(/^exported 1 .*\.162$/),
  });
  const last = readFileSync(file, "utf8").trimEnd().split("\n").at(-1) ?? "";
  expect(JSON.parse(last)).toMatchObject({ action: "between" });
});

test("churn evicts no operator's record, and the export reports the lost ones once", async () => {
  await mesh.registry.close();
  const [churn, applied] = ["discover web: 2 endpoints", "apply AuthorizationPolicy shop/x"];
  await mesh.changeStore(4, (i) => [i % 2 === 0 ? churn : applied]);
  await mesh.changeStore(1, () => Array.from({ length: 10_000 }, () => "ready"), "host/web-1");
  await mesh.restart();
  const resumed = await meshctl(
    "audit",
    "export",
    "--after",
    readFileSync(`${file}.cursor`, "utf8").trim(),
  );
  const lines = resumed.out.split("\n");
  expect(lines.slice(0, 3).map((line) => JSON.parse(line).action)).toEqual([
    applied,
    applied,
    "ready",
  ]);
  expect([resumed.exitCode, resumed.err.match(/versions .*/g)]).toEqual([
    1,
    ["versions 163 to 165"],
  ]);
  expect((await meshctl("audit", "--match", applied)).out.split(applied)).toHaveLength(3);
});

test("an export that loses the server reports the gaps that its cursor has passed", async () => {
  const pages = spyOn(ServerClient.prototype, "auditPage")
    .mockResolvedValueOnce({
      records: [],
      cursor: "0.9",
      isLast: false,
      missing: [[2, 8]],
      wholeFrom: 9,
    })
    .mockImplementationOnce(() => Promise.reject(new CommandFailure("the server is gone")));
  const { err } = await meshctl("audit", "export", "--after", "0.1");
  pages.mockRestore();
  expect(err).toContain("versions 2 to 8");
});
