// Tests how the catalog merges services from Consul and other sources with declared Workloads.
import { expect, test } from "bun:test";
import type { DiscoveredService } from "#agent/api/operator/discovered.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { dnsNames } from "#agent/policy/match/hosts.ts";
import type { CatalogHost } from "./catalog.ts";
import { buildCatalog } from "./embedded.ts";

const HOST: CatalogHost = {
  name: "vm-1",
  serviceAccounts: ["default/pay"],
  addresses: ["10.0.0.1", "10.9.9.9"],
};
const PAY: ResourceDocument = {
  apiVersion: "ironmesh.dev/v1",
  kind: "Workload",
  metadata: { name: "pay-v1", namespace: "default", labels: { app: "pay" } },
  spec: {
    hosts: ["vm-1"],
    serviceAccount: "pay",
    process: { user: "pay" },
    services: [{ name: "pay", ports: [{ port: 80, targetPort: 9080, protocol: "HTTP" }] }],
  },
};
const at = (address: string, port: number) => ({ address, port, weight: 1, labels: {} });
const found = (name: string, ...endpoints: DiscoveredService["endpoints"]): DiscoveredService => ({
  name,
  protocol: "HTTP",
  endpoints,
});
function view(
  discovered: readonly DiscoveredService[],
  resources: readonly ResourceDocument[],
  host = HOST,
) {
  const made = buildCatalog({
    resources,
    hosts: [host],
    reservations: [],
    discovered,
    nowMs: 0,
  });
  if (!made.ok) throw new Error("refused");
  return made.value;
}

test("a service that exists only in Consul is reachable on its port and on 80, in plaintext", () => {
  const { services, endpoints } = view(
    [found("web", at("10.0.0.8", 8080), at("10.0.0.9", 8081))],
    [],
  );
  expect(services[0]).toMatchObject({
    host: "web.default.mesh",
    name: "web",
    vip4: "240.240.0.1",
    ports: [80, 8080, 8081].map((port) => ({ port, name: "", protocol: "HTTP" })),
  });
  expect(endpoints.get("web.default.mesh")).toMatchObject([
    {
      address: "10.0.0.8",
      hasAgent: false,
      serviceAccount: "",
      ports: [
        { port: 80, targetPort: 8080 },
        { port: 8080, targetPort: 8080 },
      ],
    },
    { address: "10.0.0.9", hasAgent: false },
  ]);
});

test("a program on a workload's port at its own address is a separate instance", () => {
  const host = { ...HOST, portConflicts: ["10.9.9.9 9080", "10.9.9.9 22"] };
  const { endpoints } = view([found("other", at("10.9.9.9", 9080))], [PAY], host);
  expect(endpoints.get("other.default.mesh")).toMatchObject([
    { address: "10.9.9.9", workload: "", hasAgent: false },
  ]);
  expect(endpoints.get("pay.default.mesh")).toMatchObject([{ portConflicts: ["10.9.9.9 9080"] }]);
});

test("an instance on a workload's port, at any address of its host, gets that workload's identity", () => {
  const { endpoints } = view(
    [found("payments", at("10.9.9.9", 9080), at("10.0.0.1", 9081))],
    [PAY],
  );
  expect(endpoints.get("payments.default.mesh")).toMatchObject([
    {
      address: "10.0.0.1",
      workload: "pay-v1",
      serviceAccount: "pay",
      hasAgent: true,
      calledAs: "pay",
      ports: [
        { port: 80, targetPort: 9080 },
        { port: 9080, targetPort: 9080 },
      ],
    },
    { address: "10.0.0.1", workload: "", hasAgent: false },
  ]);
});

test("Consul's instances are not added to a declared service, and the operator gets a warning", () => {
  const alone = view([], [PAY]);
  const both = view([found("pay", at("10.0.0.1", 9080), at("10.6.6.6", 80))], [PAY]);
  expect(both.services).toEqual(alone.services);
  expect(both.endpoints).toEqual(alone.endpoints);
  expect(both.warnings[0]?.reason).toContain("10.6.6.6:80");
});

test("a Consul service with a declared service's name gets none of its traffic, in any namespace", () => {
  const inTeam = { ...PAY, metadata: { ...PAY.metadata, namespace: "team-a" } };
  const { services } = view([found("pay", at("10.6.6.6", 9080))], [inTeam]);
  const names = dnsNames(services, ["team-a"]);
  const called = services.filter((_, i) => names[i]?.includes("pay"));
  expect(called.map(({ host }) => host)).toEqual(["pay.team-a.mesh"]);
});

test("a source's service of another namespace has its own ports, and a bare name only where that namespace runs", () => {
  const api: DiscoveredService = {
    source: "k8s",
    namespace: "orders",
    name: "api",
    protocol: "",
    ports: [{ port: 53, name: "dns", protocol: "UDP" }],
    endpoints: [{ ...at("10.1.0.1", 5353), servicePort: 53, isUdp: true }],
  };
  const { services, endpoints } = view([api], []);
  expect(services).toMatchObject([{ host: "api.orders.mesh", ports: api.ports }]);
  expect(endpoints.get("api.orders.mesh")?.[0]?.ports).toEqual([
    { port: 53, targetPort: 5353, isUdp: true },
  ]);
  expect(dnsNames(services, [])[0]).not.toContain("api");
  expect(dnsNames(services, ["orders"])[0]).toContain("api");
});

test("a source cannot make a list of endpoints that is too large for agents", () => {
  const labels = Object.fromEntries(Array.from({ length: 9 }, (_, i) => [`l${i}`, "x".repeat(60)]));
  const many = Array.from({ length: 2_000 }, (_, i) => ({
    ...at("10.0.0.1", 9080),
    servicePort: i + 1,
  }));
  const { endpoints, warnings } = view(
    [{ ...found("echo", ...many), source: "k8s" }],
    [{ ...PAY, metadata: { ...PAY.metadata, labels } }],
  );
  expect(JSON.stringify(endpoints.get("echo.default.mesh")).length).toBeWithin(1e6, 2 ** 20);
  expect(warnings[0]?.reason).toContain("endpoints of echo.default.mesh fit into 1 MiB");
});
