// Tests which addresses and ports pass through after a ServiceEntry is deleted with its rules.
import { expect, test } from "bun:test";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { buildCatalog } from "./embedded.ts";
import {
  allocateVirtualIps,
  RELEASED_ADDRESSES_MAX,
  REUSE_AFTER_MS,
  type Reservation,
  VIRTUAL_ADDRESSES_MAX,
} from "./virtual-addresses.ts";

const host = "api.example";
const resource = (kind: string, spec: object, group = "networking.istio.io") =>
  ({
    apiVersion: `${group}/v1`,
    kind,
    metadata: { name: "api", namespace: "default" },
    spec,
  }) as ResourceDocument;
const ports = [
  { number: 80, name: "http", protocol: "HTTP" },
  { number: 443, name: "https", protocol: "HTTPS" },
];
const entry = (more = {}) =>
  resource("ServiceEntry", { hosts: [host], resolution: "DNS", ports, ...more });
const tls = { mode: "SIMPLE" };
const rule = (trafficPolicy: object, to = host) =>
  resource("DestinationRule", { host: to, trafficPolicy });
const route = (to: string) =>
  resource("VirtualService", { hosts: [host], http: [{ route: [{ destination: { host: to } }] }] });
const httpRoute = resource(
  "HTTPRoute",
  {
    parentRefs: [{ kind: "ServiceEntry", name: "api" }],
    rules: [{ backendRefs: [{ name: "web" }] }],
  },
  "gateway.networking.k8s.io",
);
const web = resource(
  "Workload",
  { hosts: [], services: [{ name: "web", ports: [{ port: 80 }] }] },
  "ironmesh.dev",
);

function releasedAfter(...versions: ResourceDocument[][]) {
  const stored = new Map<number, Reservation>();
  return versions
    .map((resources) => {
      const built = buildCatalog({
        resources,
        reservations: [...stored.values()],
        hosts: [],
        discovered: [],
        nowMs: 0,
      });
      if (!built.ok) throw new Error(JSON.stringify(built.error));
      for (const row of built.value.reservationsChanged) stored.set(row.index, row);
      return built.value.released;
    })
    .at(-1);
}

test.each<[string, ResourceDocument[], number[]]>([
  ["rules without TLS", [entry(), route(host), rule({ tls: { mode: "DISABLE" } })], []],
  ["TLS for a wildcard", [entry(), rule({ tls }, "*.example")], [80, 443]],
  [
    "TLS for one port",
    [entry(), rule({ portLevelSettings: [{ port: { number: 80 }, tls }] })],
    [80],
  ],
  ["a route to a gateway", [entry(), route("egress")], [80, 443]],
  ["an HTTPRoute to a service", [entry(), httpRoute], [80, 443]],
  ["selected workloads", [entry({ workloadSelector: { labels: {} } })], [80, 443]],
  [
    "a service as its endpoint",
    [entry({ endpoints: [{ address: "web.default" }] }), web],
    [80, 443],
  ],
])("an entry with %s closes only what may have been encrypted", (_, resources, encryptedPorts) => {
  expect(releasedAfter([entry()], resources, [], [])).toEqual([
    { host, vip4: "240.240.0.1", vip6: "2001:2::1", encryptedPorts },
  ]);
});

test("a host that leaves its entry is released until it returns", () => {
  const versions = [[entry({ hosts: [host, "old.example"] })], [entry()]];
  expect(releasedAfter(...versions)).toMatchObject([{ host: "old.example" }]);
  expect(releasedAfter(...versions, ...versions.slice(0, 1))).toBeUndefined();
});

test("only the newest addresses stay released, and those are never reused", () => {
  const freed = Array.from({ length: RELEASED_ADDRESSES_MAX + 1 }, (_, at) => ({
    service: `${at}.example`,
    index: VIRTUAL_ADDRESSES_MAX - at,
    freedAtMs: at,
    encryptedPorts: [],
  }));
  const allocate = (...services: string[]) =>
    allocateVirtualIps(freed, services, 9 * REUSE_AFTER_MS);
  expect(allocate("a")).toMatchObject({ value: { changed: [{ index: VIRTUAL_ADDRESSES_MAX }] } });
  expect(allocate("a", "b").ok).toBe(false);
});
