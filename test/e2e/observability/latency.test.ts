// Tests `stat` and `tap` with real agents and mesh-unaware apps: a 90/10 canary, the phases of a slow
// request, and a delay that makes an edge slow.

import { beforeAll, expect } from "bun:test";
import type { BreakdownRow } from "#agent/api/session/breakdown.ts";
import type { EdgeView } from "#agent/api/session/edges.ts";
import type { Mesh } from "#test/e2e/support/mesh.ts";
import { UID, VERSIONS } from "#test/e2e/support/ports.ts";
import { sharedMesh } from "#test/e2e/support/shared-mesh.ts";
import { testIf } from "#test/support/base/test-if.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";

const can = await canRun("latency");
const test = testIf(can);
const APPS = [
  ["v1", UID.versionOne, VERSIONS.one],
  ["v2", UID.versionTwo, VERSIONS.two],
] as const;
let mesh: Mesh;
let loadSinceMs = 0;

const WORKLOADS = APPS.map(
  ([version, uid, port]) => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: shop-${version}, labels: { app: shop, version: ${version} } }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${uid} }
  services: [{ name: shop, ports: [{ port: 80, targetPort: ${port}, protocol: HTTP }] }]
---`,
);
const SHOP = `${WORKLOADS.join("")}
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: shop }
spec:
  host: shop
  subsets: [{ name: v1, labels: { version: v1 } }, { name: v2, labels: { version: v2 } }]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: shop }
spec:
  hosts: [shop]
  http:
    - name: canary
      route:
        - { destination: { host: shop, subset: v1 }, weight: 90 }
        - { destination: { host: shop, subset: v2 }, weight: 10 }
---
apiVersion: extensions.istio.io/v1alpha1
kind: TrafficExtension
metadata: { name: busy }
spec:
  selector: { matchLabels: { app: shop } }
  lua: { inlineCode: 'function envoy_on_request(h) for i = 1, 40000 do end end' }
`;

async function respondAfter(ms: number): Promise<void> {
  for (const [, uid, port] of APPS) {
    const curl = [
      "curl",
      "-sfXPUT",
      "-d",
      JSON.stringify({ failing: 0, ms }),
      `http://127.0.0.1:${port}/`,
    ];
    await eventually(
      "the app responds",
      async () => (await mesh.hosts.run("b", curl, { uid })).code === 0,
    );
  }
}

const stat = async (
  window: string,
): Promise<{ breakdown: BreakdownRow[]; slowEdges: EdgeView[] }> =>
  JSON.parse(await mesh.meshctl("stat", "shop", "-w", window, "-o", "json"));

beforeAll(async () => {
  if (!can) return;
  mesh = await sharedMesh();
  const program = await mesh.hosts.nodeProgram(
    new URL("../programs/two-versions.ts", import.meta.url).pathname,
  );
  for (const [version, uid, port] of APPS)
    mesh.hosts.spawn("b", ["node", program, "serve", version, `${port}`], { uid, log: version });
  await respondAfter(12);
  await mesh.apply(SHOP);
  const { vip4 } = await mesh.vipOf("shop.default.mesh");
  mesh.hosts.spawn("a", ["node", program, "ask", vip4, "80", "100000", "4", "shop"], {
    uid: UID.client,
    log: "load",
  });
  loadSinceMs = Date.now();
});

test("stat shows a 90/10 canary by endpoint, route and version", async () => {
  const rows = await eventually(
    "1,000 requests are reported",
    async () => {
      const { breakdown } = await stat("5m");
      return breakdown.some(({ figures }) => figures.requests >= 1_000) && breakdown;
    },
    60_000,
  );
  expect(
    rows.map(({ by, name, version, share }) => `${by} ${version ?? name} ${share.toFixed(1)}`),
  ).toEqual([
    "endpoint v1 0.9",
    "endpoint v2 0.1",
    "route default/shop:canary 1.0",
    "version v1 0.9",
    "version v2 0.1",
  ]);
});

test("a tap of the clients shows the destination's app and plug-in, and the network", async () => {
  const lines = await mesh.meshctl("tap", "shop", "--callers", "--count", "40");
  expect(lines).toMatch(/ plugins=[\d.]+ms network=[\d.]+ms app=\d\d[\d.]*ms/);
});

test("a delay makes the edge slow", async () => {
  // A baseline begins at the end of a minute.
  await Bun.sleep(Math.max(0, Math.ceil((loadSinceMs + 5_000) / 60_000) * 60_000 - Date.now()));
  await respondAfter(700);
  const edge = await eventually(
    "the edge is slow",
    async () => (await stat("10s")).slowEdges[0],
    60_000,
  );
  expect(edge.problem).toMatch(/^responses are slow: their p95 is now [\d.]+ m?s, usually \d+ ms$/);
});
