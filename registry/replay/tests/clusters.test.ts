// Tests the predictions for calls from and to pods, through the CLI and a real config server.
import { afterAll, beforeAll, beforeEach, expect, test } from "bun:test";
import type { ConnectionAttributes } from "#agent/api/messages/call-record.ts";
import { RECONNECT_MAX_MS } from "#registry/push/clone-detector.ts";
import { from, getting, istio, recordOf } from "#test/support/replay/records.ts";
import { TRUST_DOMAIN } from "#test/support/server/reporting-mesh.ts";
import { app, input, openRepository } from "#test/support/server/resource-repository.ts";

let repo: Awaited<ReturnType<typeof openRepository>>;
const POD = from("", { caller: `spiffe://${TRUST_DOMAIN}/ns/store/sa/job` });
const UNCHANGED = "no recorded call changes";
const cluster = (fields: object = {}) => ({
  apiVersion: "ironmesh.dev/v1",
  kind: "KubernetesCluster",
  metadata: { name: "prod", namespace: "istio-system" },
  spec: {
    trustedNamespaces: ["store"],
    discovery: { namespaces: ["store"], cidrs: ["10.0.0.0/8"] },
    export: { namespaces: ["default"] },
    ...fields,
  },
});
const discovering = (fields: object) =>
  cluster({ discovery: { namespaces: ["store"], cidrs: ["10.0.0.0/8"], ...fields } });
const service = (name: string, port: object = {}) => ({
  name,
  export: true,
  ports: [{ port: 80, targetPort: 8080, protocol: "HTTP", ...port }],
});
const workload = (fields: object = {}, name = "hello") => ({
  ...app(name),
  spec: { ...app(name).spec, hosts: ["hello"], services: [service(name)], ...fields },
});
const withPort = (port: object) => workload({ services: [service("hello", port)] });
const apply = async (document: object, option = "--dry-run") =>
  (await repo.admin(`apply ${option} -f -`, input(document))).err;

function record(connection: ConnectionAttributes, authority = "hello.default.mesh"): void {
  const calls = getting(connection, "/").calls.map((call) => ({
    ...call,
    request: { ...call.request, authority },
  }));
  repo.mesh.callRecords.set("hello", recordOf({ connection, calls }));
}

beforeAll(async () => {
  repo = await openRepository();
  await repo.mesh.apply([cluster()]);
  const endpoints = [{ address: "10.9.0.1", port: 80, labels: {}, weight: 1 }];
  const cart = { source: "prod", owner: "store", namespace: "store", name: "cart", endpoints };
  await repo.mesh.registry.close();
  await repo.mesh.changeStore(1, () => [], "test", [{ ...cart, protocol: "HTTP" }]);
  await repo.mesh.restart();
  repo.mesh.pass(RECONNECT_MAX_MS);
  await repo.mesh.join("hello", "10.0.0.2", "hello", "default/other");
  await repo.mesh.join("spare", "10.0.0.3", "hello");
});
afterAll(() => repo.close());
beforeEach(async () => {
  await repo.mesh.apply([workload()]);
  record(POD);
});

test.each([
  ["another account", workload({ serviceAccount: "other" }), "the old identity"],
  ["another targetPort", withPort({ targetPort: 8081 }), "the old endpoint"],
  ["another host", workload({ hosts: ["spare"] }), "the old endpoint"],
  ["another port", withPort({ port: 81 }), "port 80 of hello"],
  ["another protocol", withPort({ protocol: "HTTP2" }), "the old protocol"],
  ["another name", workload({ services: [service("renamed")] }), "no longer exported"],
  ["a service without export", app("hello"), "no longer exported"],
  ["a cluster without export", cluster({ export: undefined }), "no longer exported"],
  ["another namespace", cluster({ export: { namespaces: ["vms"] } }), "no longer exported"],
  [
    "another range",
    cluster({ export: { namespaces: ["default"], addressRange: "241.1.0.0/16" } }),
    "virtual IP",
  ],
])("%s fails a pod's calls, and needs a confirmation", async (_, document, reason) => {
  const output = await apply(document, "--now");
  expect(output).toMatch(new RegExp(`fails 100 % of store/job -> hello.*${reason}`));
  expect(output).toContain("--confirm broken-calls");
});

test("a further host, the end of another name, and a VM's calls need no confirmation", async () => {
  expect(await apply(workload({ hosts: ["hello", "spare"] }))).toContain(
    "(adds default/hello on spare)",
  );
  await repo.mesh.apply([workload({ services: [service("hello"), service("old")] })]);
  expect(await apply(workload())).toContain(UNCHANGED);
  for (const client of [from("shop"), { ...POD, isServiceNamed: true }]) {
    record(client);
    expect(await apply(app("hello"))).toContain(UNCHANGED);
  }
});

test("a second exported identity fails no call, but a first one fails those of a hand-written entry", async () => {
  const other = workload({ services: [service("other", { targetPort: 9090 })] }, "other");
  record(POD, "");
  expect(await apply(other)).toContain(UNCHANGED);
  repo.mesh.callRecords.clear();
  await repo.mesh.apply([app("hello")]);
  record(POD, "");
  expect(await apply(other)).toMatch(/fails 100 %.*presents another identity/);
  expect(await apply(workload())).toMatch(/cannot predict.*the host's address/);
  record(POD, "10.0.0.2:8080");
  expect(await apply(workload())).toMatch(/fails 100 %.*lose their mTLS/);
  record(POD);
  expect(await apply(workload())).toContain(UNCHANGED);
});

test.each([
  [/fails 100 %.*no longer discovered/, cluster({ discovery: undefined })],
  [/fails 100 %.*no longer discovered/, discovering({ namespaces: ["other"] })],
  [/fails 100 %.*another mesh namespace/, discovering({ meshNamespace: "pods" })],
  [/fails 100 %.*unless the Service matches a=b/, discovering({ labelSelector: "a=b" })],
  [/fails 100 %.*10.9.0.1, which is outside/, discovering({ cidrs: ["10.8.0.0/16"] })],
  [/no recorded call changes/, discovering({ cidrs: ["10.9.0.0/16"] })],
  [/no recorded call changes/, discovering({ namespaces: ["store", "other"] })],
])("a change of discovery predicts %p, also behind a route", async (expected, document) => {
  const http = [{ route: [{ destination: { host: "cart.store.mesh" } }] }];
  await repo.mesh.apply([istio("networking", "VirtualService", { hosts: ["hello"], http })]);
  for (const host of ["cart.store.mesh", "hello.default.mesh"]) {
    record(from("hello", { side: "outbound", service: host, port: 80 }), host);
    expect(await apply(document)).toMatch(expected);
  }
  record(
    from("hello", { side: "outbound", service: "cart.store.mesh", port: 80, direct: "headless" }),
  );
  expect(await apply(document)).toMatch(expected);
});

test("the fields of exports, discovery and trust count as checked", async () => {
  const unexported = workload({ services: [{ ...service("hello"), export: undefined }] });
  for (const document of [{ ...cluster(), spec: {} }, unexported])
    expect(await apply(document)).not.toContain("not checked");
});

test.each([
  ["headless", /fails 100 %.*does not exist/],
  ["address", /cannot predict.*without its service/],
] as const)(
  "a direct call (%s) ignores routes, and needs its service and endpoint",
  async (direct, expected) => {
    const dialled = { service: "hello.default.mesh", destination: "10.0.0.3", port: 8080 };
    const hosts = ["hello", "spare"];
    await repo.mesh.apply([workload({ hosts })]);
    record(from("hello", { side: "outbound", direct, ...dialled }));
    const http = [{ directResponse: { status: 500 } }];
    expect(
      await apply(istio("networking", "VirtualService", { hosts: ["hello"], http })),
    ).not.toMatch(/fails|cannot predict/);
    expect(await apply(workload({ hosts, services: [service("renamed")] }))).toMatch(expected);
    expect(await apply(workload())).toMatch(/cannot predict.*another endpoint/);
  },
);
