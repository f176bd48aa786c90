// Tests the traffic history and its graph in virtual time: which reports are trusted, their
// retention, and the resulting figures.

import { beforeEach, describe, expect, test } from "bun:test";
import type { EdgeSample } from "#agent/api/messages/edge-report.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { hostIdentity } from "#agent/api/schema/spiffe.ts";
import {
  EDGES_FORMAT,
  type GraphView,
  INGRESS_CLIENTS,
  UNKNOWN,
} from "#agent/api/session/edges.ts";
import type { CatalogEndpoint } from "#agent/api/session/session.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { runAtOnce } from "#agent/io/slices.ts";
import { MeshIndex } from "#registry/model/mesh-index.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { bucketOf, rowSample, sample } from "#test/support/server/reporting-mesh.ts";
import { ROWS_PER_HOST_MAX } from "./breakdown-history.ts";
import { graphOf } from "./edge-graph.ts";
import { EDGES_MAX, EDGES_PER_HOST_MAX, EdgeHistory } from "./edge-history.ts";

const WORKLOADS = ["web", "shop", "shop-v2", "visitor"];
const HOSTS = { web: "vm1", shop: "vm2", "shop-v2": "vm3", visitor: "vm4" } as Record<
  string,
  string
>;
const SERVICES = ["shop.default.mesh", "web.default.mesh"];
const accountOf = (name: string): string => name.replace("-v2", "");

const documents: ResourceDocument[] = WORKLOADS.map((name) => ({
  apiVersion: "ironmesh.dev/v1",
  kind: "Workload",
  metadata: { name, namespace: "default", labels: { version: name.endsWith("v2") ? "v2" : "v1" } },
  spec: {
    hosts: [HOSTS[name]],
    serviceAccount: accountOf(name),
    process: name === "visitor" ? { agent: true } : { user: "nobody" },
    ...(name === "visitor" ? {} : { services: [{ name: accountOf(name), ports: [{ port: 80 }] }] }),
  },
}));
const endpoint = (workload: string): CatalogEndpoint => ({
  address: "10.0.0.1",
  host: HOSTS[workload] ?? "",
  workload,
  namespace: "default",
  serviceAccount: accountOf(workload),
  labels: { version: workload.endsWith("v2") ? "v2" : "v1" },
  weight: 1,
  ports: [],
  hasAgent: true,
});
const facts = new MeshIndex(
  {
    resources: documents.map((document) => ({ document, revision: 1 })),
    hosts: Object.entries(HOSTS).map(([name, host]) => ({
      name: host,
      serviceAccounts: [`default/${accountOf(name)}`],
      addresses: [],
      areAddressesPinned: false,
      joinedAtMs: 0,
      memberSinceMs: 0,
    })),
  },
  {
    services: SERVICES.map((host) => ({
      host,
      name: host.split(".")[0] ?? "",
      namespace: "default",
      vip4: "",
      vip6: "",
      ports: [],
    })),
    endpoints: new Map([
      ["shop.default.mesh", [endpoint("shop"), endpoint("shop-v2")]],
      ["web.default.mesh", [endpoint("web")]],
    ]),
  },
  "mesh.test",
);

const HOUR_MS = 3_600_000;
const shopV2 = {
  workload: "shop-v2",
  namespace: "default",
  identity: sample("shop", "web").source.identity,
};
let clock: VirtualClock;
let history: EdgeHistory;
beforeEach(() => {
  clock = new VirtualClock();
  clock.pass(HOUR_MS);
  history = new EdgeHistory({ clock, log: SILENT_LOG });
});

const report = (host: string, edges: readonly EdgeSample[], overMs = 5_000, omitted = 0): void => {
  clock.pass(5_000);
  history.onReport(host, { type: "edges", format: EDGES_FORMAT, overMs, edges, omitted }, facts);
};
const graph = (windowSeconds = 60, by: "service" | "workload" = "service"): GraphView =>
  runAtOnce(graphOf(history, facts, { nowMs: clock.wallMs(), windowSeconds, by }));

describe("a host's traffic report", () => {
  test("has ingress traffic only for its own gateways", () => {
    const ingress = (workload: string): EdgeSample => ({
      ...sample("web", "shop"),
      reporter: "destination",
      source: INGRESS_CLIENTS,
      destination: { workload, namespace: "default", identity: UNKNOWN },
      service: UNKNOWN,
    });
    report("vm1", [ingress("web"), ingress("visitor")]);
    report("vm4", [{ ...ingress("visitor"), service: "shop.default.mesh" }]);
    expect(graph().edges).toEqual([]);
    report("vm4", [ingress("visitor")]);
    expect(graph().edges.map(({ id }) => id)).toEqual([
      "external/ingress>workload/default/visitor>http",
    ]);
  });

  test("counts for its own workloads and for itself, at either end", () => {
    const byHost = sample(UNKNOWN, "shop");
    report("vm1", [
      sample("web", "shop"),
      { ...byHost, source: { ...byHost.source, identity: hostIdentity("mesh.test", "vm1") } },
      sample(UNKNOWN, "web", { reporter: "destination", security: "none" }),
    ]);
    expect(history.refused).toEqual({});
    clock.pass(10_000);
    expect(
      graph()
        .edges.map(({ source, destination, mtls }) => [source, destination, mtls])
        .sort(),
    ).toEqual([
      ["external/clients", "service/web.default.mesh", "none"],
      ["host/vm1", "service/shop.default.mesh", "all"],
      ["service/web.default.mesh", "service/shop.default.mesh", "all"],
    ]);
  });

  test.each<[string, Partial<EdgeSample>, string]>([
    [
      "for another host's workload",
      { source: sample("visitor", "web").source },
      "not_its_workload",
    ],
    [
      "as another host",
      {
        source: {
          workload: UNKNOWN,
          namespace: UNKNOWN,
          identity: hostIdentity("mesh.test", "vm2"),
        },
      },
      "not_its_workload",
    ],
    [
      "with an identity that is not its workload's",
      {
        source: {
          ...sample("web", "shop").source,
          identity: sample("shop", "web").source.identity,
        },
      },
      "not_its_workload",
    ],
    ["for another host's workload as destination", { reporter: "destination" }, "not_its_workload"],
    ["for an undeclared service", { service: "bank.default.mesh" }, "unknown_service"],
    [
      "as the destination of a service that it does not back",
      {
        reporter: "destination",
        destination: sample("shop", "web").destination,
      },
      "not_its_service",
    ],
    [
      "for a destination workload that does not back the service",
      { destination: sample("shop", "web").destination },
      "unknown_peer",
    ],
    [
      "for an endpoint with the wrong identity",
      {
        destination: {
          ...sample("web", "shop").destination,
          identity: "spiffe://mesh.test/ns/default/sa/bank",
        },
      },
      "unknown_peer",
    ],
  ])("is rejected and counted %s", (_what, parts, reason) => {
    report("vm1", [sample("web", "shop", parts)]);
    expect(history.refused).toEqual({ [reason]: 1 });
    expect([...history.records]).toEqual([]);
  });

  test("is rejected for a client with an unknown identity", () => {
    const source = {
      workload: UNKNOWN,
      namespace: "default",
      identity: "spiffe://mesh.test/ns/default/sa/ghost",
    };
    report("vm1", [sample(UNKNOWN, "web", { reporter: "destination", source })]);
    expect(history.refused).toEqual({ unknown_peer: 1 });
    clock.pass(60_000);
    expect(history.refused).toEqual({});
  });

  test("loses the name of a plaintext destination that is not in the mesh", () => {
    const destination = { workload: "made-up", namespace: "default", identity: UNKNOWN };
    report("vm1", [sample("web", "shop", { destination, security: "none" })]);
    expect([...history.records].map(({ facts: f }) => f.destination.workload)).toEqual([UNKNOWN]);
  });

  test("that comes too often is dropped and counted", () => {
    report("vm1", [sample("web", "shop")]);
    history.onReport(
      "vm1",
      {
        type: "edges",
        format: EDGES_FORMAT,
        overMs: 1,
        edges: [sample("web", "shop")],
        omitted: 0,
      },
      facts,
    );
    expect(history.refused).toEqual({ too_often: 1 });
  });
});

describe("the graph", () => {
  test("shows a steady rate as steady, however reports align with slots", () => {
    const rates = new Set<string>();
    for (let i = 0; i < 40; i++) {
      clock.pass(137);
      report("vm1", [sample("web", "shop", { requests: 51.37 })], 5_137);
      if (i > 13) rates.add(graph().edges[0]?.figures.requestsPerSecond.toFixed(3) ?? "none");
    }
    expect([...rates]).toEqual(["10.000"]);
  });

  test("uses the source's report where both ends reported, and otherwise the destination's", () => {
    const atDestination = { reporter: "destination", failed: 0 } as const;
    report("vm1", [
      sample("web", "shop", {
        failed: 300,
        failedResponses: [{ status: 503, flags: "UF", count: 300 }],
      }),
    ]);
    report("vm2", [sample("web", "shop", atDestination), sample("visitor", "shop", atDestination)]);
    clock.pass(10_000);
    const [failing, ok] = graph().edges;
    expect(failing).toMatchObject({ health: "failing", source: "service/web.default.mesh" });
    expect(failing?.figures.requests).toBe(600);
    expect(failing?.problem).toBe(
      "50 % failed, most by 503 UF (the endpoint could not be reached)",
    );
    expect(ok).toMatchObject({
      health: "ok",
      source: "workload/default/visitor",
      problem: undefined,
    });
  });

  test("sums versions by service, and separates them by workload", () => {
    report("vm1", [
      sample("web", "shop"),
      sample("web", "shop", {
        requests: 300,
        latencies: [[bucketOf(200), 300]],
        destination: shopV2,
        security: "none",
      }),
    ]);
    clock.pass(10_000);
    const [edge, ...more] = graph().edges;
    expect(more).toEqual([]);
    expect(edge).toMatchObject({ mtls: "some", figures: { requests: 900 } });
    expect(edge?.figures.p50Ms).toBeCloseTo(7, 1);
    expect(edge?.figures.p99Ms).toBeCloseTo(221, -1);
    expect(graph(60, "workload").edges.map(({ destination }) => destination)).toEqual([
      "workload/default/shop",
      "workload/default/shop-v2",
    ]);
    expect(graph().nodes.find(({ name }) => name === "shop")).toMatchObject({
      endpoints: 2,
      versions: ["v1", "v2"],
    });
  });

  test("shows every service, idle ones too, and an edge of the last hour as idle", () => {
    expect(graph().nodes.map(({ id, health }) => [id, health])).toEqual([
      ["service/shop.default.mesh", "idle"],
      ["service/web.default.mesh", "idle"],
    ]);
    report("vm1", [sample("web", "shop")]);
    clock.pass(120_000);
    expect(graph().edges).toMatchObject([
      { health: "idle", figures: { requests: 0, p50Ms: undefined } },
    ]);
    expect(graph(3_600).edges).toMatchObject([{ health: "ok", figures: { requests: 600 } }]);
    clock.pass(2 * HOUR_MS);
    report("vm1", []);
    expect(graph().edges).toEqual([]);
  });

  test("uses the destination's report of denied connections, since the client only sees them close", () => {
    const tcp = { protocol: "tcp", requests: 0, latencies: [], opened: 600 } as const;
    for (const broken of [0, 600]) {
      const denied = { ...tcp, failedResponses: [{ status: 403, flags: "-", count: 600 }] };
      report("vm1", [sample("web", "shop", { ...tcp, broken })]);
      report("vm2", [sample("web", "shop", { ...denied, reporter: "destination" })]);
      clock.pass(10_000);
      expect(graph().edges).toMatchObject([
        {
          health: "degraded",
          figures: { successRatio: undefined, refusedRatio: 1 },
          problem: "100 % of new connections refused by policy",
          explain: { from: "web.default.mesh", to: "shop.default.mesh" },
        },
      ]);
      clock.pass(120_000);
    }
  });

  test("counts a denied connection once if its client runs on two hosts", () => {
    const tcp = { protocol: "tcp", requests: 0, latencies: [], opened: 300, resets: 300 } as const;
    const calls = sample("shop", "web", tcp);
    report("vm2", [calls]);
    report("vm3", [{ ...calls, source: { ...calls.source, workload: "shop-v2" } }]);
    const denied = { opened: 600, denied: 600, resets: 0, reporter: "destination" } as const;
    report("vm1", [{ ...calls, ...denied }]);
    clock.pass(10_000);
    expect(graph().edges).toMatchObject([
      {
        figures: { refusedRatio: 1, connections: { reset: 0 } },
        problem: "100 % of new connections refused by policy",
      },
    ]);
  });

  test("rates policy denials as degraded, and broken connections as failing", () => {
    const refused = { failedResponses: [{ status: 403, flags: "-", count: 600 }] };
    const broken = {
      protocol: "tcp",
      requests: 0,
      opened: 10,
      broken: 4,
      failedDials: 4,
      latencies: [],
    } as const;
    report("vm1", [sample("web", "shop", refused), sample("web", "shop", broken)]);
    clock.pass(10_000);
    expect(graph().edges.map(({ health, problem }) => [health, problem])).toEqual([
      ["failing", "40 % of new connections failed"],
      ["degraded", "100 % refused, most by 403 (a policy, or the app)"],
    ]);
  });
});

describe("bounds", () => {
  const many = (count: number, offset = 0) =>
    Array.from({ length: count }, (_, i) =>
      sample("web", "shop", {
        protocol: i % 2 === 0 ? "http" : "tcp",
        destination: { ...shopV2, namespace: `n${i + offset}` },
      }),
    );
  /** Facts in which every workload exists. */
  const permissiveFacts = Object.assign(Object.create(facts) as MeshIndex, {
    servicesOf: () => SERVICES,
    expectedStatusesOf: () => undefined,
    workload: () => ({
      identity: shopV2.identity,
      hosts: { has: () => true },
      services: SERVICES,
      labels: {},
    }),
  });
  const flood = (host: string, edges: readonly EdgeSample[], afterMs = 5_000): void => {
    clock.pass(afterMs);
    const own = edges.map((edge) => ({
      ...edge,
      source: { ...edge.source, identity: shopV2.identity },
    }));
    history.onReport(
      host,
      { type: "edges", format: EDGES_FORMAT, overMs: 5_000, edges: own, omitted: 0 },
      permissiveFacts,
    );
  };

  test("one host's edges are bounded, and the excess is counted", () => {
    flood("vm1", many(EDGES_PER_HOST_MAX));
    flood("vm1", many(5, EDGES_PER_HOST_MAX));
    expect([...history.records]).toHaveLength(EDGES_PER_HOST_MAX);
    expect(history.refused).toEqual({ too_many_edges: 5 });
  });

  test("a full history evicts the edge that was idle for longest, and reports the eviction", () => {
    const hosts = EDGES_MAX / EDGES_PER_HOST_MAX;
    for (let i = 0; i < hosts; i++) flood(`h${i}`, many(EDGES_PER_HOST_MAX));
    flood("h0", many(1));
    flood("late", many(1));
    expect([...history.records]).toHaveLength(EDGES_MAX);
    expect(history.evicted).toBe(1);
    expect([...history.records].filter(({ host }) => host === "h0")).toHaveLength(
      EDGES_PER_HOST_MAX - 1,
    );
    expect(graph().notes).toMatchObject({ evicted: 1 });
  });

  test("a history that is full of live edges keeps them, and counts the rest as omitted", () => {
    const edges = many(EDGES_PER_HOST_MAX);
    for (let i = 0; i <= EDGES_MAX / EDGES_PER_HOST_MAX; i++) flood(`h${i}`, edges, 1);
    expect([history.evicted, [...history.records].length]).toEqual([0, EDGES_MAX]);
    expect(history.omitted).toBe(edges.reduce((sum, one) => sum + one.requests + one.opened, 0));
    flood(
      "late",
      many(1).map((edge) => ({ ...edge, failed: 1 })),
      1,
    );
    expect([...history.records].at(-1)?.host).toBe("late");
  });

  test("traffic that agents omitted from their reports is summed", () => {
    report("vm1", [], 5_000, 7);
    report("vm1", [], 5_000, 3);
    expect(graph().notes).toEqual({ omitted: 10, evicted: 0, refused: {} });
  });
});

describe("a host's breakdown", () => {
  const edge = sample("web", "shop");
  const namesAfter = (
    host: string,
    breakdown: ReturnType<typeof rowSample>[],
    edges = [edge],
  ): string[] => {
    clock.pass(5_000);
    history.onReport(
      host,
      { type: "edges", format: EDGES_FORMAT, overMs: 5_000, edges, breakdown, omitted: 0 },
      facts,
    );
    return [...history.breakdown.rows].map(({ key }) => key.name);
  };

  test("needs an accepted edge to the service, and loses invented names", () => {
    const rows = [
      rowSample(edge, "version", "v2"),
      rowSample(edge, "version", "v9"),
      rowSample(edge, "endpoint", "10.9.9.9:80"),
      rowSample(edge, "route", "default/none:0"),
      rowSample(edge, "route", "default/shop:\x1b[2J"),
    ];
    expect(namesAfter("vm4", rows)).toEqual([]);
    expect(namesAfter("vm1", rows)).toEqual(["v2", "(other)", "(other)", "(other)"]);
  });

  test("cannot displace another host's rows, and expires", () => {
    const flood = Array.from({ length: 6_000 }, (_, i) =>
      rowSample(edge, "route", `default/shop:${i}`),
    );
    expect(namesAfter("vm1", flood)).toHaveLength(ROWS_PER_HOST_MAX);
    const v1 = [rowSample(edge, "version", "v1")];
    expect(namesAfter("vm4", v1, [sample("visitor", "shop")])).toContain("v1");
    clock.pass(2 * HOUR_MS);
    expect(namesAfter("vm1", v1)).toEqual(["v1"]);
  });
});

test("a workload's failed attempts count only while their client reports no calls", () => {
  const failedResponses = [{ status: 503, flags: "UF", count: 600 }];
  report("vm3", [
    sample("web", "shop", { reporter: "destination", destination: shopV2, failedResponses }),
  ]);
  clock.pass(10_000);
  expect(graph().edges).toMatchObject([{ figures: { requests: 600, successRatio: 0 } }]);
  report("vm1", [sample("web", "shop")]);
  clock.pass(10_000);
  expect(graph().edges).toMatchObject([{ figures: { requests: 600, successRatio: 1 } }]);
});

test("a destination's report names a shared service account, unless the host shows the workload", () => {
  const known = sample("shop", "web", { reporter: "destination" });
  report("vm1", [known, { ...known, source: { ...known.source, workload: UNKNOWN } }]);
  clock.pass(10_000);
  const clients = (by: "service" | "workload") =>
    graph(60, by)
      .edges.map(({ source }) => source)
      .sort();
  expect(clients("workload")).toEqual([
    `identity/${known.source.identity}`,
    "workload/default/shop",
  ]);
  expect(clients("service")).toEqual(["service/shop.default.mesh"]);
});
