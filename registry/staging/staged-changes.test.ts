// Tests the server's half of `meshctl apply --staged`, with stub hosts that only send reports.
// test/e2e/lifecycle/staged.test.ts has real agents.

import { afterAll, afterEach, beforeAll, expect, spyOn, test } from "bun:test";
import type { ApplyResponse, ListResponse } from "#agent/api/operator/operator-api.ts";
import type { StagedChanges, StagedView } from "#agent/api/staging/staged-change.ts";
import { ExportSwitch } from "#registry/audit/export-switch.ts";
import { Candidates } from "#registry/changes/candidates.ts";
import { keyOf } from "#registry/store/store.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import { apiRequest } from "#test/support/server/config-server-client.ts";
import { ReportingMesh } from "#test/support/server/reporting-mesh.ts";
import { app } from "#test/support/server/resource-repository.ts";

let mesh: ReportingMesh;
let writer = "";
beforeAll(async () => {
  mesh = await ReportingMesh.start();
  await mesh.join("a", "10.0.0.1", "web");
  await mesh.declare("a", "web");
  const request = { name: "writer", roles: ["write:shop"] };
  writer = (await mesh.request<{ token: string }>("POST", "/v1/operators", request)).body.token;
});
afterEach(() => decide("abort"));
afterAll(() => mesh.close());

const STEADY = { calls: 99, intervals: 8, active: 8, lastActive: 8 };
const TYPE = { apiVersion: "security.istio.io/v1", kind: "AuthorizationPolicy" };
const policy = (name: string, namespace = "default", spec = {}) => ({
  ...TYPE,
  metadata: { name, namespace },
  spec,
});
const post = (path: string, body: object, operator = mesh.operatorToken) =>
  apiRequest<ApplyResponse>(mesh.registry, "POST", path, body, { operator });
const apply = (query: string, document: object, operator?: string) =>
  post(`/v1/apply?${query}`, { documents: [document] }, operator);
const latest = async () =>
  (await mesh.request<StagedChanges>("GET", "/v1/stages")).body.changes[0] as StagedView;
const decide = async (action: string, operator?: string) =>
  post(`/v1/stages/${(await latest()).id}`, { action }, operator);
const isStored = async (name: string) =>
  (await mesh.request<ListResponse>("GET", `/v1/resources?name=${name}`)).body.resources.length > 0;
const until = (state: string) =>
  eventually(state, async () => {
    const { stage, phase } = await latest();
    return (stage ?? phase) === state;
  });

test("a prune is stored only after its last stage, is audited, and can be undone", async () => {
  const applySet = { name: "repo", prunes: true };
  await post("/v1/apply", { documents: [policy("old")], applySet });
  const { id } =
    (await post("/v1/apply?staged=1", { documents: [policy("new")], applySet })).body.staged ?? {};
  const counts = { baseline: { ...STEADY, outcomes: {} }, all: { ...STEADY, outcomes: {} } };
  const edges = [
    {
      reporter: "destination",
      workload: "default/web",
      caller: "c",
      service: "s",
      unit: "calls",
      counts,
    },
  ];
  mesh.agent("a").send({ type: "stage", id, overMs: { baseline: 4_000, canary: 4_000 }, edges });
  await until("all");
  expect([await isStored("old"), await isStored("new")]).toEqual([true, false]);
  mesh.agent("a").send({ type: "stage", id, overMs: { baseline: 4_000, all: 4_000 }, edges });
  await until("promoted");
  expect([await isStored("old"), await isStored("new")]).toEqual([false, true]);
  expect((await latest()).assessment).toBe("verified");
  const audit = JSON.stringify((await mesh.request("GET", "/v1/audit")).body);
  for (const line of [
    'sent to a"',
    "sent to all hosts",
    "promoted: verified by 99 successful calls",
  ])
    expect(audit).toContain(`stage ${id}: ${line}`);
  await post(`/v1/changes/${(await latest()).version}/undo`, {});
  expect([await isStored("old"), await isStored("new")]).toEqual([true, false]);
});

test("the server's audit export does not follow a staged MeshConfig", async () => {
  using update = spyOn(ExportSwitch.prototype, "update");
  const metadata = { name: "mesh", namespace: "istio-system" };
  const spec = { audit: { sinks: [{ name: "unproven", file: {} }] } };
  const { body } = await apply("staged=1", {
    apiVersion: "ironmesh.dev/v1",
    kind: "MeshConfig",
    metadata,
    spec,
  });
  expect(body).toMatchObject({ staged: { phase: "running" } });
  expect(update).toHaveBeenCalled();
  expect(JSON.stringify(update.mock.calls.map(([state]) => state.resources))).not.toContain(
    "unproven",
  );
});

test("an urgent change is stored at once and outlasts the rollback, while another staged one must wait", async () => {
  await apply("staged=1", policy("slow"));
  expect((await apply("staged=1", policy("next"))).body.error.code).toBe("change_pending");
  await apply("staged=0", policy("urgent"));
  expect([(await latest()).stage, await isStored("urgent")]).toEqual(["baseline", true]);
  await decide("abort");
  expect([await isStored("slow"), await isStored("urgent")]).toEqual([false, true]);
});

test.each([
  ["staged=1", "waits for"],
  ["staged=0", "undoes"],
])(
  "the dry run of a conflicting change with %s warns that it %s the pending one",
  async (query, verb) => {
    const { id } = (await apply("staged=1", policy("contested"))).body.staged ?? {};
    const { body } = await apply(
      `dryRun=1&${query}`,
      policy("contested", "default", { rules: [{}] }),
    );
    expect(body.warnings.map(({ reason }) => reason)).toContain(
      `this change ${verb} the staged change ${id}`,
    );
  },
);

test("a tightening whose harm only one host reports is stored, and marked as suspected", async () => {
  const { id } = (await apply("staged=1&stageMs=2000", policy("suspected"))).body.staged ?? {};
  const counts = {
    baseline: { ...STEADY, outcomes: {} },
    all: { ...STEADY, outcomes: { 503: [99, 4] } },
  };
  const edges = [
    {
      reporter: "destination",
      workload: "default/web",
      caller: "c",
      service: "s",
      unit: "calls",
      counts,
    },
  ];
  mesh
    .agent("a")
    .send({ type: "stage", id, overMs: { baseline: 2_000, canary: 2_000, all: 2_000 }, edges });
  await until("promoted");
  expect(await latest()).toMatchObject({
    assessment: "harmed",
    notes: [expect.stringContaining("got 503")],
  });
});

const networking = (kind: string, spec: object) => ({
  apiVersion: "networking.istio.io/v1",
  kind,
  metadata: { name: "legacy" },
  spec,
});

/** Reports one client's calls to the service, for all stages. */
function reportCalls(id: string | undefined, service: string, outcomes: object): void {
  const counts = { baseline: { ...STEADY, outcomes: {} }, all: { ...STEADY, outcomes } };
  const edges = [
    { reporter: "source", workload: "default/web", caller: "c", service, unit: "calls", counts },
  ];
  mesh
    .agent("a")
    .send({ type: "stage", id, overMs: { baseline: 2_000, canary: 2_000, all: 2_000 }, edges });
}

test("a WorkloadEntry is checked by the calls to the ServiceEntry that selects it", async () => {
  const labels = { app: "legacy" };
  const ports = [{ number: 80, name: "http", protocol: "HTTP" }];
  const service = {
    hosts: ["legacy.test"],
    location: "MESH_INTERNAL",
    resolution: "STATIC",
    ports,
    workloadSelector: { labels },
  };
  await apply("staged=0", networking("ServiceEntry", service));
  const entry = networking("WorkloadEntry", { address: "192.0.2.1", labels });
  const { body } = await apply("staged=1&stageMs=2000", entry);
  reportCalls(body.staged?.id, "legacy.test", { 503: [99, 4] });
  await until("rolled_back");
});

test("calls to another backend do not verify a route", async () => {
  const http = [
    { match: [{ uri: { prefix: "/old" } }], route: [{ destination: { host: "legacy.test" } }] },
  ];
  const { body } = await apply(
    "staged=1&stageMs=2000",
    networking("VirtualService", { hosts: ["web"], http }),
  );
  reportCalls(body.staged?.id, "web.default.mesh", {});
  await until("promoted");
  expect((await latest()).notes[0]).toStartWith("not verified: no successful calls used");
});

test("an urgent change that is invalid together with the staged one rolls it back", async () => {
  const serving = (name: string, uid: number, protocol: string) => ({
    apiVersion: "ironmesh.dev/v1",
    kind: "Workload",
    metadata: { name },
    spec: {
      hosts: ["a"],
      serviceAccount: "web",
      process: { uid },
      services: [{ name: "contested", ports: [{ port: 82, targetPort: uid, protocol }] }],
    },
  });
  await apply("staged=1", serving("first", 3_001, "HTTP"));
  await apply("staged=0", serving("second", 3_002, "TCP"));
  expect((await latest()).notes).toEqual([expect.stringContaining("conflicting change")]);
  expect(await isStored("second")).toBe(true);
});

test("an admin rolls back a change by applying the stored form again, but a writer cannot end it", async () => {
  await apply("staged=0", policy("edited"));
  await apply("staged=1", policy("edited", "default", { rules: [{}] }));
  await apply("staged=0", policy("edited"), writer);
  for (const action of ["abort", "promote"])
    expect((await decide(action, writer)).status).toBe(403);
  expect((await latest()).stage).toBe("baseline");
  await apply("staged=0", policy("edited"));
  expect((await latest()).phase).toBe("rolled_back");
});

test("a writer stages only within its role, briefly, and pauses for others", async () => {
  expect((await apply("staged=1", policy("foreign"), writer)).status).toBe(403);
  expect((await apply("staged=1&stageMs=600000", policy("own", "shop"), writer)).status).toBe(403);
  await apply("staged=1", policy("own", "shop"), writer);
  await decide("promote", writer);
  expect((await apply("staged=1", policy("more", "shop"), writer)).status).toBe(409);
  expect(await isStored("own")).toBe(true);
});

test.each([
  ["revoked", "DELETE", "/revoked", undefined],
  ["replaced", "POST", "", { name: "replaced", replaces: true }],
  ["demoted", "PUT", "/demoted/roles", { roles: ["read"] }],
] as const)("the change of a %s operator is rolled back", async (name, method, path, body) => {
  const { token } = (await mesh.request<{ token: string }>("POST", "/v1/operators", { name })).body;
  await apply("staged=1&stageMs=600000", policy("planted"), token);
  await mesh.request(method, `/v1/operators${path}`, body);
  await until("rolled_back");
  expect((await latest()).notes).toEqual([`${name} lost its token, session or role`]);
});

test("an urgent prune rolls back the staged creation of a resource that it omits", async () => {
  const applySet = { name: "omitting", prunes: true };
  await post("/v1/apply", { documents: [policy("kept")], applySet });
  await post("/v1/apply?staged=1", { documents: [policy("kept"), policy("mistake")], applySet });
  await post("/v1/apply?staged=0", { documents: [policy("kept")], applySet });
  expect((await latest()).phase).toBe("rolled_back");
});

test("a Rollout stays supervised until its staged deletion is committed", async () => {
  const [type, name] = [{ apiVersion: "ironmesh.dev/v1", kind: "Rollout" }, "moving"];
  const spec = { from: { host: "web" }, to: { host: "next" } };
  await mesh.apply([app("next"), { ...type, metadata: { name }, spec }]);
  await post("/v1/apply?staged=1", {
    documents: [],
    delete: [{ ...type, namespace: "default", name }],
  });
  expect((await latest()).stage).toBe("baseline");
  expect(JSON.stringify((await mesh.request("GET", "/v1/rollouts")).body)).toContain(name);
});

test("a staged repair can be rolled back, although that brings an error back", async () => {
  const { resources } = (await mesh.request<ListResponse>("GET", "/v1/resources?name=web")).body;
  const metadata = { name: "twin", namespace: "default" };
  const put = resources.map((one) => ({ ...one, metadata }));
  await mesh.registry.close();
  await mesh.changeStore(1, () => ["store a clashing Workload"], "test", [], put);
  await mesh.restart();
  const repair = { documents: [], delete: put.map(keyOf) };
  await post("/v1/apply?staged=1", repair);
  expect((await decide("abort")).body).toMatchObject({ phase: "rolled_back" });
  await post("/v1/apply", repair);
});

test("the MeshConfig makes staging the default, and a restarted server rolls back an overdue change", async () => {
  await apply("", {
    apiVersion: "ironmesh.dev/v1",
    kind: "MeshConfig",
    metadata: { name: "mesh", namespace: "istio-system" },
    spec: { staging: { byDefault: true, stageDuration: "1m" } },
  });
  expect((await apply("", policy("late"))).body.staged?.leftMs).toBeGreaterThan(180_000);
  await apply("staged=0", policy("now"));
  await mesh.registry.close();
  mesh.pass(300_000);
  await mesh.restart();
  await until("rolled_back");
  expect((await decide("promote")).body.error.message).toContain("too late");
  expect([await isStored("late"), await isStored("now")]).toEqual([false, true]);
});

test("a staged ServiceEntry's address passes through on a host that reverts, and after the rollback", async () => {
  using stored = spyOn(Candidates.prototype, "markStored");
  const publication = () => stored.mock.lastCall?.[0].publication;
  const released = expect.objectContaining({
    body: expect.stringMatching(/"released".*api\.example/),
  });
  const spec = { hosts: ["api.example"], resolution: "DNS", ports: [{ number: 80, name: "http" }] };
  await apply("staged=1", {
    ...policy("api", "default", spec),
    apiVersion: "networking.istio.io/v1",
    kind: "ServiceEntry",
  });
  expect(stored.mock.calls[0]?.[0].publication.overlay?.stored.unitsFor("a")).toContainEqual(
    released,
  );
  await decide("abort");
  expect(publication()?.unitsFor("a")).toContainEqual(released);
});
