// Tests the lookup tables that a snapshot provides for outbound and inbound traffic.
import { describe, expect, test } from "bun:test";
import { MESH_PORT } from "#agent/api/schema/constants.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { CatalogEndpoint } from "#agent/api/session/session.ts";
import { type CompileInput, compile } from "#agent/policy/compile/compile.ts";
import { PortAllocator, SlotAllocator } from "#agent/policy/compile/inputs/allocators.ts";
import { Tables } from "./tables.ts";

const document = (kind: string, name: string, spec: unknown): ResourceDocument => ({
  apiVersion: kind === "Workload" ? "ironmesh.dev/v1" : "networking.istio.io/v1",
  kind,
  metadata: { name, namespace: "default", labels: { app: name } },
  spec,
});
const endpoint = (workload: string, address: string, targetPort: number): CatalogEndpoint => ({
  address,
  host: "",
  workload,
  namespace: "default",
  serviceAccount: workload,
  labels: { app: workload },
  weight: 1,
  ports: [{ port: 80, targetPort }],
  hasAgent: true,
});
const input: CompileInput = {
  epoch: 1,
  version: 1,
  mesh: { trustDomain: "lab", rootNamespace: "istio-system", outboundPolicy: "allow_any" },
  host: { name: "vm1", addresses: ["10.0.0.1", "fd00::1"] },
  resources: [
    document("Workload", "page", {
      hosts: ["vm1"],
      serviceAccount: "page",
      process: { user: "page" },
      services: [{ name: "page", ports: [{ port: 80, targetPort: 8080, protocol: "HTTP" }] }],
    }),
    document("DestinationRule", "reviews", {
      host: "reviews",
      subsets: [
        {
          name: "all",
          trafficPolicy: {
            outlierDetection: { maxEjectionPercent: 100 },
            tls: { mode: "DISABLE" },
          },
        },
      ],
    }),
    document("VirtualService", "page", {
      hosts: ["page"],
      http: [{ route: [{ destination: { host: "reviews", subset: "all" } }] }],
    }),
  ],
  services: ["page", "reviews"].map((name, i) => ({
    host: `${name}.default.mesh`,
    name,
    namespace: "default",
    vip4: `240.240.0.${i + 1}`,
    vip6: `2001:2::${i + 1}`,
    ports: [{ port: 80, name: "http", protocol: "HTTP" }],
  })),
  endpoints: new Map([
    ["page.default.mesh", [endpoint("page", "10.0.0.1", 8080)]],
    ["reviews.default.mesh", [endpoint("reviews", "10.0.0.2", 9080)]],
  ]),
  slots: new SlotAllocator(0, 1000).draft(),
  ports: new PortAllocator().draft(),
};
const { snapshot, problems } = compile(input);
const tables = new Tables(snapshot);

test("the fixture compiles without problems", () => expect(problems).toEqual([]));

describe("outbound", () => {
  test("a virtual IP of either family resolves to its service, on declared ports only", () => {
    expect(tables.serviceAt("240.240.0.2", 80)).toEqual({ service: 1, portIndex: 0, port: 80 });
    expect(tables.serviceAt("2001:2::1", 80)).toEqual({ service: 0, portIndex: 0, port: 80 });
    expect(tables.serviceAt("240.240.0.2", 81)).toBeUndefined();
    expect(tables.serviceAt("240.240.9.9", 80)).toBeUndefined();
  });

  test("a mesh endpoint is found by address and port, and maps to its service's main cluster", () => {
    const index = tables.endpointAt("10.0.0.2", 9080) ?? -1;
    // A subset dials it in plaintext; a direct dial must not.
    expect(snapshot.endpoints[index]?.mesh?.port).toBe(MESH_PORT);
    const cluster = snapshot.clusters[tables.clusterOfEndpoint(index) ?? -1];
    expect(cluster?.name).toBe("outbound|80||reviews.default.mesh");
    expect(tables.endpointAt("10.0.0.2", 9081)).toBeUndefined();
    expect(tables.clusterOfEndpoint(99)).toBeUndefined();
  });

  test("loopback and all host addresses resolve to a local workload, on its ports only", () => {
    const own = tables.endpointAt("10.0.0.1", 8080);
    expect(own).toBeDefined();
    for (const address of ["127.0.0.1", "127.0.0.53", "::1", "fd00::1"])
      expect(tables.endpointAt(address, 8080)).toBe(own ?? -1);
    expect(tables.endpointAt("127.0.0.1", 9080)).toBeUndefined();
    expect(tables.endpointAt("fd00::1", 9080)).toBeUndefined();
    expect(tables.endpointAt("fd00::2", 8080)).toBeUndefined();
  });

  test("an address with a port conflict is not an endpoint, locally or on other hosts", () => {
    const host = { ...snapshot.host, portConflicts: ["10.0.0.1 8080"] };
    const here = new Tables({ ...snapshot, host });
    expect(here.endpointAt("10.0.0.1", 8080)).toBeUndefined();
    expect(here.inboundAt("10.0.0.1", 8080)).toBeUndefined();
    for (const address of ["127.0.0.1", "fd00::1"]) {
      expect(here.endpointAt(address, 8080)).toBe(tables.endpointAt("10.0.0.1", 8080) ?? -1);
      expect(here.inboundAt(address, 8080)).toBeDefined();
    }
    const reviews = endpoint("reviews", "10.0.0.2", 9080);
    const endpoints = new Map(input.endpoints).set("reviews.default.mesh", [
      { ...reviews, host: "vm2", otherAddresses: ["10.0.0.22"], portConflicts: ["10.0.0.22 9080"] },
    ]);
    const there = new Tables(compile({ ...input, endpoints }).snapshot);
    expect(there.endpointAt("10.0.0.2", 9080)).toBeDefined();
    expect(there.endpointAt("10.0.0.22", 9080)).toBeUndefined();
  });

  test("a Host header finds a service by any of its names, regardless of case and port", () => {
    for (const host of ["page", "PAGE:80", "page.default.", "page.default.svc.cluster.local:1"])
      expect([host, tables.serviceByHost(host, 80)]).toEqual([
        host,
        { service: 0, portIndex: 0, port: 80 },
      ]);
    expect(tables.serviceByHost("page", 81)).toBeUndefined();
    expect(tables.serviceByHost("[2001:2::1]:80", 80)).toBeUndefined();
  });

  test("names resolve with or without their final dot", () => {
    expect(tables.resolveName("Reviews.default.mesh.")).toBe(snapshot.services[1] ?? "not_ours");
    expect(tables.resolveName("reviews")).toBe(snapshot.services[1] ?? "not_ours");
    expect(tables.resolveName("example.com")).toBe("not_ours");
  });

  test("a workload's own listener is recognised", () => {
    expect(tables.isListenerPort(14481)).toBe(true);
    expect(tables.isListenerPort(14482)).toBe(false);
  });
});

describe("inbound", () => {
  test("plaintext to an app port finds its workload on any address of the host", () => {
    for (const address of ["10.0.0.1", "fd00::1", "127.0.0.1"])
      expect(tables.inboundAt(address, 8080)).toMatchObject({ workload: 0, service: 0 });
    expect(tables.inboundAt("10.0.0.1", 80)).toBeUndefined();
  });

  test("the compiled server name finds its workload, and other server names find nothing", () => {
    const given = snapshot.endpoints[tables.endpointAt("10.0.0.1", 8080) ?? -1]?.mesh?.serverName;
    expect(given).toBe("8080.page.page.default.ironmesh");
    for (let again = 0; again < 2; again++)
      expect(tables.inboundByServerName(given ?? "")).toMatchObject({
        workload: 0,
        service: 0,
        port: { appPort: 8080 },
      });
    for (const name of [
      "22.page.page.default.ironmesh",
      "8080.reviews.page.default.ironmesh",
      "8080.page.page.other.ironmesh",
      "8080.page.reviews.default.ironmesh",
      "page",
      "",
    ])
      expect([name, tables.inboundByServerName(name)]).toEqual([name, undefined]);
  });
});
