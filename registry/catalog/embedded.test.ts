// Tests how the embedded catalog derives services, virtual addresses and endpoints from resources
// and hosts.
import { expect, test } from "bun:test";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { CatalogHost } from "./catalog.ts";
import { buildCatalog } from "./embedded.ts";

const workload = (name: string, spec: object): ResourceDocument => ({
  apiVersion: "ironmesh.dev/v1",
  kind: "Workload",
  metadata: { name, namespace: "default", labels: { app: "reviews", version: name } },
  spec: { process: { user: name }, serviceAccount: "reviews", ...spec },
});
const HTTP = { name: "reviews", ports: [{ port: 80, targetPort: 9080, protocol: "HTTP" }] };
const host = (name: string, address: string, accounts = ["default/reviews"]): CatalogHost => ({
  name,
  serviceAccounts: accounts,
  addresses: [address],
});
const view = (resources: readonly ResourceDocument[], hosts: readonly CatalogHost[]) =>
  buildCatalog({ resources, hosts, reservations: [], discovered: [], nowMs: 0 });

test("each joined host of each workload is an endpoint of the service they back", () => {
  const found = view(
    [
      workload("v1", { hosts: ["a", "b"], services: [HTTP] }),
      workload("v2", { hosts: ["b"], services: [HTTP], weight: 3 }),
    ],
    [host("a", "10.0.0.1"), host("b", "10.0.0.2")],
  );
  if (!found.ok) throw new Error("refused");
  expect(found.value.services).toEqual([
    {
      host: "reviews.default.mesh",
      name: "reviews",
      namespace: "default",
      vip4: "240.240.0.1",
      vip6: "2001:2::1",
      ports: [{ port: 80, name: "", protocol: "HTTP" }],
    },
  ]);
  const endpoints = found.value.endpoints.get("reviews.default.mesh") ?? [];
  expect(endpoints.map((e) => `${e.workload}@${e.address}*${e.weight}`)).toEqual([
    "v1@10.0.0.1*1",
    "v1@10.0.0.2*1",
    "v2@10.0.0.2*3",
  ]);
  expect(endpoints[0]).toMatchObject({ hasAgent: true, ports: [{ port: 80, targetPort: 9080 }] });
});

test("a host that has not joined, or whose grant lacks the account, gives no ready endpoint and a warning", () => {
  const found = view(
    [workload("v1", { hosts: ["a", "b"], services: [HTTP] })],
    [host("b", "10.0.0.2", ["default/other"])],
  );
  if (!found.ok) throw new Error("refused");
  expect(found.value.endpoints.get("reviews.default.mesh")).toMatchObject([
    { host: "b", isUnready: true },
  ]);
  expect(found.value.services).toHaveLength(1);
  const [first, second] = found.value.warnings;
  expect(first?.reason).toContain("meshctl host token create --host a");
  expect(second?.reason).toContain("meshctl host grant add b default/reviews");
});

test("a ServiceEntry's hosts get virtual addresses and their ports", () => {
  const entry: ResourceDocument = {
    apiVersion: "networking.istio.io/v1",
    kind: "ServiceEntry",
    metadata: { name: "db", namespace: "default" },
    spec: {
      hosts: ["DB.example.com"],
      ports: [{ number: 5432, name: "pg", protocol: "TCP" }],
      resolution: "DNS",
    },
  };
  const found = view([entry], []);
  expect(found.ok && found.value.services[0]).toMatchObject({
    host: "db.example.com",
    vip4: "240.240.0.1",
    ports: [{ port: 5432, name: "pg", protocol: "TCP" }],
  });
});

test("a TLS host with resolution NONE or a wildcard gets no virtual address, unless another entry requires one", () => {
  const entry = (name: string, spec: object): ResourceDocument => ({
    apiVersion: "networking.istio.io/v1",
    kind: "ServiceEntry",
    metadata: { name, namespace: "default" },
    spec: { ports: [{ number: 443, name: "https", protocol: "HTTPS" }], ...spec },
  });
  const endpoints = [{ address: "192.0.2.1" }];
  const found = view(
    [
      entry("a", { hosts: ["none.example", "both.example"], resolution: "NONE" }),
      entry("b", { hosts: ["both.example", "*.wild.example"], resolution: "STATIC", endpoints }),
    ],
    [],
  );
  expect(
    found.ok && found.value.services.map(({ host, vip4, vip6 }) => [host, vip4, vip6]),
  ).toEqual([
    ["*.wild.example", "", ""],
    ["both.example", "240.240.0.1", "2001:2::1"],
    ["none.example", "", ""],
  ]);
  expect(found.ok && found.value.reservationsChanged).toHaveLength(1);
});

test("two workloads that declare one port with different protocols are rejected, naming both", () => {
  const tcp = { name: "reviews", ports: [{ port: 80, protocol: "TCP" }] };
  const found = view(
    [
      workload("v1", { hosts: ["a"], services: [HTTP] }),
      workload("v2", { hosts: ["a"], services: [tcp] }),
    ],
    [],
  );
  expect(found.ok).toBe(false);
  if (!found.ok) {
    expect(found.error[0]?.reason).toContain("Workload default/v1");
    expect(found.error[0]?.document).toBe("Workload default/v2");
  }
});

test("two namespaces may use equivalent protocol names for one external port", () => {
  const entry = (namespace: string, protocol: string): ResourceDocument => ({
    apiVersion: "networking.istio.io/v1",
    kind: "ServiceEntry",
    metadata: { name: "api", namespace },
    spec: { hosts: ["api.example"], ports: [{ number: 443, name: "api", protocol }] },
  });
  const areAccepted = (one: string, other: string): boolean =>
    view([entry("default", one), entry("shop", other)], []).ok;
  expect(areAccepted("HTTPS", "TLS")).toBe(true);
  expect(areAccepted("http", "HTTP")).toBe(true);
  expect(areAccepted("TCP", "MONGO")).toBe(true);
  expect(areAccepted("GRPC", "HTTP2")).toBe(true);
  expect(areAccepted("HTTPS", "HTTP")).toBe(false);
  expect(areAccepted("TCP", "TLS")).toBe(false);
  expect(areAccepted("HTTP", "HTTP2")).toBe(false);
});

test("a workload with a probe has unready endpoints where its app is not ready", () => {
  const found = view(
    [workload("v1", { hosts: ["a", "b"], services: [HTTP], probe: { tcpSocket: { port: 9080 } } })],
    [{ ...host("a", "10.0.0.1"), ready: ["default/v1", "default/v2"] }, host("b", "10.0.0.2")],
  );
  if (!found.ok) throw new Error("refused");
  const endpoints = found.value.endpoints.get("reviews.default.mesh") ?? [];
  expect(endpoints.map(({ address, isUnready }) => [address, isUnready])).toEqual([
    ["10.0.0.1", undefined],
    ["10.0.0.2", true],
  ]);
  expect(found.value.warnings).toEqual([]);
});

test("a host that took over a dead host's address is listed before it, so agents use its health", () => {
  const found = view(
    [
      workload("v1", { hosts: ["dead", "other"], services: [HTTP] }),
      workload("v2", { hosts: ["new"], services: [HTTP] }),
    ],
    [
      { ...host("dead", "10.0.0.1"), joinedAtMs: 1 },
      { ...host("other", "10.0.0.2"), joinedAtMs: 2 },
      { ...host("new", "10.0.0.1"), joinedAtMs: 3 },
    ],
  );
  const endpoints = found.ok ? found.value.endpoints.get("reviews.default.mesh") : [];
  expect(endpoints?.map((one) => one.host)).toEqual(["other", "new", "dead"]);
});

test("a headless service has no virtual IP, lists hosts that are not ready, and warns a Workload that disagrees", () => {
  const peers = { name: "peers", ports: [{ port: 9080, protocol: "HTTP" }] };
  const probe = { tcpSocket: { port: 9080 } };
  const found = view(
    [
      workload("v1", { hosts: ["a"], probe, services: [HTTP, { ...peers, headless: true }] }),
      workload("v2", { hosts: ["b"], services: [peers] }),
    ],
    [host("a", "10.0.0.1"), host("b", "10.0.0.2")],
  );
  if (!found.ok) throw new Error("refused");
  const { services, endpoints, warnings } = found.value;
  expect(services[0]).toMatchObject({ name: "peers", vip4: "", vip6: "", isHeadless: true });
  expect(endpoints.get("peers.default.mesh")?.map((one) => one.host)).toEqual(["a", "b"]);
  expect(endpoints.get("reviews.default.mesh")).toMatchObject([{ isUnready: true }]);
  expect(endpoints.get("peers.default.mesh")?.some(({ isUnready }) => isUnready)).toBe(false);
  expect(warnings).toMatchObject([{ document: "Workload default/v2", path: "spec.services[0]" }]);
});

test("a Workload that only a ServiceEntry selects keeps an unready endpoint on a host without its grant", () => {
  const entry: ResourceDocument = {
    apiVersion: "networking.istio.io/v1",
    kind: "ServiceEntry",
    metadata: { name: "db", namespace: "default" },
    spec: {
      hosts: ["db.example"],
      resolution: "STATIC",
      ports: [{ number: 5432, name: "tcp" }],
      workloadSelector: { labels: { app: "reviews" } },
    },
  };
  const found = view(
    [workload("v1", { hosts: ["a", "b", "absent"] }), entry],
    [host("a", "10.0.0.1", []), host("b", "10.0.0.2")],
  );
  const endpoints = found.ok ? found.value.endpoints.get("db.example") : [];
  expect(endpoints?.map(({ host, isUnready }) => `${host} ${isUnready}`)).toEqual([
    "b undefined",
    "a true",
  ]);
});
