// Compares `explain`, which compiles only a part of a host's configuration, with a compile of all of it.

import { expect, test } from "bun:test";
import fc from "fast-check";
import { compileWorkloadsOf } from "#agent/policy/compile/compile.ts";
import { PortAllocator, SlotAllocator } from "#agent/policy/compile/inputs/allocators.ts";
import type { Directory } from "#agent/policy/explain/directory.ts";
import { explainQuery } from "#agent/policy/explain/query.ts";
import { type Candidate, SLOTS_MAX } from "#registry/changes/compile-hosts.ts";
import { SqliteStore } from "#registry/store/sqlite.ts";
import { isFullTier } from "#test/support/base/full-tier.ts";
import { documentOf, PushedMesh } from "#test/support/server/pushed-mesh.ts";
import { meshDirectory } from "./explain-mesh.ts";

const [NET, SEC, OWN] = ["networking.istio.io/v1", "security.istio.io/v1", "ironmesh.dev/v1"];
const API = "gateway.networking.k8s.io";
const APPS = ["shop/cart", "shop/pay", "bank/cart", "bank/auth"];
const RUNS = isFullTier ? 100 : 10;

const workload = (ref: string, i: number) => {
  const name = ref.split("/")[1];
  const ports = [{ port: 80, targetPort: 8_000 + i, protocol: "HTTP" }];
  const spec = { hosts: [`h${i % 2}`], serviceAccount: "app", process: { uid: 1_000 + i } };
  return documentOf(
    `${OWN}/Workload`,
    ref,
    { ...spec, services: [{ name, ports }] },
    { app: name, tier: `t${i % 2}` },
  );
};
const provider = { service: "auth.bank.mesh", port: 80 };
const BASE = [
  ...APPS.map(workload),
  documentOf(`${OWN}/MeshConfig`, "istio-system/mesh", {
    extensionProviders: [{ name: "auth", envoyExtAuthzHttp: provider }],
  }),
  documentOf(
    `${OWN}/Workload`,
    "shop/door",
    { hosts: ["h0"], serviceAccount: "app", process: { agent: true } },
    { app: "door", [`${API}/gateway-name`]: "door" },
  ),
  documentOf(`${API}/v1/Gateway`, "shop/door", {
    gatewayClassName: "istio",
    listeners: [{ name: "in", port: 8_080, protocol: "HTTP" }],
  }),
];
const OPTIONAL = [
  documentOf(`${API}/v1/HTTPRoute`, "shop/in", {
    parentRefs: [{ name: "door" }],
    rules: [{ backendRefs: [{ name: "pay", port: 80 }] }],
  }),
  documentOf(`${NET}/Gateway`, "shop/gate", {
    selector: { app: "door" },
    servers: [{ port: { number: 8_081, name: "in", protocol: "HTTP" }, hosts: ["*"] }],
  }),
  documentOf(`${NET}/VirtualService`, "shop/gate", {
    hosts: ["*"],
    gateways: ["gate"],
    http: [{ route: [{ destination: { host: "cart" } }] }],
  }),
  documentOf(`${NET}/ServiceEntry`, "shop/entry", {
    hosts: ["entry.example.org"],
    ports: [{ number: 90, name: "http", protocol: "HTTP" }],
    resolution: "STATIC",
    location: "MESH_INTERNAL",
    workloadSelector: { labels: { tier: "t1" } },
  }),
  documentOf(`${NET}/Sidecar`, "shop/default", { egress: [{ hosts: ["./*"] }] }),
  documentOf(`${SEC}/PeerAuthentication`, "istio-system/default", { mtls: { mode: "STRICT" } }),
  documentOf(`${SEC}/PeerAuthentication`, "shop/cart", {
    selector: { matchLabels: { app: "cart" } },
    mtls: { mode: "PERMISSIVE" },
  }),
];
const TARGETS = [
  {},
  ...[{ app: "cart" }, { app: "door" }, { tier: "t1" }, { tier: "t0", app: "pay" }].map(
    (matchLabels) => ({ selector: { matchLabels } }),
  ),
  ...[
    { group: "", kind: "Service", name: "cart" },
    { group: "networking.istio.io", kind: "ServiceEntry", name: "entry" },
    { group: API, kind: "Gateway", name: "door" },
  ].map((ref) => ({ targetRefs: [ref] })),
];
const rules = [{ from: [{ source: { namespaces: ["bank"] } }] }];
const ACTIONS = [
  { rules },
  { action: "DENY", rules },
  {
    action: "CUSTOM",
    provider: { name: "auth" },
    rules: [{ to: [{ operation: { methods: ["GET"] } }] }],
  },
];
const policies = fc
  .array(
    fc.tuple(
      fc.constantFrom("shop", "bank", "istio-system"),
      fc.constantFrom(...TARGETS),
      fc.constantFrom(...ACTIONS),
    ),
    { maxLength: 8 },
  )
  .map((all) =>
    all.map(([namespace, target, action], i) =>
      documentOf(`${SEC}/AuthorizationPolicy`, `${namespace}/p${i}`, { ...target, ...action }),
    ),
  );

/** Calls `check` after each policy that the server accepts, so that it also meets updated indexes. */
const forEachVersion = (check: (version: Candidate) => void) =>
  fc.assert(
    fc.asyncProperty(fc.subarray(OPTIONAL), policies, async (optional, added) => {
      const world = new PushedMesh(new SqliteStore({ path: ":memory:", epoch: 1 }));
      await world.mesh.open();
      for (const i of [0, 1])
        await world.join(`h${i}`, ["shop/app", "bank/app"], `10.0.0.${i + 1}`);
      expect(await world.apply([...BASE, ...optional])).toMatchObject({ ok: true });
      for (const policy of added)
        if ((await world.apply([policy])).ok) check(world.mesh.published as Candidate);
    }),
    { numRuns: RUNS },
  );

function wholeDirectory({ publication, mesh, catalog }: Candidate): Directory {
  const compiled = new Map(
    publication.hosts.map((host) => [
      host.name,
      compileWorkloadsOf({
        ...publication.position,
        ...catalog,
        mesh,
        host,
        resources: publication.resourcesFor(host.name),
        slots: new SlotAllocator(0, SLOTS_MAX).draft(),
        ports: new PortAllocator().draft(),
      }),
    ]),
  );
  return {
    ...meshDirectory(publication, mesh),
    compiled: (host, { namespace, name }) => {
      const all = compiled.get(host);
      const workload = all?.workloads.find(
        (one) => one.namespace === namespace && one.name === name,
      );
      return all && workload && { ...all, workload };
    },
  };
}

test("`explain` gives the same result from a part of a host's configuration as from all of it", async () => {
  const targets = [
    ...[...APPS, "entry.example.org"].map((to) => ({ to })),
    { to: "shop/pay", port: 8_001 },
    ...[8_080, 8_081].map((port) => ({ to: "shop/door", port })),
  ];
  let explained = 0;
  await forEachVersion((version) => {
    const [part, whole] = [
      meshDirectory(version.publication, version.mesh),
      wholeDirectory(version),
    ];
    for (const from of ["shop/pay", "bank/cart", "plaintext"])
      for (const target of targets) {
        const result = explainQuery(part, { from, ...target });
        expect(result).toEqual(explainQuery(whole, { from, ...target }));
        explained += result.ok ? result.value.results.length : 0;
      }
  });
  expect(explained).toBeGreaterThan(0);
});
