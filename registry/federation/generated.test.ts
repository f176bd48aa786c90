// Generated meshes: one exports, the other imports, and both compile as their agents would. A call
// follows the importer's route to the exporter's host, and an independent model judges the verdict.
import { expect, test } from "bun:test";
import fc from "fast-check";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { type PartnerExports, partnerLabel } from "#agent/api/security/federation.ts";
import { writeServerName } from "#agent/api/session/mesh-wire.ts";
import { UNIT_BYTES_MAX } from "#agent/api/session/session.ts";
import { authorizeConnection } from "#agent/policy/authz/authorize.ts";
import { reachedPort } from "#agent/policy/authz/clauses.ts";
import { compile } from "#agent/policy/compile/compile.ts";
import { PortAllocator, SlotAllocator } from "#agent/policy/compile/inputs/allocators.ts";
import { Tables } from "#agent/policy/lookup/tables.ts";
import { buildCatalog } from "#registry/catalog/embedded.ts";
import { MeshIndex } from "#registry/model/mesh-index.ts";
import { partnersIn } from "#registry/model/partners.ts";
import type { HostRecord } from "#registry/store/store.ts";
import { exportsTo } from "./exports.ts";
import { boundedImports, IMPORTED_NAMES_MAX, partnerExports } from "./imports.ts";

const PARTNERS = ["acme", "acme.example"] as const;
const SERVICES = ["billing", "ledger", "audit"] as const;
/** `audit` shares the port of `billing`. */
const PORTS = { billing: 7001, ledger: 7002, audit: 7001 };
const HOST = { name: "vm-1", addresses: ["10.0.0.1"], serviceAccounts: ["shop/billing"] };
const idOf = (partner: string) => `${partner.length}`.padStart(12, "0");

const resource = (kind: string, name: string, namespace: string, spec: object, status?: object) =>
  ({
    apiVersion: kind === "AuthorizationPolicy" ? "security.istio.io/v1" : "ironmesh.dev/v1",
    kind,
    metadata: { name, namespace },
    spec,
    status,
  }) as ResourceDocument;

const WORKLOAD = resource("Workload", "billing", "shop", {
  hosts: ["vm-1"],
  serviceAccount: "billing",
  process: { user: "billing" },
  services: SERVICES.map((name) => ({ name, ports: [{ port: PORTS[name], protocol: "TCP" }] })),
});

const trustDomain = (name: string, exports: readonly string[], services?: unknown) =>
  resource(
    "TrustDomain",
    name,
    "istio-system",
    { servers: ["https://a"], trustDomain: "mesh.local", exports },
    { id: idOf(name), roots: [], rootsSinceMs: 0, imported: services && { services } },
  );

function compiled(resources: ResourceDocument[]) {
  const catalog = buildCatalog({
    resources,
    hosts: [HOST],
    reservations: [],
    discovered: [],
    nowMs: 0,
  });
  if (!catalog.ok) throw new Error(JSON.stringify(catalog.error));
  const { snapshot, problems } = compile({
    epoch: 1,
    version: 1,
    mesh: { trustDomain: "mesh.local", rootNamespace: "istio-system", outboundPolicy: "allow_any" },
    host: HOST,
    resources,
    ...catalog.value,
    slots: new SlotAllocator(16, 100_000).draft(),
    ports: new PortAllocator().draft(),
  });
  expect(problems.filter(({ severity }) => severity === "error")).toEqual([]);
  const rows = resources.map((document) => ({ document, revision: 0 }));
  const state = { resources: rows, hosts: [HOST as unknown as HostRecord] };
  return { snapshot, facts: new MeshIndex(state, catalog.value, "mesh.local") };
}

/** Each source, with the partners whose `shop/web` it admits in an ALLOW, and matches in a DENY. */
const SOURCES: readonly [source: object, admits: readonly string[], denies: readonly string[]][] = [
  [{ principals: ["*"] }, [], PARTNERS],
  [{ principals: ["*/ns/shop/sa/web"] }, [], PARTNERS],
  [{ principals: ["acme*"] }, [], PARTNERS],
  [{ principals: ["mesh.local/ns/shop/sa/web", "cluster.local/ns/shop/sa/web"] }, [], []],
  [{ notPrincipals: ["mesh.local/ns/other/sa/x"] }, [], PARTNERS],
  [{ namespaces: ["shop"] }, [], []],
  [{ namespaces: ["*"] }, [], []],
  [{ notNamespaces: ["shop"] }, [], PARTNERS],
  [{ serviceAccounts: ["shop/web"] }, [], []],
  [{ ipBlocks: ["0.0.0.0/0"] }, [], PARTNERS],
  [{ trustDomains: ["*"] }, [], PARTNERS],
  [{ notTrustDomains: ["mesh.local"] }, [], PARTNERS],
  [{ trustDomains: ["acme"] }, ["acme"], ["acme"]],
  [{ trustDomains: ["acme"], namespaces: ["shop"] }, ["acme"], ["acme"]],
  [{ trustDomains: ["acme"], namespaces: ["other"] }, [], []],
  [{ principals: ["acme/*"] }, ["acme"], ["acme"]],
  [{ principals: ["acme/ns/shop/sa/other", "*"] }, [], PARTNERS],
  [{ principals: ["acme/ns/shop/sa/web"] }, ["acme"], ["acme"]],
  [{ principals: ["acme.example/ns/shop/*"] }, ["acme.example"], ["acme.example"]],
];

const policy = fc.record({
  action: fc.constantFrom("ALLOW", "ALLOW", "DENY"),
  /** An empty list stands for a rule without `from`. */
  from: fc.array(fc.constantFrom(...SOURCES), { maxLength: 2 }),
});

test("a partner reaches exactly the services that are exported to it and that a policy opens to it", () => {
  const exported = fc.tuple(...PARTNERS.map(() => fc.subarray([...SERVICES])));
  const property = fc.property(exported, fc.array(policy, { maxLength: 3 }), (lists, policies) => {
    const resources = [
      WORKLOAD,
      ...PARTNERS.map((name, i) => trustDomain(name, lists[i]?.map((one) => `${one}.shop`) ?? [])),
      ...policies.map(({ action, from }, i) =>
        resource("AuthorizationPolicy", `p${i}`, "shop", {
          action,
          rules: [from.length === 0 ? {} : { from: from.map(([source]) => ({ source })) }],
        }),
      ),
    ];
    const { snapshot, facts } = compiled(resources);
    const tables = new Tables(snapshot);
    for (const [i, partner] of partnersIn(resources).entries()) {
      const listed = partnerExports.shape.services.parse(exportsTo(partner, facts, []).services);
      const { services } = boundedImports("home", listed, { allocations: [] }, 0);
      // The importer has the same Workload on a host of the same name.
      const importer = compiled([WORKLOAD, trustDomain("home", [], services)]).snapshot;
      const routes = importer.endpoints.flatMap(({ mesh }) => (mesh?.partner ? mesh : []));
      expect(
        routes.every(({ serverName }) => !new Tables(importer).inboundByServerName(serverName)),
      ).toBe(true);
      const matches = (action: string, column: 1 | 2) =>
        policies.some(
          (one) =>
            one.action === action &&
            (one.from.some((row) => row[column].includes(partner.name)) ||
              (action === "DENY" && one.from.length === 0)),
        );
      for (const service of SERVICES) {
        const host = partnerLabel(idOf(partner.name), "vm-1");
        const name = {
          port: PORTS[service],
          service,
          workload: "billing",
          namespace: "shop",
          host,
        };
        const at = tables.inboundByServerName(writeServerName(name));
        const isExported = lists[i]?.includes(service) === true;
        expect(routes.some(({ serverName }) => serverName === writeServerName(name))).toBe(
          isExported,
        );
        expect(at !== undefined).toBe(isExported);
        const { authorization } = snapshot.workloads[0] ?? {};
        if (at === undefined || authorization === undefined) continue;
        const caller = { identity: `spiffe://${partner.name}/ns/shop/sa/web`, address: "10.9.9.9" };
        expect(authorizeConnection(authorization, caller, reachedPort(at.port)).allowed).toBe(
          matches("ALLOW", 1) && !matches("DENY", 2),
        );
      }
    }
  });
  const all = [[...SERVICES], [...SERVICES]];
  const everyone = { action: "ALLOW", from: SOURCES.filter(([, admits]) => admits.length > 0) };
  const examples = SOURCES.flatMap((row) => [
    [all, [{ action: "ALLOW", from: [row] }]],
    [all, [{ action: "DENY", from: [row] }, everyone]],
  ]);
  fc.assert(property, { numRuns: 120, examples: examples as never });
});

const endpoint = (host: string, address: string, ports: readonly number[]) => ({
  workload: "w".repeat(63),
  serviceAccount: "s".repeat(253),
  host,
  addresses: Array.from({ length: 8 }, () => ({ address, port: 15008 })),
  weight: 1,
  labels: { app: "a".repeat(63), version: "v".repeat(63) },
  ports: ports.map((port) => ({ port, targetPort: port })),
});

test("a hostile list of exports fits into a unit, compiles, and names only dialable addresses", () => {
  const service = fc.record({
    name: fc.constantFrom("billing", "a", "b", "c".repeat(63)),
    ports: fc.array(fc.integer({ min: 1, max: 50 }), { maxLength: 60 }),
    protocol: fc.constantFrom("", "HTTP", "UDP", "TLS", "GRPC"),
    count: fc.constantFrom(0, 1, 1_200),
    address: fc.constantFrom(
      ...["10.0.0.1", "2001:db8:1111:2222:3333:4444:5555:6666"],
      ...["127.0.0.1", "169.254.0.9", "240.240.0.1", "unix:///run/x", "example.com"],
    ),
  });
  const property = fc.property(fc.array(service, { maxLength: 5 }), (generated) => {
    const listed = generated.map(({ name, ports, protocol, count, address }) => ({
      name,
      namespace: "shop",
      ports: ports.map((port) => ({ port, name: "", protocol })),
      endpoints: Array.from({ length: count }, (_, i) =>
        endpoint(partnerLabel(idOf("a"), `${i}`), address, ports),
      ),
    }));
    const { services } = boundedImports(
      "acme",
      partnerExports.shape.services.parse(listed),
      { allocations: [] },
      0,
    );
    const document = trustDomain("acme", [], services);
    // The rest is for 16 roots in the spec, and 16 in the status.
    expect(JSON.stringify(document).length).toBeLessThan(UNIT_BYTES_MAX - 300_000);
    const { endpoints } = compiled([document]).snapshot;
    expect(endpoints.filter(({ mesh }) => mesh?.partner !== "acme")).toEqual([]);
    const dialled = endpoints.flatMap(({ mesh }) => mesh?.gateways ?? []);
    expect(dialled.filter(({ address }) => !/^(?:10\.|2001:db8)/.test(address))).toEqual([]);
  });
  const largest = { name: "a", protocol: "", count: 1_200, address: "10.0.0.1" } as const;
  fc.assert(property, { numRuns: 15, examples: [[[{ ...largest, ports: [1] }]]] });
});

test("a partner cannot name a member's host, or use up the virtual IPs", () => {
  const listing = (host: string): PartnerExports["services"] => [
    { name: "new", namespace: "shop", ports: [], endpoints: [endpoint(host, "10.0.0.1", [])] },
  ];
  expect(partnerExports.shape.services.safeParse(listing("vm-1")).success).toBe(false);
  const allocations = Array.from({ length: IMPORTED_NAMES_MAX }, (_, index) => ({
    service: `old-${index}.shop.acme.partner`,
    index,
    freedAtMs: 0,
  }));
  const countAt = (partner: string, nowMs: number) =>
    boundedImports(partner, listing(partnerLabel(idOf("a"), "b")), { allocations }, nowMs).services
      .length;
  expect([countAt("acme", 1), countAt("other", 1), countAt("acme", 2 * 86_400_000)]).toEqual([
    0, 1, 1,
  ]);
});
