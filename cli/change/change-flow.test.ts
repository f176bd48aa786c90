// Tests -R, --prune, diff and the confirmation of opened workloads against a real server.
import { afterAll, beforeAll, beforeEach, expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { symlinkSync } from "node:fs";
import { join } from "node:path";
import { policy } from "#test/support/server/dashboard-mesh.ts";
import { admitting, app, input, openRepository } from "#test/support/server/resource-repository.ts";

let repo: Awaited<ReturnType<typeof openRepository>>;
beforeAll(async () => {
  repo = await openRepository();
});
afterAll(() => repo.close());
const ending = (exitCode: number, text: string) => ({
  exitCode,
  err: expect.stringContaining(text),
});
const readers = policy("readers", admitting("shop"));
const SET = "-f REPO -R --applyset mesh --prune";
const VISITORS = { ipBlocks: ["192.0.2.0/24"] };
const deny = (name: string, namespace?: string) =>
  policy(
    name,
    { ...admitting(""), action: "DENY", rules: [{ from: [{ source: VISITORS }] }] },
    namespace,
  );

beforeEach(async () => {
  await repo.reset();
  repo.write("hello.yaml", app("hello"));
  repo.write("teams/a/policies.yaml", readers, deny("old"));
  expect(await repo.admin(`apply ${SET}`)).toMatchObject({ exitCode: 0 });
});

test("-R follows links once, ignores .git, and warns of other skipped entries", async () => {
  for (const file of [".git/a.json", ".github/ci.yml", "strict.yaml.bak", "README.md"])
    repo.write(file, {});
  symlinkSync(repo.root, join(repo.root, "teams/loop"));
  symlinkSync("hello.yaml", join(repo.root, "same.yaml"));
  const { out, err } = await repo.admin("resource validate -f REPO -R");
  expect(out).toBe("3 resources are valid");
  expect(err.match(/repo\/\S+/g)).toEqual(["repo/.github", "repo/strict.yaml.bak"]);
  expect(await repo.admin("apply -f REPO")).toMatchObject(ending(0, "teams is a subdirectory"));
});

test("a prune rejects an empty or incomplete input", async () => {
  const prune = "apply --applyset mesh --prune --yes -f";
  expect(await repo.admin(`${prune} REPO`)).toMatchObject(ending(1, "needs the complete input"));
  expect(await repo.admin(`${prune} -`)).toMatchObject(ending(1, "no resources"));
  symlinkSync("self", join(repo.root, "self"));
  expect(await repo.admin(`${prune} REPO -R`)).toMatchObject(ending(1, "broken link"));
  const body = { documents: [], applySet: { name: "mesh", prunes: true } };
  expect((await repo.mesh.request("POST", "/v1/apply", body)).status).toBe(400);
  expect(await repo.names()).toEqual(["hello", "old", "readers"]);
});

test("a prune renames a policy in one version, spares other resources, and can be undone", async () => {
  await repo.mesh.apply([deny("manual")]);
  const before = await repo.stored();
  repo.write("teams/a/policies.yaml", policy("renamed", admitting("shop")));
  expect(await repo.admin(`apply ${SET} --yes`)).toMatchObject(
    ending(0, "default/old will be deleted"),
  );
  expect(await repo.names()).toEqual(["hello", "manual", "renamed"]);
  await repo.admin(`resource undo ${before.version + 1}`);
  expect((await repo.stored()).resources).toEqual(before.resources);
});

test("a prune that is too large to undo warns of that", async () => {
  const metadata = { name: "large", annotations: { noise: randomBytes(50_000).toString("hex") } };
  await repo.admin("apply -f - --applyset mesh", input({ ...deny("large"), metadata }));
  expect(await repo.admin(`diff ${SET}`)).toMatchObject(
    ending(1, "too large for `meshctl resource undo`"),
  );
});

test("a prune deletes nothing if the set grows while the operator reads the prompt", async () => {
  repo.write("teams/a/policies.yaml", readers);
  const confirm = () =>
    repo.admin("apply -f - --applyset mesh", input(deny("late"))).then(() => true);
  expect(await repo.admin(`apply ${SET}`, { confirm })).toMatchObject(
    ending(1, "differ from the dry run"),
  );
  expect(await repo.names()).toEqual(["hello", "late", "old", "readers"]);
});

test("a resource leaves its set only with --force-conflicts", async () => {
  const edited = input(policy("readers", admitting("other")));
  expect(await repo.admin("apply -f -", edited)).toMatchObject(ending(0, "overwrites this change"));
  const take = "apply -f - --applyset other";
  expect(await repo.admin(take, edited)).toMatchObject(ending(1, "belongs to the ApplySet mesh"));
  expect(await repo.admin(`${take} --force-conflicts`, edited)).toMatchObject(
    ending(0, "moves from"),
  );
  expect(await repo.admin(`apply ${SET}`)).toMatchObject(
    ending(1, "belongs to the ApplySet other"),
  );
});

test("a writer prunes only resources that it may delete", async () => {
  const prune = () =>
    repo.writer("apply -f - --applyset mesh --prune --yes", input(deny("own", "team")));
  await repo.admin("apply -f - --applyset mesh", input(deny("gone", "team")));
  expect(await prune()).toMatchObject(ending(0, "is not pruned"));
  expect(await repo.names()).toEqual(["hello", "old", "own", "readers"]);
  await repo.admin("apply -f - --applyset mesh", input(app("web", "team")));
  expect(await prune()).toMatchObject(ending(1, "your roles do not allow"));
});

test("a writer cannot add a Workload to the set that an admin prunes", async () => {
  const web = app("web", "team");
  await repo.mesh.apply([web]);
  const join = () => repo.writer("apply -f - --applyset mesh", input(web));
  expect(await join()).toMatchObject(ending(1, "decides which prune deletes"));
  await repo.admin("apply -f - --applyset mesh", input(web));
  expect(await join()).toMatchObject({ exitCode: 0 });
});

test.each(["delete ap readers", `apply ${SET}`])(
  "`%s` opens a workload only after a confirmation",
  async (command) => {
    repo.write("teams/a/policies.yaml", deny("old"));
    expect(await repo.admin(command)).toMatchObject(
      ending(1, "workload default/hello becomes open"),
    );
    expect(await repo.admin(command, { confirm: () => Promise.resolve(false) })).toMatchObject({
      exitCode: 1,
    });
    expect(await repo.names()).toContain("readers");
    expect(await repo.admin(`${command} --yes`)).toMatchObject({ exitCode: 0 });
    expect(await repo.names()).not.toContain("readers");
  },
);

test("a missing role is reported before any confirmation", async () => {
  const open = input(policy("readers", { ...admitting("shop"), rules: [{}] }));
  const confirm = () => Promise.reject(new Error("the command prompted"));
  const reader = await repo.logInReader();
  const { version } = await repo.stored();
  for (const user of [reader, repo.writer])
    for (const prompts of [{}, { confirm }]) {
      const { exitCode, err } = await user("apply -f -", { ...open, ...prompts });
      expect([exitCode, err]).toEqual([1, expect.stringMatching(/^error: .*role/m)]);
      expect(err).not.toMatch(/--confirm|prompted/);
    }
  expect((await repo.stored()).version).toBe(version);
});

test("apply and undo open a workload only with --yes", async () => {
  const refusal = ending(1, "this change weakens security");
  const open = input(policy("readers", { ...admitting("shop"), rules: [{}] }));
  expect(await repo.admin("apply -f -", open)).toMatchObject(refusal);
  expect(await repo.admin("apply -f - --yes", open)).toMatchObject({ exitCode: 0 });
  const { version } = JSON.parse((await repo.admin(`apply ${SET} -o json`)).out);
  expect(await repo.admin(`resource undo ${version}`)).toMatchObject(refusal);
  expect(await repo.admin(`resource undo ${version} --yes`)).toMatchObject({ exitCode: 0 });
});

const hello = app("hello");
const changed = (spec: object) => [hello, policy("readers", { ...admitting("shop"), ...spec })];
const targeting = (name: string) =>
  changed({ selector: undefined, targetRefs: [{ kind: "Service", group: "", name }] });
const dryRun = { name: "readers", annotations: { "istio.io/dry-run": "true" } };
const OPEN = [{ workload: "default/hello", ports: [8080], isUndeclared: false }];

test.each([
  ["another selector", changed({ selector: { matchLabels: { app: "helo" } } }), OPEN],
  ["another action", changed({ action: "AUDIT" }), OPEN],
  ["a rule for all clients", changed({ rules: [{}] }), OPEN],
  ["another target", targeting("other"), OPEN],
  ["a dry-run annotation", [hello, { ...readers, metadata: dryRun }], OPEN],
  ["another label", [app("hello", "default", "helo"), readers], OPEN],
  ["a deleted Workload", [readers], [{ ...OPEN[0], isUndeclared: true }]],
  ["an equivalent target", targeting("hello"), []],
  ["a mesh-wide replacement", [hello, policy("nothing", {}, "istio-system")], []],
])("diff lists the opened workloads after %s", async (_, documents, opened) => {
  const { out } = await repo.admin(
    "diff -f - --applyset mesh --prune -o json",
    input(...documents),
  );
  expect(JSON.parse(out).opened).toEqual(opened);
});

test("diff exits with 0 without changes, 1 with changes, and 2 for each failure", async () => {
  expect(await repo.admin("diff -f REPO -R")).toMatchObject({ exitCode: 0, out: "" });
  repo.write("teams/a/policies.yaml", readers);
  const { exitCode, out } = await repo.admin(`diff ${SET} -o json`);
  expect([exitCode, JSON.parse(out).changes]).toMatchObject([
    1,
    [{ change: "deleted", lines: expect.arrayContaining(["-   name: old"]) }],
  ]);
  for (const rest of [
    "REPO/none",
    "-",
    "REPO --context none",
    "REPO --applyset other",
    "REPO --prune",
  ])
    expect((await repo.admin(`diff -f ${rest}`, { stdin: "{" })).exitCode).toBe(2);
});

test("a set warns when it takes a stored resource, and prunes a kind without an API group", async () => {
  const namespace = { apiVersion: "v1", kind: "Namespace", metadata: { name: "store" } };
  await repo.mesh.apply([namespace]);
  repo.write("hello.yaml", app("hello"), namespace);
  expect(await repo.admin(`apply ${SET}`)).toMatchObject(ending(0, "already exists, and joins"));
  expect(await repo.names()).toContain("store");
  repo.write("hello.yaml", app("hello"));
  expect(await repo.admin(`apply ${SET}`)).toMatchObject(ending(1, "add --confirm prune"));
  expect(await repo.admin(`apply ${SET} --confirm prune`)).toMatchObject({ exitCode: 0 });
  expect(await repo.names()).toEqual(["hello", "old", "readers"]);
});
