// Tests the effect of drains on each source of endpoints, through the catalog and the compiler.
import { expect, test } from "bun:test";
import { compile } from "#agent/policy/compile/compile.ts";
import { PortAllocator, SlotAllocator } from "#agent/policy/compile/inputs/allocators.ts";
import { namesOf } from "#agent/proxy/dns/server.ts";
import { buildCatalog } from "./embedded.ts";

const A = "10.0.0.1";
const B = "10.0.0.2";
const resource = (kind: string, name: string, spec: object) => ({
  apiVersion: kind === "Workload" ? "ironmesh.dev/v1" : "networking.istio.io/v1",
  kind,
  metadata: { name, namespace: "default", labels: { kind } },
  spec,
});
const entry = (name: string, spec: object) =>
  resource("ServiceEntry", name, {
    hosts: [`${name}.test`],
    resolution: "STATIC",
    ports: [{ number: 90, name: "tcp", protocol: "TCP" }],
    ...spec,
  });
const resources = [
  resource("Workload", "web", {
    hosts: ["a", "b"],
    serviceAccount: "web",
    process: { uid: 1000 },
    services: [{ name: "peers", headless: true, ports: [{ port: 80 }] }],
  }),
  entry("listed", { endpoints: [{ address: A }, { address: B }] }),
  entry("selected", { workloadSelector: { labels: { kind: "Workload" } } }),
  entry("machines", { workloadSelector: { labels: { kind: "WorkloadEntry" } } }),
  resource("WorkloadEntry", "a", { address: A }),
  resource("WorkloadEntry", "b", { address: B }),
];
const discovered = Object.entries({ declared: 80, undeclared: 70 }).map(([name, port]) => ({
  name,
  protocol: "" as const,
  endpoints: [A, B].map((address) => ({ address, port, weight: 1, labels: {} })),
}));

function compileHostA(drained: string[]) {
  const host = { name: "a", addresses: [A], serviceAccounts: ["default/web"] };
  const hosts = [
    { ...host, drained },
    { ...host, name: "b", addresses: [B] },
  ];
  const catalog = buildCatalog({ resources, hosts, discovered, reservations: [], nowMs: 0 });
  if (!catalog.ok) throw new Error(JSON.stringify(catalog.error));
  return compile({
    epoch: 1,
    version: 1,
    host,
    resources,
    drained,
    ...catalog.value,
    mesh: { trustDomain: "mesh.test", rootNamespace: "istio-system", outboundPolicy: "allow_any" },
    slots: new SlotAllocator(0, 16_384).draft(),
    ports: new PortAllocator().draft(),
  }).snapshot;
}

function servicesAt(address: string, drained: string[]) {
  const { clusters, endpoints, services } = compileHostA(drained);
  const using = clusters.filter((cluster) =>
    cluster.endpoints.some((index) => endpoints[index]?.address === address),
  );
  return [...new Set(using.map(({ service }) => services[service]?.name))];
}

test("a host's drain removes its endpoints of every source, and no other host's", () => {
  expect(servicesAt(A, [])).toHaveLength(6);
  expect(servicesAt(A, ["*"])).toEqual([]);
  expect(servicesAt(B, ["*"])).toHaveLength(6);
  expect(compileHostA(["*"]).isDrained).toBe(true);
});

test("a Workload's drain leaves the host's other endpoints and its readiness", () => {
  expect(servicesAt(A, ["default/web"])).toEqual(["listed.test", "machines.test", "undeclared"]);
  expect(compileHostA(["default/web"]).isDrained).toBeUndefined();
});

test("a headless service omits a drained host, whose own name still resolves", () => {
  const resolve = namesOf(compileHostA(["*"]));
  expect(resolve("peers.default.mesh")).toEqual([B]);
  expect(resolve("a.peers.default.mesh")).toEqual([A]);
});
