// Counts the work of one change as its reads of stored resources and services, in two sizes of mesh.
import { expect, test } from "bun:test";
import { LARGE_MESHES, SMALL_MESH_UNITS_MAX, UNITS_MAX } from "#agent/api/session/deltas.ts";
import { ok } from "#agent/base/result.ts";
import { ANNOUNCED } from "#agent/policy/fail-closed/enforced-fields.ts";
import { sizeProblems } from "#registry/changes/version-skew.ts";
import { predict } from "#registry/replay/predict.ts";
import type { ReplayDeps } from "#registry/replay/replay-run.ts";
import { SqliteStore } from "#registry/store/sqlite.ts";
import { documentOf, PushedAgent, PushedMesh } from "#test/support/server/pushed-mesh.ts";

const NET = "networking.istio.io/v1";
const HOSTS = ["h0", "h1"];
const app = (i: number) => `app-${i}`;

const workload = (i: number) =>
  documentOf(
    "ironmesh.dev/v1/Workload",
    `shop/${app(i)}`,
    {
      hosts: [`h${Math.floor(i / 2)}`],
      serviceAccount: "app",
      process: { uid: 1_000 + i },
      services: [{ name: app(i), ports: [{ port: 80, targetPort: 8_000 + i, protocol: "HTTP" }] }],
    },
    { app: app(i) },
  );

const RULES = {
  AuthorizationPolicy: (i: number, revision: number) =>
    documentOf("security.istio.io/v1/AuthorizationPolicy", `shop/${app(i)}`, {
      selector: { matchLabels: { app: app(i) } },
      rules: [
        { from: [{ source: { principals: ["mesh.test/ns/shop/sa/app"] } }] },
        {
          from: [{ source: { namespaces: ["shop"] } }],
          to: [{ operation: { paths: [`/${revision}`] } }],
        },
      ],
    }),
  VirtualService: (i: number, revision: number) =>
    documentOf(`${NET}/VirtualService`, `shop/${app(i)}`, {
      hosts: [app(i)],
      http: [{ route: [{ destination: { host: app(i + 1) } }], timeout: `${10 + revision}s` }],
    }),
  DestinationRule: (i: number, revision: number) =>
    documentOf(`${NET}/DestinationRule`, `shop/${app(i)}`, {
      host: app(i),
      trafficPolicy: { connectionPool: { tcp: { maxConnections: 10 + revision } } },
    }),
};

const calls = [{ request: { method: "GET", path: "/" }, count: 1, perSecond: 1, idleMs: 0 }];
const own = {
  protocol: "http",
  workload: "shop/app-0",
  caller: "spiffe://mesh.test/ns/shop/sa/app",
  isTls: false,
};
const groups = [
  { connection: { ...own, side: "inbound", port: 8_000 }, calls },
  { connection: { ...own, side: "outbound", port: 80, service: "app-0.shop.mesh" }, calls },
];
const query = async () => ok({ groups, dropped: 0, overMs: 1_000 });
const replayDeps = {
  clock: { nowMs: () => 0 },
  hub: {
    sessionOf: (host: string) => (host === "h0" ? { query } : undefined),
    currentNumberOf: () => undefined,
  },
} as unknown as ReplayDeps;

async function meshOf(agents: readonly PushedAgent[]): Promise<PushedMesh> {
  const world = new PushedMesh(new SqliteStore({ path: ":memory:", epoch: 1 }), {
    predict: (change) => predict(change, replayDeps),
  });
  await world.mesh.open();
  for (const [i, host] of HOSTS.entries()) await world.join(host, ["shop/app"], `10.0.0.${i + 1}`);
  for (const agent of agents) agent.connect(world.hub);
  return world;
}

/** By the kind of the changed rule. */
async function readsOfChanges(size: number): Promise<Map<string, number>> {
  const world = await meshOf(HOSTS.map((host) => new PushedAgent(host)));
  const documents = Array.from({ length: size }, (_, i) => [
    workload(i),
    ...Object.values(RULES).map((rule) => rule(i, 0)),
  ]);
  expect((await world.apply(documents.flat())).ok).toBe(true);
  const change = async (document: object) => {
    const request = { documents: [document], user: "ann", predictsFor: ["admin" as const] };
    const plan = await world.mesh.apply({ ...request, isDryRun: true });
    expect(plan).toMatchObject({ value: { prediction: { replayed: 2, hasFailed: false } } });
    const planId = plan.ok ? plan.value.planId : undefined;
    expect((await world.mesh.apply({ ...request, isDryRun: false, planId })).ok).toBe(true);
    await world.settle();
  };
  for (const rule of Object.values(RULES)) await change(rule(0, 1)); // builds the indexes
  let reads = 0;
  const { resources = [], services = new Map() } = world.hub.latest?.facts ?? {};
  for (const row of [...resources, ...services.values()])
    for (const [name, value] of Object.entries(row))
      Object.defineProperty(row, name, { get: () => (++reads > 0 ? value : undefined) });
  const counts = new Map<string, number>();
  for (const [kind, rule] of Object.entries(RULES)) {
    reads = 0;
    await change(rule(0, 2));
    counts.set(kind, reads);
  }
  await world.store.close();
  return counts;
}

test("one changed rule reads about as much of a large mesh as of a small one", async () => {
  const [small, large] = [await readsOfChanges(80), await readsOfChanges(480)];
  // One read of each further Workload would exceed this.
  for (const [kind, reads] of small)
    expect({
      kind,
      isFlat: (large.get(kind) ?? 0) - reads < 400,
      reads,
      large: large.get(kind),
    }).toMatchObject({ kind, isFlat: true });
});

test("a mesh outgrows the previous release only when its agents are upgraded", async () => {
  const older = new PushedAgent("h1", {
    capabilities: ANNOUNCED.filter((one) => one !== LARGE_MESHES),
  });
  const { hub, store } = await meshOf([new PushedAgent("h0"), older]);
  const reasonFor = (before: number, after: number) =>
    sizeProblems(before, after, { hub, remote: undefined })[0]?.reason;
  expect(reasonFor(0, SMALL_MESH_UNITS_MAX)).toBeUndefined();
  expect(reasonFor(0, SMALL_MESH_UNITS_MAX + 1)).toContain("h1");
  expect(reasonFor(30_000, 30_000)).toBeUndefined();
  older.disconnect();
  expect(reasonFor(0, UNITS_MAX)).toBeUndefined();
  expect(reasonFor(0, UNITS_MAX + 1)).toContain(`more than ${UNITS_MAX}`);
  await store.close();
});
