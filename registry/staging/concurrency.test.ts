// Tests staged changes of several namespaces that are pending together, with stub hosts.

import { afterAll, afterEach, beforeAll, expect, spyOn, test } from "bun:test";
import type { ApplyResponse, ListResponse } from "#agent/api/operator/operator-api.ts";
import type { ConfigUnit } from "#agent/api/session/session.ts";
import type { StagedChanges } from "#agent/api/staging/staged-change.ts";
import { withoutPending } from "#agent/control/config/without-pending.ts";
import { ANNOUNCED } from "#agent/policy/fail-closed/enforced-fields.ts";
import { Candidates } from "#registry/changes/candidates.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import { from, getting, recordOf } from "#test/support/replay/records.ts";
import { ReportingMesh } from "#test/support/server/reporting-mesh.ts";
import { app } from "#test/support/server/resource-repository.ts";

const TEAMS = ["shop", "bank", "mail", "news"];
const HOSTS = ["a", "b"];
const portOf = (team: string) => 8_080 + TEAMS.indexOf(team);

function workload(team: string, name = "app", targetPort = portOf(team)) {
  const { spec, ...rest } = app(name, team);
  const services = [{ name, ports: [{ port: 80, targetPort, protocol: "HTTP" }] }];
  return { ...rest, spec: { ...spec, hosts: HOSTS, process: { uid: targetPort }, services } };
}

let mesh: ReportingMesh;
beforeAll(async () => {
  mesh = await ReportingMesh.start();
  const calls = TEAMS.map((team) =>
    getting(from("c", { workload: `${team}/app`, port: portOf(team), service: undefined }), "/"),
  );
  for (const [at, host] of HOSTS.entries()) {
    const accounts = TEAMS.flatMap((team) => [`${team}/app`, `${team}/extra`]);
    await mesh.joinAs(host, `10.0.0.${at + 1}`, { capabilities: ANNOUNCED }, ...accounts);
    mesh.callRecords.set(host, recordOf(...calls));
  }
  await mesh.apply(TEAMS.map((team) => workload(team)));
});
afterEach(async () => {
  for (const { id, phase } of await changes()) if (phase === "running") await decide(id, "abort");
});
afterAll(() => mesh.close());

const limit = (namespace: string, name: string) => ({
  apiVersion: "ironmesh.dev/v1",
  kind: "RateLimit",
  metadata: { name, namespace },
  spec: { limits: [{ name, by: { header: name }, requests: 1_000 }] },
});
const apply = async (documents: object[], query = "") =>
  (await mesh.request<ApplyResponse>("POST", `/v1/apply?${query}`, { documents })).body;
async function stage(...documents: object[]): Promise<string> {
  const body = await apply(documents);
  expect(body).toMatchObject({ staged: { phase: "running" } });
  return body.staged?.id ?? "";
}
const changes = async () => (await mesh.request<StagedChanges>("GET", "/v1/stages")).body.changes;
const decide = (id: string, action: string) => mesh.request("POST", `/v1/stages/${id}`, { action });
const isStored = async (name: string) =>
  (await mesh.request<ListResponse>("GET", `/v1/resources?name=${name}`)).body.resources.length > 0;
async function stateOf(id: string) {
  const view = (await changes()).find((change) => change.id === id);
  return view?.stage ?? view?.phase;
}
const until = (id: string, state: string) =>
  eventually(state, async () => (await stateOf(id)) === state);

/** Reports the calls to a team's app on `host`, and none on the other. */
function report(id: string, team: string, host: string, stages: string[], outcomes = {}): void {
  const steady = { calls: 99, intervals: 8, active: 8, lastActive: 8 };
  const counts = { baseline: { ...steady, outcomes: {} }, all: { ...steady, outcomes } };
  const name = { reporter: "destination", workload: `${team}/app`, service: "s", unit: "calls" };
  const edges = [{ ...name, caller: from("c").caller, counts }];
  const overMs = Object.fromEntries(stages.map((stage) => [stage, 4_000]));
  for (const sender of HOSTS)
    mesh.agent(sender).send({ type: "stage", id, overMs, edges: sender === host ? edges : [] });
}

test("each change has its own canaries and its own result", async () => {
  using stored = spyOn(Candidates.prototype, "markStored");
  const unitsOn = (host: string) => stored.mock.lastCall?.[0].publication.unitsFor(host) ?? [];
  const limitsIn = (units: readonly { body: string }[] = []) =>
    units.flatMap(({ body }) => JSON.parse(body).resource?.spec.limits?.[0].name ?? []).sort();
  const [good, bad] = [await stage(limit("shop", "good")), await stage(limit("bank", "bad"))];
  report(good, "shop", "a", ["baseline"]);
  report(bad, "bank", "b", ["baseline"]);
  await Promise.all([until(good, "canary"), until(bad, "canary")]);
  expect(HOSTS.map((host) => limitsIn(unitsOn(host)))).toEqual([["good"], ["bad"]]);

  report(bad, "bank", "b", ["baseline", "canary"]);
  await until(bad, "all");
  expect(HOSTS.map((host) => limitsIn(unitsOn(host)))).toEqual([["bad", "good"], ["bad"]]);
  expect(limitsIn(storedOf(unitsOn("a")))).toEqual([]);

  report(good, "shop", "a", ["baseline", "canary", "all"]);
  await until(good, "promoted");
  expect(limitsIn(storedOf(unitsOn("a")))).toEqual(["good"]);
  report(bad, "bank", "b", ["baseline", "canary", "all"], { 429: [99, 4] });
  await until(bad, "rolled_back");
  expect([await isStored("good"), await isStored("bad")]).toEqual([true, false]);
});

test("a fourth staged change waits, and starts when any of the three has ended", async () => {
  const [, second = ""] = await Promise.all(
    TEAMS.slice(0, 3).map((team) => stage(limit(team, "many"))),
  );
  expect(await apply([limit("news", "many")])).toMatchObject({ error: { code: "change_pending" } });
  await decide(second, "abort");
  await stage(limit("news", "many"));
});

test("of two simultaneous changes of one namespace, only one starts", async () => {
  const both = await Promise.all(["one", "two"].map((name) => apply([limit("shop", name)])));
  expect(both.filter(({ staged }) => staged !== undefined)).toHaveLength(1);
});

test("an urgent change rolls back only the change with which it conflicts", async () => {
  const innocent = await stage(limit("shop", "innocent"));
  const clashing = await stage(limit("bank", "clashing"), workload("bank", "extra", 9_000));
  const edited = await stage(limit("mail", "edited"));
  await apply([workload("news", "extra", 9_000), limit("mail", "edited")], "now=1");
  expect(await Promise.all([innocent, clashing, edited].map(stateOf))).toEqual([
    "baseline",
    "rolled_back",
    "rolled_back",
  ]);
});

test("a staged change that is invalid together with a pending one waits", async () => {
  const first = await stage(limit("shop", "first"), workload("shop", "extra", 9_001));
  const second = await apply([limit("bank", "second"), workload("bank", "extra", 9_001)]);
  expect(second).toMatchObject({ error: { code: "change_pending" } });
  expect(await stateOf(first)).toBe("baseline");
});

test("the new services of two changes get different addresses, which they keep", async () => {
  using stored = spyOn(Candidates.prototype, "markStored");
  const addresses = () =>
    stored.mock.lastCall?.[0].catalog.services.flatMap((service) =>
      service.name === "extra" && service.namespace !== "news" ? service.vip4 : [],
    );
  const ids = [
    await stage(limit("shop", "adding"), workload("shop", "extra", 9_002)),
    await stage(limit("bank", "adding"), workload("bank", "extra", 9_003)),
  ];
  const during = addresses();
  for (const id of ids.toReversed()) await decide(id, "promote");
  expect([new Set(during).size, addresses()]).toEqual([2, during]);
});

test("a long change outlasts the records of later ones", async () => {
  const long = await stage(limit("shop", "long"));
  for (let i = 0; i < 21; i++) await decide(await stage(limit("bank", "short")), "abort");
  expect(await stateOf(long)).toBe("baseline");
});

/** The units that an agent stores of a version with pending changes. */
function storedOf(units: readonly ConfigUnit[]): ConfigUnit[] {
  const core = new Map(units.map((unit) => [unit.hash, unit]));
  const { hashes = [], restored } =
    withoutPending({ hashes: [...core.keys()], core }, undefined) ?? {};
  return hashes.map((hash) => (restored?.get(hash) ?? core.get(hash)) as ConfigUnit);
}
