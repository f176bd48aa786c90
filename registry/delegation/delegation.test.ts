// Tests Delegations through the CLI and a real config server. captures.test.ts generates sequences.
import { afterAll, beforeAll, beforeEach, describe, expect, test } from "bun:test";
import type { GrantsResponse } from "#agent/api/operator/operator-api.ts";
import { parseResource } from "#agent/api/parse-resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { writerCheck } from "#registry/auth/writer-rules.ts";
import { pendingOf } from "#registry/pending/current.ts";
import { stagedIn, startStaged } from "#registry/staging/staged-changes.ts";
import type { MeshState, StagedRecord } from "#registry/store/store.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import { input, openRepository } from "#test/support/server/resource-repository.ts";
import { withDelegatedGrants } from "./grants.ts";
import { exceededLimits } from "./limits.ts";
import { WriterLimits } from "./writer-limits.ts";

let repo: Awaited<ReturnType<typeof openRepository>>;
const resource = (kind: string, path: string, spec: object, apiVersion = "ironmesh.dev/v1") => {
  const [namespace = "", name = ""] = path.split("/");
  return { apiVersion, kind, metadata: { name, namespace }, spec };
};
const SELECTOR = { hostSelector: { matchLabels: { team: "shop" } } };
const delegation = (spec: object = {}, path = "team/team") =>
  resource("Delegation", path, {
    hosts: ["vm1"],
    ...SELECTOR,
    users: ["shop-*"],
    ports: ["8000-8099"],
    ...spec,
  });
const serving = (targetPort: number, more: object = {}) => ({
  services: [{ name: "cart", ports: [{ port: 80, targetPort, protocol: "HTTP" }], ...more }],
});
const cart = (spec: object = {}, path = "team/cart") =>
  resource("Workload", path, {
    hosts: ["vm1"],
    serviceAccount: "cart",
    process: { user: "shop-cart" },
    ...serving(8080),
    ...spec,
  });
const mtls = (path: string, mode: string) =>
  resource("PeerAuthentication", path, { mtls: { mode } }, "security.istio.io/v1");
const write = (...documents: object[]) => repo.writer("apply -f -", input(...documents));
const grants = async () =>
  (await repo.mesh.request<GrantsResponse>("GET", "/v1/grants")).body.hosts.flatMap(
    ({ host, serviceAccounts }) => serviceAccounts.map((one) => `${one} on ${host}`),
  );

test.each<[spec: object, path: string]>([
  [{ hosts: ["vm1", "vm2"] }, "spec.hosts[1]"],
  [{ hostSelector: { matchLabels: { tier: "web" } } }, "spec.hostSelector"],
  [{ process: { user: "shop" } }, "spec.process.user"],
  ...[{ uid: 1 }, { gid: 1 }, { slice: "a.slice" }, { container: "a" }, { others: true }].map(
    (process): [object, string] => [{ process }, "spec.process"],
  ),
  [{ dynamicPorts: "8000-8099" }, "spec.dynamicPorts"],
  [{ workloadApi: "JWT" }, "spec.workloadApi"],
  [{ ports: { http: 22 } }, "spec.ports"],
  [{ fieldOfTomorrow: 1 }, "spec.fieldOfTomorrow"],
  [{ constructor: 1 }, "spec.constructor"],
  [serving(8080, { export: true }), "spec.services[0].export"],
  [serving(8080, { probe: { exec: { command: ["id"] } } }), "spec.services[0].probe.exec"],
  [{ probe: { httpGet: { port: 8080, host: "10.0.0.9" } } }, "spec.probe.httpGet.host"],
  [{ probe: { grpc: { port: 8081 } } }, "spec.probe.grpc.port"],
  [
    { services: [{ name: "a", ports: [{ port: 53, protocol: "UDP" }] }] },
    "spec.services[0].ports[0]",
  ],
])("%j lies outside the Delegation at %s", (spec, path) => {
  expect(exceededLimits(cart(spec), [delegation()])?.map(([at]) => at)).toEqual([path]);
});

test("the mesh's own labels and annotations lie outside a Delegation", () => {
  const labels = {
    app: "cart",
    "topology.istio.io/network": "a",
    "ironmesh.dev/task-workload": "a",
  };
  const annotations = { "ironmesh.dev/task-places": "{}", "ironmesh.dev/applyset": "a" };
  const marked = { ...cart(), metadata: { ...cart().metadata, labels, annotations } };
  expect(exceededLimits(marked, [delegation()])).toHaveLength(3);
});

test.each<[spec: object, reason: string]>([
  [{ users: ["root"] }, "covers `root`"],
  [{ users: ["ironmesh-server"] }, "covers `ironmesh-*`"],
  [{ users: ["r*"] }, "or a prefix"],
  [{ ports: ["1-1023"] }, "covers port 22"],
  [{ ports: ["10000-20000"] }, "covers port 14481"],
  [{ ports: ["9-8"] }, "must be a port"],
  [{ hosts: undefined, hostSelector: undefined }, "name the team's hosts"],
])("a Delegation with %j is invalid", (spec, reason) => {
  const parsed = parseResource(JSON.parse(JSON.stringify(delegation(spec))));
  expect(JSON.stringify(parsed)).toContain(reason);
});

test("a staged Workload has its grant until it is rolled back", () => {
  const stored = (document: ResourceDocument) => ({ document, revision: 1 });
  const hosts = [{ name: "vm1", serviceAccounts: [] }];
  const before = { version: 1, resources: [stored(delegation())], hosts } as unknown as MeshState;
  const record = {
    id: "1",
    put: [cart()],
    remove: [],
    stageMs: 1,
    sinceMs: 0,
  } as unknown as StagedRecord;
  const start = startStaged(before, record);
  const staging = { ...before, staged: start.putStaged ?? [] };
  const running = { ...staging, hosts: withDelegatedGrants(before, start, () => staging).putHosts };
  expect([stagedIn(running).length, running.hosts[0]?.serviceAccounts]).toEqual([1, ["team/cart"]]);
  const end = pendingOf(running)[0]?.end("rolled_back", [], 0) ?? start;
  const ended = withDelegatedGrants(running, end, () => ({
    ...running,
    staged: end.putStaged ?? [],
  }));
  expect(ended.putHosts).toMatchObject([{ serviceAccounts: [] }]);
});

test("a team that has filled its share of the revocation list gets no new grant", () => {
  const hosts = [{ name: "vm1", serviceAccounts: [] }];
  const refusals = (length: number) => {
    const revocations = Array.from({ length }, () => ({ account: "team/old" }));
    const state = { resources: [{ document: delegation() }], hosts, revocations, discovered: [] };
    const edit = { before: undefined, after: cart(), subject: cart() };
    return new WriterLimits(state as unknown as MeshState, [edit]).ofDelegated(edit)?.join();
  };
  expect([refusals(9_999), refusals(10_000)]).toEqual([
    "",
    expect.stringContaining("revoked grants"),
  ]);
});

test("a label that gets a port from an admin's ServiceEntry counts as a claim of that port", () => {
  const spec = { workloadSelector: { labels: { app: "cart" } }, ports: [{ number: 9000 }] };
  const entry = resource("ServiceEntry", "team/entry", spec, "networking.istio.io/v1");
  const selected = { ...cart(), metadata: { ...cart().metadata, labels: { app: "cart" } } };
  expect(exceededLimits(cart(), [delegation(), entry])).toEqual([]);
  expect(exceededLimits(selected, [delegation(), entry])?.join()).toContain(
    "port 9000 of ServiceEntry",
  );
});

test("a writer extends an admin's Workload neither by a delegated grant nor into another's Delegation", () => {
  const before = cart({ hosts: ["vm2"], process: { user: "db" } });
  const after = cart({ hosts: ["vm2", "vm1"], process: { user: "db" } });
  const refusals = (delegatedAccounts: string[], ...others: ResourceDocument[]) => {
    const documents = [before, ...others];
    const hosts = [{ name: "vm1", serviceAccounts: ["team/cart"], delegatedAccounts }];
    const state = { resources: documents.map((document) => ({ document })), hosts };
    const edits = [{ before, after, subject: after }];
    const problems = writerCheck(["write:team"])?.(edits, documents, state as unknown as MeshState);
    return problems?.map(({ reason }) => reason).join();
  };
  expect(refusals([])).toBe("");
  expect(refusals(["team/cart"])).toContain("without its grant");
  expect(refusals([], delegation({}, "bank/bank"))).toContain("of Delegation bank/bank on vm1");
});

describe("with a config server", () => {
  beforeAll(async () => {
    repo = await openRepository();
    for (const [i, host] of ["vm1", "vm2"].entries()) await repo.mesh.join(host, `10.0.0.${i + 1}`);
  });
  afterAll(() => repo.close());
  beforeEach(async () => {
    await repo.reset();
    await repo.mesh.apply([delegation()]);
  });

  test("a team declares, prunes and restores a Workload alone, under a mesh-wide STRICT", async () => {
    await repo.mesh.apply([mtls("istio-system/default", "STRICT")]);
    const apply = (...documents: object[]) =>
      repo.writer("apply -f - --applyset shop --prune --yes", input(...documents));
    expect(await write(cart())).toMatchObject({ exitCode: 0 });
    expect(await grants()).toEqual(["team/cart on vm1"]);
    expect(await apply(cart())).toMatchObject({ exitCode: 0 });
    expect(await apply(mtls("team/own", "STRICT"))).toMatchObject({ exitCode: 0 });
    expect([await repo.names(), await grants()]).toEqual([["default", "own", "team"], []]);
    const undo = `resource undo ${(await repo.stored()).version} --yes`;
    await repo.mesh.apply([delegation({ ports: [8000] })]);
    expect((await repo.writer(undo)).err).toContain("port 8080 is not among the `ports`");
    await repo.mesh.apply([delegation()]);
    expect(await repo.writer(undo)).toMatchObject({ exitCode: 0 });
    expect(await grants()).toEqual(["team/cart on vm1"]);
  });

  test("a refusal names the limit and the request to the admin, and suggests no confirmation", async () => {
    const { exitCode, err } = await write(
      cart({ ...serving(9000), probe: { tcpSocket: { port: 9000 } } }),
    );
    expect([exitCode, err.includes("--confirm")]).toEqual([1, false]);
    expect(err).toContain(
      "port 9000 is not among the `ports` of Delegation team/team (8000-8099): ask an admin to add it",
    );
    await repo.reset();
    const without = await repo.writer("apply -f - --no-prediction", input(cart()));
    expect(without.err).toContain("ask an admin for a Delegation");
    expect(without.err).not.toContain("--confirm");
  });

  test("a team takes no port, account or service name of an admin's Workload", async () => {
    const admins = { process: { user: "db" }, serviceAccount: "db" };
    await repo.mesh.apply([
      cart(admins, "ops/db"),
      cart({ ...admins, hosts: ["vm2"], services: [] }, "team/db"),
    ]);
    const { err } = await write(cart({ serviceAccount: "db" }));
    expect(err).toContain("may take port 8080 of Workload ops/db on vm1");
    expect(err).toContain("is the identity of Workload team/db");
    expect(err).toContain("would compete with cart.ops.mesh");
    expect((await repo.writer("delete workload db -n team --yes")).err).toContain(
      "host vm2 is not among",
    );
  });

  test("an admin's later Workload wins a port, but one that only may overlap displaces nothing", async () => {
    await write(cart());
    const apply = (spec: object) => repo.admin("apply -f - --dry-run", input(cart(spec, "ops/db")));
    expect((await apply({ process: { user: "db" } })).err).toContain(
      "Workload team/cart does not run on host vm1, because Workload ops/db also declares its port 8080",
    );
    expect((await apply({ process: { uid: 7 }, services: [] })).err).not.toContain("does not run");
  });

  test("a new Workload escapes no requirement of the admin by an earlier exception", async () => {
    const outbound = (mode: string) => ({ outboundTrafficPolicy: { mode } });
    const selected = { ...cart(), metadata: { ...cart().metadata, labels: { app: "cart" } } };
    const sidecar = { workloadSelector: { labels: { app: "cart" } }, ...outbound("ALLOW_ANY") };
    await repo.mesh.apply([
      ...[mtls("istio-system/default", "STRICT"), mtls("team/own", "PERMISSIVE")],
      resource("MeshConfig", "istio-system/mesh", outbound("REGISTRY_ONLY")),
      resource("Sidecar", "team/cart", sidecar, "networking.istio.io/v1"),
    ]);
    const { exitCode, err } = await repo.writer("apply -f - --yes", input(selected));
    expect([exitCode, err]).toEqual([1, expect.stringMatching(/STRICT mTLS.*REGISTRY_ONLY/s)]);
  });

  test("an admin cannot overlap two teams, and needs --force to strand a team's Workload", async () => {
    const other = delegation({ users: ["pay"], ports: [8099] }, "bank/bank");
    expect((await repo.admin("apply -f - --force --yes", input(other))).err).toContain(
      "port 8099 also belongs to Delegation team/team",
    );
    await write(cart());
    const remove = "delete delegation team -n team";
    expect((await repo.admin(remove)).err).toContain("would lie outside every Delegation of team");
    expect(await repo.admin(`${remove} --force`)).toMatchObject({ exitCode: 0 });
    expect(await grants()).toEqual(["team/cart on vm1"]);
    expect((await write(cart(serving(8081)))).exitCode).toBe(1);
  });

  test("grants follow hosts that join or change their labels, but not past an admin's withdrawal", async () => {
    await write(cart({ hosts: undefined, ...SELECTOR }));
    await repo.admin("host set vm2 --label team=shop --yes");
    await repo.admin("host grant set vm2 --yes");
    expect(await grants()).toEqual(["team/cart on vm2"]);
    expect(await repo.admin("host set vm2 --label team=none --yes")).toMatchObject({ exitCode: 0 });
    expect(await grants()).toEqual([]);
    await repo.mesh.apply([delegation({ hosts: ["vm3"] })]);
    await write(cart({ hosts: ["vm3"] }));
    await repo.mesh.join("vm3", "10.0.0.3");
    await eventually("the grant", async () => (await grants()).join() === "team/cart on vm3");
    await repo.admin("host grant remove vm3 team/cart --yes");
    await repo.writer("delete workload cart -n team --yes");
    expect([(await write(cart({ hosts: ["vm3"] }))).exitCode, await grants()]).toEqual([0, []]);
  });
});
