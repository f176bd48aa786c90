// Attacks a writer's right to add hosts to its Workloads, through the CLI and a real config server.
import { afterAll, beforeAll, beforeEach, expect, test } from "bun:test";
import { RECORDING_HELLO } from "#test/support/replay/records.ts";
import { app, input, openRepository } from "#test/support/server/resource-repository.ts";

let repo: Awaited<ReturnType<typeof openRepository>>;
const serving = (name: string, targetPort: number) => [{ name, ports: [{ port: 80, targetPort }] }];
const api = (hosts: string[], spec: object = {}) => ({
  ...app("api", "team"),
  spec: {
    hosts,
    serviceAccount: "api",
    process: { user: "api" },
    services: serving("api", 8080),
    ...spec,
  },
});
/** Another team's Workload on the host `shared`. */
const bank = (spec: object) => ({
  ...app("pay", "bank"),
  spec: { hosts: ["shared"], serviceAccount: "pay", process: { user: "pay" }, ...spec },
});
const write = (document: object) => repo.writer("apply -f - --yes", input(document));

beforeAll(async () => {
  repo = await openRepository();
  for (const [i, host] of ["first", "shared", "foreign"].entries())
    await repo.mesh.joinAs(host, `10.0.0.${i + 1}`, RECORDING_HELLO, "other");
  await repo.admin("host grant add first team/api");
  await repo.admin("host grant add shared team/api bank/pay");
  await repo.admin("host grant add foreign team/other bank/api");
  await repo.admin("host set shared --label role=pay");
});
afterAll(() => repo.close());
beforeEach(() => repo.reset());

test.each([
  [{}, { services: serving("pay", 9090) }],
  [{ process: { uid: 1001 } }, { process: { uid: 1002 } }],
  [{ process: { slice: "api.slice" } }, { process: { slice: "apix.slice" } }],
  [{ process: { container: "api" } }, {}],
])("a writer adds a granted host for %j beside %j", async (own, other) => {
  await repo.mesh.apply([api(["first"], own), bank(other)]);
  expect(await write(api(["first", "shared"], own))).toMatchObject({ exitCode: 0 });
  expect((await repo.admin("host describe shared")).out).toContain("team/api");
});

const HOSTS_OWN = "may select the host's own programs";
const OVERLAP = "may select processes of bank/pay";

test.each<[own: object, other: object, reason: string]>([
  [{ process: { user: "root" } }, {}, HOSTS_OWN],
  [{ process: { uid: 0 } }, {}, HOSTS_OWN],
  [{ process: { gid: 1001 } }, {}, HOSTS_OWN],
  [{ process: { others: true } }, {}, HOSTS_OWN],
  [{ process: { slice: "system.slice" } }, {}, HOSTS_OWN],
  [{ process: { slice: "user-0.slice" } }, {}, HOSTS_OWN],
  [{ process: { cgroups: ["system.slice"] } }, {}, HOSTS_OWN],
  [{ process: { network: "172.16.0.0/12" } }, {}, HOSTS_OWN],
  [{ process: { agent: true }, services: undefined }, {}, "makes a gateway"],
  [{ services: serving("api", 22) }, {}, "port 22 may belong to root"],
  [{}, { process: { user: "api" } }, OVERLAP],
  [
    {},
    { process: { user: "api" }, hosts: undefined, hostSelector: { matchLabels: { role: "pay" } } },
    OVERLAP,
  ],
  [{}, { process: { uid: 1001 } }, OVERLAP],
  [{}, { process: { others: true } }, OVERLAP],
  [{ process: { slice: "pay-api.slice" } }, { process: { slice: "pay.slice" } }, OVERLAP],
  [{ process: { slice: "api.slice" } }, {}, OVERLAP],
  [{ process: { container: "api" } }, { process: { network: "172.18.0.0/16" } }, OVERLAP],
  [{}, { process: { agent: true } }, "belong to the gateway bank/pay"],
  [{}, { services: serving("pay", 8080) }, "port 8080 may belong to bank/pay"],
  [{}, { dynamicPorts: "ALL" }, "port 8080 may belong to bank/pay"],
])("only an admin adds a host for %j beside %j", async (own, other, reason) => {
  await repo.mesh.apply([api(["first"], own), bank(other)]);
  const { exitCode, err } = await write(api(["first", "shared"], own));
  expect([exitCode, err]).toEqual([1, expect.stringContaining(reason)]);
});

test.each([
  ["bank", 8080, "port 8080 may belong to bank/pay"],
  ["team", 22, "port 22 may belong to root"],
])("the port of a ServiceEntry in %s counts as a Workload's", async (namespace, number, reason) => {
  const entry = {
    apiVersion: "networking.istio.io/v1",
    kind: "ServiceEntry",
    metadata: { name: "entry", namespace },
    spec: {
      hosts: ["a.example.com"],
      location: "MESH_INTERNAL",
      resolution: "STATIC",
      ports: [{ number, name: "tcp", protocol: "TCP" }],
      workloadSelector: { labels: { app: "pay" } },
    },
  };
  await repo.mesh.apply([api(["first"]), bank({}), entry]);
  expect((await write(api(["first", "shared"]))).err).toContain(reason);
});

test("a writer takes no processes from a WorkloadGroup's member", async () => {
  const group = {
    apiVersion: "networking.istio.io/v1",
    kind: "WorkloadGroup",
    metadata: { name: "pay", namespace: "bank" },
  };
  await repo.mesh.apply([
    api(["first"]),
    { ...group, spec: { template: { serviceAccount: "pay" } } },
  ]);
  expect((await write(api(["first", "shared"]))).err).toContain(OVERLAP);
});

test.each<[spec: object, reason: string]>([
  [{ hosts: ["first", "foreign"] }, "meshctl host grant add foreign team/api"],
  [{ hosts: ["first", "future"] }, "add future without its grant"],
  [{ hosts: ["first", "foreign"], serviceAccount: "other" }, "spec.serviceAccount"],
  [{ process: { user: "pay" } }, "spec.process"],
  [{ services: serving("api", 5432) }, "add or remove a port"],
  [{ services: serving("pay", 8080) }, "add or remove a service name"],
  [{ hostSelector: { matchLabels: { role: "pay" } } }, "spec.hostSelector"],
  [{ hosts: ["shared"] }, "remove first, where the app would lose its identity and policies"],
])("a new host does not let a writer set %j", async (spec, reason) => {
  await repo.mesh.apply([api(["first"])]);
  const { exitCode, err } = await write(api(["first", "shared"], spec));
  expect([exitCode, err]).toEqual([1, expect.stringContaining(reason)]);
});

test("a writer removes a host that has left the mesh", async () => {
  await repo.mesh.apply([api(["first", "gone"])]);
  expect(await write(api(["first"]))).toMatchObject({ exitCode: 0 });
});
