// Tests the dashboard's change history against a real server. The tests run the exact undo command
// that the dashboard shows.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { ListResponse, OperatorResponse } from "#agent/api/operator/operator-api.ts";
import type { ChangePage, ChangesPage, ResourcePage } from "#agent/api/operator/page-views.ts";
import { OWN_SECRETS_MS } from "#registry/changes/undo-log.ts";
import { meshctl } from "#test/support/base/cli-terminal.ts";
import { apiRequest } from "#test/support/server/config-server-client.ts";
import { openViews, policy, route } from "#test/support/server/dashboard-mesh.ts";
import { ReportingMesh } from "#test/support/server/reporting-mesh.ts";

const directory = mkdtempSync(join(tmpdir(), "ironmesh-undo-"));
const env = { IRONMESH_CONFIG: join(directory, "contexts.json") };
const run = (command = "") => meshctl(command.split(" ").slice(1), { env });
let mesh: ReportingMesh;
let view: Awaited<ReturnType<typeof openViews>>;

const stored = async () => (await mesh.request<ListResponse>("GET", "/v1/resources")).body;
const change = async (version?: number) =>
  (await view<ChangePage>(`change?version=${version ?? (await stored()).version}`)).body;

beforeAll(async () => {
  mesh = await ReportingMesh.start();
  const { url, caSha256, operatorTokenFile } = mesh.registry;
  await run(`meshctl auth login ${url} --ca-sha256 ${caSha256} --token-file ${operatorTokenFile}`);
  await mesh.declare("vm1", "orders");
  await mesh.apply([route("1s"), policy("nothing", {})]);
  view = await openViews(mesh.registry, mesh.operatorToken);
});
afterAll(async () => {
  await mesh.close();
  rmSync(directory, { recursive: true });
});

test.each([
  ["a creation", () => mesh.apply([policy("new", { rules: [{}] })]), ["created"]],
  ["an update", () => mesh.apply([route("2s", "s3cret-2")]), ["changed"]],
  ["a deletion", () => run("meshctl delete vs orders"), ["deleted"]],
  ["the deletion of an empty spec", () => run("meshctl delete ap nothing --yes"), ["deleted"]],
  ["a mixed apply", () => mesh.apply([route("3s"), policy("new", {})]), ["changed", "created"]],
] as const)(
  "the shown command undoes %s, with secrets and creation times",
  async (_, act, actions) => {
    const before = (await stored()).resources;
    mesh.pass(1_000);
    await act();
    expect((await stored()).resources).not.toEqual(before);
    const page = await change();
    expect(page.diffs.map(({ action }) => action)).toEqual([...actions]);
    expect(JSON.stringify(page)).not.toContain("s3cret");
    expect(await run(page.undo)).toMatchObject({ exitCode: 0 });
    expect((await stored()).resources).toEqual(before);
    expect((await change(page.version)).undo).toBeUndefined();
  },
);

test("a diff marks a changed secret, and a stale or foreign command changes nothing", async () => {
  const original = (await stored()).resources;
  await mesh.apply([route("5s", "s3cret-5")]);
  const first = await change();
  expect(
    first.diffs[0]?.lines
      .filter((line) => /^[+-]/.test(line))
      .map((line) => line.replace(/ +/, " ")),
  ).toEqual([
    "- authorization: (hidden)",
    "+ authorization: (hidden) (changed)",
    "- uri: /in?(hidden)",
    "+ uri: /in?(hidden) (changed)",
    "- timeout: 1s",
    "+ timeout: 5s",
  ]);
  await mesh.apply([route("6s")]);
  const [second, before] = [await change(), await stored()];
  expect((await change(first.version)).undo).toBeUndefined();
  expect((await run(first.undo)).err).toContain(
    `was changed again, last in version ${second.version}`,
  );
  expect((await run(`meshctl resource undo ${second.version}-other`)).err).toContain(
    "has no such change",
  );
  expect((await run(`${second.undo} --dry-run`)).out).toContain("configured (dry run)");
  expect(await stored()).toEqual(before);
  await mesh.registry.close();
  await mesh.restart();
  view = await openViews(mesh.registry, mesh.operatorToken);
  for (const { undo } of [second, first]) expect(await run(undo)).toMatchObject({ exitCode: 0 });
  expect((await stored()).resources).toEqual(original);
});

test("a writer undoes changes only in its namespace, and the audit never shows the stored resources", async () => {
  const roles = { name: "ci", roles: ["write:shop"] };
  const { token } = (await mesh.request<OperatorResponse>("POST", "/v1/operators", roles)).body;
  expect((await change()).notes.join()).toContain("this change wrote none");
  const undo = async (query = "") =>
    (
      await apiRequest(
        mesh.registry,
        "POST",
        `/v1/changes/${(await stored()).version}/undo${query}`,
        {},
        { operator: token },
      )
    ).status;
  await mesh.apply([policy("a", {}, "shop"), policy("b", {})]);
  expect([await undo(), await undo("?force=1")]).toEqual([403, 403]);
  expect(await undo("?dryRun=1")).toBe(403);
  await mesh.apply([policy("c", {}, "shop")]);
  expect(await undo()).toBe(200);
  const gone = await view<ResourcePage>("resource?kind=AuthorizationPolicy&namespace=shop&name=c");
  expect([gone.body.stored, gone.body.changes.map(({ user }) => user)]).toEqual([
    undefined,
    ["ci", "admin"],
  ]);
  for (const path of ["/v1/audit", "/v1/audit/export"])
    expect(JSON.stringify((await mesh.request("GET", path)).body)).not.toMatch(/sealed|kept for/);
});

test("a writer restores a removed secret only by undoing its own recent change", async () => {
  const roles = { name: "team", roles: ["write:default"] };
  const { token } = (await mesh.request<OperatorResponse>("POST", "/v1/operators", roles)).body;
  const post = async (path: string, body = {}) =>
    (await apiRequest(mesh.registry, "POST", path, body, { operator: token })).status;
  const undo = async (query = "") => post(`/v1/changes/${(await stored()).version}/undo${query}`);
  await mesh.apply([route("1s", "s3cret-old")]);
  await mesh.apply([route("1s", "s3cret-new")]);
  expect([await undo(), await undo("?dryRun=1")]).toEqual([403, 403]);
  expect((await change()).notes.join()).toContain("needs the role `admin`");
  await run("meshctl delete vs orders");
  expect(await undo()).toBe(403);
  expect(JSON.stringify(await stored())).not.toContain("s3cret");

  await mesh.apply([route("1s")]);
  await mesh.apply([route("2s")]);
  expect((await change()).notes.join()).not.toContain("admin");
  expect(await undo()).toBe(200);
  expect(await post("/v1/apply", { documents: [route("1s", "s3cret-own")] })).toBe(200);
  expect(await undo()).toBe(200);
  mesh.jump(OWN_SECRETS_MS);
  expect(await undo()).toBe(403);
  mesh.jump(-OWN_SECRETS_MS);
});

test("a change that is too large to store is marked as such and cannot be undone", async () => {
  const large = policy("large", {});
  const annotations = { noise: randomBytes(50_000).toString("hex") };
  await mesh.apply([{ ...large, metadata: { ...large.metadata, annotations } }]);
  const page = await change();
  expect([page.undo, page.notes.join(), page.records.length]).toEqual([
    undefined,
    expect.stringContaining("too large"),
    1,
  ]);
  expect((await run(`meshctl resource undo ${page.version}`)).err).toContain("cannot be undone");
});

test("the list finds operators' changes behind hosts' churn, and pages by version", async () => {
  await mesh.registry.close();
  await mesh.changeStore(1, () => Array.from({ length: 1_500 }, () => "host a is at b"), "host/a");
  await mesh.changeStore(60, (i) => [`noise ${i}`]);
  await mesh.restart();
  view = await openViews(mesh.registry, mesh.operatorToken);
  const list = async (query: string) => (await view<ChangesPage>(`changes?${query}`)).body;
  const first = await list("text=NOISE");
  await mesh.apply([policy("noise", {})]);
  const second = await list(`text=noise&before=${first.changes.at(-1)?.version}`);
  expect([first, second].map((one) => [one.changes.length, one.hasOlder])).toEqual([
    [50, true],
    [10, false],
  ]);
  expect((await list("")).changes[0]?.lines).toEqual(["apply AuthorizationPolicy default/noise"]);
  expect((await list("text=shop/c")).changes).toHaveLength(2);
  expect((await list("text=host/a")).changes).toEqual([]);
  expect((await list("text=host/a&all=1")).changes).toMatchObject([{ lineCount: 1_500 }]);
});

test("a change can be undone after a backup of its version", async () => {
  await mesh.apply([policy("backed-up", { rules: [{}] })]);
  const { version } = await stored();
  mesh.pass(1_000);
  const { token } = JSON.parse(readFileSync(join(mesh.stateDir, "local-access.json"), "utf8"));
  const backup = await fetch(`${mesh.registry.url}/v1/server/backup`, {
    method: "POST",
    headers: { authorization: `Bearer ${token}` },
    tls: { ca: [...mesh.registry.trustBundle] },
  });
  expect((await backup.bytes()).length).toBeGreaterThan(1_000);
  expect(await run(`meshctl resource undo ${version} --yes`)).toMatchObject({ exitCode: 0 });
  expect(JSON.stringify(await stored())).not.toContain("backed-up");
});
