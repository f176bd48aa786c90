// Tests the server's half of `meshctl adopt`, with stub hosts that only send reports.
// test/e2e/hosts/adopt-apply.test.ts has real agents.
import { afterAll, beforeAll, expect, test } from "bun:test";
import type { GrantsResponse, ListResponse } from "#agent/api/operator/operator-api.ts";
import type { ProposalView } from "#agent/api/operator/proposal.ts";
import {
  type StepReportResponse,
  type StepsResponse,
  type StepView,
  WAVE_FAILED,
} from "#agent/api/session/adoption.ts";
import { fullTierTest } from "#test/support/base/full-tier.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import { apiRequest } from "#test/support/server/config-server-client.ts";
import { ReportingMesh } from "#test/support/server/reporting-mesh.ts";

let mesh: ReportingMesh;
beforeAll(async () => {
  mesh = await ReportingMesh.start();
  for (const [at, host] of ["db", "web", "other"].entries())
    await mesh.join(host, `10.0.0.${at + 1}`);
});
afterAll(() => mesh.close());

const workload = (name: string, uid: number) => ({
  apiVersion: "ironmesh.dev/v1",
  kind: "Workload",
  metadata: { name },
  spec: { hosts: ["db"], serviceAccount: name, process: { uid } },
});
let uid = 2_000;
const stepOf = (name: string, withinMs = 60_000, more: object = {}) => ({
  host: "db",
  workload: { namespace: "default", name, serviceAccount: name },
  services: [],
  ports: [],
  hasUdp: false,
  isNewCaller: true,
  routes: [],
  remove: [],
  withinMs,
  watchMs: 1_000,
  ignoresTraffic: false,
  probes: [{ host: "web", port: 80 }],
  put: [workload(name, uid++)],
  ...more,
});
const start = (name: string, withinMs = 60_000, more: object = {}, operator = mesh.operatorToken) =>
  apiRequest<StepView>(mesh.registry, "POST", "/v1/adoption/steps", stepOf(name, withinMs, more), {
    operator,
  });
const report = async (host: string, id: string, event: string, notes: string[] = []) =>
  (
    await mesh.requestAs<StepReportResponse>(host, "POST", "/v1/adoption/reports", {
      id,
      event,
      notes,
    })
  ).body;
const latest = async (): Promise<StepView | undefined> =>
  (await mesh.request<StepsResponse>("GET", "/v1/adoption/steps")).body.steps[0];

async function watching(name: string, operator?: string): Promise<string> {
  const { id } = (await start(name, 60_000, {}, operator)).body;
  await report("web", id, "ready");
  await report("db", id, "armed");
  expect(await report("db", id, "applied")).toMatchObject({ phase: "watching" });
  return id;
}

/** Whether the Workload is stored, and whether its account is granted. */
async function storedAndGranted(name: string): Promise<readonly boolean[]> {
  const { resources } = (await mesh.request<ListResponse>("GET", `/v1/resources?name=${name}`))
    .body;
  const { hosts } = (await mesh.request<GrantsResponse>("GET", "/v1/grants")).body;
  return [
    resources.length > 0,
    hosts.some((one) => one.serviceAccounts.includes(`default/${name}`)),
  ];
}

test("a step is stored only when its own host reports it confirmed; other hosts cannot keep or veto it", async () => {
  const id = await watching("first");
  await report("web", id, "confirmed");
  await report("other", id, "failed", ["mine"]);
  expect([(await latest())?.stage, ...(await storedAndGranted("first"))]).toEqual([
    "watching",
    false,
    true,
  ]);
  expect((await start("second")).body.error.message).toContain(
    "is adopting the identity first on db",
  );
  expect(await report("db", id, "passed")).toMatchObject({ mayProceed: false });
  await report("web", id, "passed", ["\u001b[2Jfine"]);
  expect(await report("db", id, "passed")).toMatchObject({ mayProceed: true });
  await report("db", id, "confirmed");
  expect(await latest()).toMatchObject({ phase: "promoted", notes: ["?[2Jfine"] });
  expect(await storedAndGranted("first")).toEqual([true, true]);
});

/** Starts a wave that adds `db` and then `other` to one Workload. Resolves to the report function of each. */
async function startWave(name: string) {
  const first = workload(name, uid++);
  const both = { ...first, spec: { ...first.spec, hosts: ["db", "other"] } };
  const others = [stepOf(name, 60_000, { host: "other", put: [both], probes: [] })];
  const { wave } = (await start(name, 60_000, { put: [first], probes: [], others })).body;
  const { steps } = (await mesh.request<StepsResponse>("GET", "/v1/adoption/steps")).body;
  const as = (host: string) => (event: string, notes?: string[]) =>
    report(
      host,
      steps.find((one) => one.wave === wave && one.host === host)?.id ?? "",
      event,
      notes,
    );
  return [as("db"), as("other")] as const;
}

test("no host of a wave goes on before all others have, and it is stored when all have confirmed", async () => {
  const [db, other] = await startWave("waved");
  expect(await db("ready")).toMatchObject({ mayProceed: false });
  expect(await other("ready")).toMatchObject({ mayProceed: true });
  expect(await db("armed")).toMatchObject({ phase: "preparing" });
  expect(await other("armed")).toMatchObject({ phase: "applying" });
  await Promise.all([db("applied"), other("applied")]);
  expect(await db("passed")).toMatchObject({ mayProceed: false });
  expect(await other("passed")).toMatchObject({ mayProceed: true });
  await db("confirmed");
  expect(await storedAndGranted("waved")).toEqual([false, true]);
  expect(await other("confirmed")).toMatchObject({ phase: "promoted" });
  const { body } = await mesh.request<ListResponse>("GET", "/v1/resources?name=waved");
  expect(body.resources).toMatchObject([{ spec: { hosts: ["db", "other"] } }]);
});

test("one failure rolls back the whole wave, during which only a change that may rely on it waits", async () => {
  const [db, other] = await startWave("broken");
  await Promise.all([db("armed"), other("armed")]);
  const apply = async (document: object) =>
    (
      await mesh.request("POST", "/v1/apply?predict=0&confirm=unpredicted", {
        documents: [document],
      })
    ).body.error?.code;
  const list = async () => (await mesh.request<StepsResponse>("GET", "/v1/adoption/steps")).body;
  const spec = { selector: { matchLabels: { app: "else" } } };
  const policy = {
    ...workload("relying", 0),
    apiVersion: "security.istio.io/v1",
    kind: "AuthorizationPolicy",
    spec,
  };
  expect([await apply(workload("beside", uid++)), (await list()).hasOtherChanges]).toEqual([
    undefined,
    false,
  ]);
  expect([await apply(policy), (await list()).hasOtherChanges]).toEqual(["change_pending", true]);
  expect(await apply(workload("broken", uid++))).toBe("change_pending");
  await other("failed", ["no route"]);
  expect((await list()).steps.slice(0, 2)).toMatchObject([
    {
      host: "db",
      phase: "rolled_back",
      notes: [WAVE_FAILED, "the identity broken on other: no route"],
    },
    { host: "other", phase: "rolled_back", notes: ["no route"] },
  ]);
  expect(await storedAndGranted("broken")).toEqual([false, false]);
});

fullTierTest()("a wave that loses a host is rolled back", async () => {
  await mesh.join("leaving", "10.0.0.9");
  const others = [stepOf("left", 60_000, { host: "leaving", probes: [] })];
  await start("left", 60_000, { others });
  await mesh.request("DELETE", "/v1/hosts/leaving");
  await eventually("the undo", async () => (await latest())?.phase === "rolled_back");
  expect((await latest())?.notes).toEqual([expect.stringContaining("has left the mesh")]);
});

test("the step of a revoked operator is undone with its grant, although its host confirms it", async () => {
  const name = "stolen";
  const { token } = (
    await mesh.request<{ token: string }>("POST", "/v1/operators", { name, roles: ["admin"] })
  ).body;
  const id = await watching("planted", token);
  await mesh.request("DELETE", `/v1/operators/${name}`);
  expect(await report("db", id, "confirmed")).toMatchObject({ phase: "rolled_back" });
  expect((await latest())?.notes).toEqual(["stolen lost its token, session or role"]);
  expect(await storedAndGranted("planted")).toEqual([false, false]);
});

test("a step that breaks a PolicyTest does not start", async () => {
  const plain = workload("tested", 3_100);
  const services = [{ name: "tested", ports: [{ port: 7_100 }] }];
  const tested = { ...plain, spec: { ...plain.spec, services } };
  const cases = [{ from: "plaintext", to: "tested", expect: "ALLOW" }];
  await mesh.apply([tested, { ...plain, kind: "PolicyTest", spec: { cases } }]);
  const denying = {
    ...plain,
    apiVersion: "security.istio.io/v1",
    kind: "AuthorizationPolicy",
    spec: {},
  };
  const { body } = await start("tested", 60_000, { put: [tested, denying] });
  expect(body.error.problems).toMatchObject([{ document: "PolicyTest default/tested" }]);
  await mesh.request("DELETE", "/v1/resources/ironmesh.dev%2Fv1/PolicyTest/default/tested");
});

test("a step does not overwrite an operator's edit", async () => {
  const id = await watching("edited");
  await mesh.apply([workload("edited", 3_000)]);
  expect(await report("db", id, "confirmed")).toMatchObject({ phase: "rolled_back" });
  const { body } = await mesh.request<ListResponse>("GET", "/v1/resources?name=edited");
  expect(body.resources).toMatchObject([{ spec: { process: { uid: 3_000 } } }]);
});

test("a new policy undoes the pending step, so that agents store the policy", async () => {
  await watching("paused");
  await mesh.apply([
    {
      apiVersion: "security.istio.io/v1",
      kind: "AuthorizationPolicy",
      metadata: { name: "lockdown" },
      spec: { action: "DENY", rules: [{}] },
    },
  ]);
  expect(await latest()).toMatchObject({
    phase: "rolled_back",
    notes: [expect.stringContaining("changed AuthorizationPolicy default/lockdown")],
  });
  expect(await storedAndGranted("paused")).toEqual([false, false]);
});

const undo = (id: string) => mesh.request("POST", `/v1/adoption/steps/${id}`, { action: "abort" });

test("a step's result stays readable during its host's next three steps", async () => {
  const id = await watching("followed");
  await report("db", id, "confirmed");
  const phases = [];
  for (let i = 0; i < 4; i++) {
    const next = (await start("next")).body.id;
    const { steps } = (await mesh.request<StepsResponse>("GET", "/v1/adoption/steps")).body;
    phases.push(steps[i + 1]?.id === id ? steps[i + 1]?.phase : undefined);
    if (i === 0) expect((await undo(id)).body.error.message).toContain("is already promoted");
    await undo(next);
  }
  expect(phases).toEqual(["promoted", "promoted", "promoted", undefined]);
});

test("unrelated changes and a jump of the server's clock leave the step pending", async () => {
  const id = await watching("steady");
  const policy = (namespace: string, spec: object) => ({
    apiVersion: "security.istio.io/v1",
    kind: "AuthorizationPolicy",
    metadata: { name: "unrelated", namespace },
    spec,
  });
  await mesh.apply([
    ...[policy("shop", {}), policy("default", { selector: { matchLabels: { app: "else" } } })],
    workload("unrelated", 3_001),
  ]);
  mesh.jump(120_000);
  await report("web", id, "passed");
  const { leftMs = 0 } = await report("other", id, "running");
  mesh.jump(-120_000);
  expect([(await latest())?.stage, leftMs > 0, leftMs < 55_000]).toEqual(["watching", true, true]);
  await report("db", id, "confirmed");
  expect(await storedAndGranted("steady")).toEqual([true, true]);
});

test("a change that is valid only with the pending step is rejected, so it cannot block the undo", async () => {
  const serving = (name: string, protocol: string) => {
    const { spec, ...rest } = workload(name, uid++);
    const services = [{ name: "contested", ports: [{ port: 82, protocol }] }];
    return { ...rest, spec: { ...spec, services } };
  };
  await mesh.apply([serving("replaced", "HTTP")]);
  const { id } = (await start("successor", 60_000, { remove: ["replaced"] })).body;
  await report("db", id, "armed");
  const applied = await mesh.request("POST", "/v1/apply", { documents: [serving("rival", "TCP")] });
  await undo(id);
  expect((await latest())?.phase).toBe("rolled_back");
  expect(JSON.stringify(applied.body.error)).toContain("only with the pending step");
});

test("a host cannot aim other hosts' probes at an address that is not its own", async () => {
  const ports = [{ port: 80, service: "aimed", kind: "http" }];
  const { id } = (await start("aimed", 60_000, { ports })).body;
  const places = [{ port: 80, address: "10.0.0.3" }];
  await mesh.requestAs("db", "POST", "/v1/adoption/reports", {
    id,
    event: "ready",
    notes: [],
    listenAddresses: places,
  });
  expect((await latest())?.notes).toEqual([expect.stringContaining("port 80 is not verified")]);
  expect(await report("web", id, "ready")).toMatchObject({ phase: "rolled_back" }); // The host no longer takes part in the step.
  await undo(id);
});

test("a step cannot be confirmed before it is applied", async () => {
  const { id } = (await start("early")).body;
  const decide = (action: string) => mesh.request("POST", `/v1/adoption/steps/${id}`, { action });
  expect((await decide("promote")).body.error.message).toContain("too early");
  await decide("abort");
  expect((await latest())?.phase).toBe("rolled_back");
});

fullTierTest()(
  "a step is undone although the server's clock is set back",
  async () => {
    const { id } = (await start("stepped", 10_000)).body;
    await report("db", id, "armed");
    mesh.jump(-200_000);
    await eventually("the undo", async () => (await latest())?.phase === "rolled_back", 15_000);
    mesh.jump(200_000);
  },
  120_000,
);

test("a host's observation is filed under its own name, without other hosts' addresses", async () => {
  const base = { from: "2026-12-24T13:00:00.000Z", until: "2026-12-24T14:00:00.000Z" };
  const call = { protocol: "tcp", port: 5432, count: 1 };
  await mesh.requestAs("db", "PUT", "/v1/observation", {
    ...base,
    host: "db",
    addresses: ["10.0.0.1"],
    opened: [],
    listeners: [{ protocol: "tcp", port: 5432, addresses: ["::"], uid: 9, program: "postgres" }],
    received: [{ ...call, from: "10.0.0.2" }],
  });
  await mesh.requestAs("other", "PUT", "/v1/observation", {
    ...base,
    host: "web",
    addresses: ["10.0.0.2"],
    listeners: [],
    received: [],
    opened: [{ ...call, uid: 7, user: "thief", to: "10.0.0.1" }],
  });
  const { observed, yaml } = (await mesh.request<ProposalView>("GET", "/v1/adoption/proposal"))
    .body;
  expect(observed.map(({ host }) => host)).toEqual(["db", "other"]);
  expect(yaml).toContain('ipBlocks: ["10.0.0.2"]');
  expect(yaml).not.toContain("thief");
});

test("a proposal flags an account that the mesh uses, and avoids the name of a discovered service", async () => {
  await mesh.registry.close();
  await mesh.changeStore(1, () => [], "test", [
    { name: "billing", protocol: "TCP", endpoints: [] },
  ]);
  await mesh.restart();
  await mesh.requestAs("other", "PUT", "/v1/observation", {
    from: "2026-12-24T13:00:00.000Z",
    until: "2026-12-24T14:00:00.000Z",
    host: "other",
    addresses: ["10.0.0.3"],
    opened: [],
    listeners: [
      { protocol: "tcp", port: 81, addresses: ["::"], uid: 7, user: "first", program: "billing" },
    ],
    received: [{ protocol: "tcp", port: 81, count: 1, from: "10.0.0.2" }],
  });
  const proposal = async (query: string) =>
    (await mesh.request<ProposalView>("GET", `/v1/adoption/proposal${query}`)).body;
  expect(await proposal("")).toMatchObject({
    separated: [{ name: "first", hosts: ["other"] }],
    warnings: [],
  });
  const { yaml } = await proposal("?shared=first");
  expect(yaml).toContain(
    "WARNING: other would get the account default/first, which is used by host db",
  );
  expect(yaml).toContain("- name: billing-first");
  const { spec, ...rest } = workload("taker", 3_002);
  const services = [{ name: "billing", ports: [{ port: 81 }] }];
  const refused = await start("taker", 60_000, { put: [{ ...rest, spec: { ...spec, services } }] });
  expect(refused.body.error.message).toContain(
    "would take over all traffic of the service billing",
  );
});

test("a restarted server undoes an overdue step, and a late report or confirmation does not revive it", async () => {
  const id = await watching("late");
  await mesh.registry.close();
  mesh.pass(60_000);
  await mesh.restart();
  await eventually("the undo", async () => (await latest())?.phase === "rolled_back");
  expect(await report("db", id, "confirmed")).toMatchObject({ phase: "rolled_back" });
  const confirmed = await mesh.request("POST", `/v1/adoption/steps/${id}`, { action: "promote" });
  expect(confirmed.body.error.message).toContain("already rolled_back");
  expect(await storedAndGranted("late")).toEqual([false, false]);
});
