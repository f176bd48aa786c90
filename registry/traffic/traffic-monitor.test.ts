// Sends agents' reports to one server, and reads the problems at another, on a virtual clock.
import { describe, expect, test } from "bun:test";
import type { EdgeSample } from "#agent/api/messages/edge-report.ts";
import { EDGES_FORMAT, UNKNOWN } from "#agent/api/session/edges.ts";
import { SeededRandom } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { topic } from "#registry/http/peers.ts";
import { MeshIndex } from "#registry/model/mesh-index.ts";
import { LinkedServers } from "#test/support/server/linked-servers.ts";
import { sample, TRUST_DOMAIN } from "#test/support/server/reporting-mesh.ts";
import { graphOf } from "./edge-graph.ts";
import { EdgeHistory } from "./edge-history.ts";
import { MeshTraffic } from "./mesh-traffic.ts";
import { TrafficMonitor } from "./traffic-monitor.ts";
import { trafficShareOf, windowShape } from "./traffic-share.ts";

const NAMES = ["web", "shop", "other"];
const workloads = NAMES.map((name) => ({
  apiVersion: "ironmesh.dev/v1",
  kind: "Workload",
  metadata: { name, namespace: "default" },
  spec: {
    hosts: ["vm1"],
    serviceAccount: name,
    process: { user: name },
    services: [{ name, ports: [{ port: 80 }] }],
  },
}));
const index = new MeshIndex(
  {
    resources: workloads.map((document) => ({ revision: 1, document })),
    hosts: [
      {
        name: "vm1",
        serviceAccounts: NAMES.map((name) => `default/${name}`),
        addresses: [],
        areAddressesPinned: false,
        joinedAtMs: 0,
        memberSinceMs: 0,
      },
    ],
  },
  {
    services: NAMES.map((name) => ({
      host: `${name}.default.mesh`,
      name,
      namespace: "default",
      vip4: "",
      vip6: "",
      ports: [],
    })),
    endpoints: new Map(),
  },
  TRUST_DOMAIN,
);

type Traffic = readonly EdgeSample[];

async function startMesh() {
  const link = new LinkedServers();
  const { clock } = link;
  const hub = { connectedHosts: [], recordOf: () => ({}) };
  const deps = { clock, timers: clock, log: SILENT_LOG, facts: () => index, hub };
  const remote = new EdgeHistory(deps);
  const connected = ["vm1"];
  link.serve("a", {
    traffic: topic(windowShape, (window) => trafficShareOf(remote, connected, window)),
  });
  const traffic = new MeshTraffic({
    ...deps,
    edges: new EdgeHistory(deps),
    others: link.othersOf("b"),
    series: { recordMinute: () => {} },
  });
  const monitor = new TrafficMonitor({ ...deps, traffic });
  monitor.changes.record(workloads, 0);
  monitor.start();
  await link.pass(2); // so that each report spans two slots
  return {
    monitor,
    connected,
    deleteWorkload: (name: string) =>
      monitor.changes.record(
        workloads.filter(({ metadata }) => metadata.name !== name),
        clock.wallMs() - 5_000, // at the start of the next report's period
      ),
    graph: async () =>
      monitor.outages.mark(
        graphOf(await traffic.lastMinute(), index, {
          nowMs: clock.wallMs(),
          windowSeconds: 60,
          by: "service",
        }),
      ),
    /** Returns the codes of all problems that appeared meanwhile. */
    async run(seconds: number, next: Traffic | ((second: number) => Traffic)): Promise<string[]> {
      const codes = new Set<string>();
      for (let second = 0; second < seconds; second += 5) {
        const edges = typeof next === "function" ? next(second) : next;
        remote.onReport(
          "vm1",
          { type: "edges", format: EDGES_FORMAT, overMs: 5_000, edges, omitted: 0 },
          index,
        );
        await link.pass(5);
        for (const { code } of monitor.outages.problems) codes.add(code);
      }
      expect(remote.refused).toEqual({});
      return [...codes];
    },
  };
}

const http = (good: number, status = 500, count = 0): Traffic => [
  sample("web", "shop", {
    requests: good + count,
    failed: status >= 500 ? count : 0,
    failedResponses: [{ status, flags: status === 0 ? "DC" : "-", count }],
  }),
];
const tcp = (counts: Partial<EdgeSample>, source = "web"): Traffic => [
  sample(source, "shop", { protocol: "tcp", requests: 0, ...counts }),
];
const udp = (sentBytes: number) =>
  tcp({ protocol: "udp", opened: 1, receivedBytes: 500, sentBytes });
const POOL = { responses: 50_000, sentBytes: 1e6, receivedBytes: 1e6 };
const FAILED_DIALS = { opened: 5, broken: 5, failedDials: 5 };
const connecting = tcp({ ...POOL, opened: 5 });
const atServer = (counts: Partial<EdgeSample>) => [
  ...connecting,
  ...tcp({ ...POOL, reporter: "destination", ...counts }),
];

describe("an outage is reported after five reports, lasts, and ends after three good ones", () => {
  test.each<[string, string, Traffic, Traffic, boolean]>([
    ["an app returns 500", "failing", http(50), http(0, 500, 50), false],
    ["a quiet app returns 500", "failing", http(1), http(0, 500, 1), false],
    ["a fifth of the requests fail", "failing", http(50), http(40, 503, 10), false],
    ["a frozen app's clients give up", "unanswered", http(50), http(0, 0, 2), false],
    ["one of two replicas is frozen", "unanswered", http(50), http(5, 0, 5), false],
    [
      "dials fail beside a busy pool",
      "failing",
      connecting,
      tcp({ ...POOL, ...FAILED_DIALS }),
      false,
    ],
    [
      "only the server's agent sees dials fail",
      "failing",
      connecting,
      atServer(FAILED_DIALS),
      false,
    ],
    [
      "dials are denied beside a busy pool",
      "denied",
      connecting,
      atServer({ opened: 5, failedResponses: [{ status: 403, flags: "-", count: 5 }] }),
      false,
    ],
    ["dials stop beside a busy pool after a change", "stopped", connecting, tcp(POOL), true],
    ["a database is frozen", "unanswered", tcp(POOL), tcp({ stalls: 5 }), false],
    ["a UDP server is dead", "unanswered", udp(500), udp(0), false],
    ["a client is denied", "denied", http(50), http(0, 403, 50), false],
    ["a change limits most requests", "denied", http(50), http(5, 429, 45), true],
    ["all requests get 404", "rejected", http(50), http(0, 404, 50), false],
    ["a change breaks one route", "rejected", http(50), http(35, 404, 15), true],
    ["a change ends the traffic", "stopped", http(50), [], true],
  ])("%s", async (_name, cause, healthy, broken, hasChange) => {
    const mesh = await startMesh();
    expect(await mesh.run(70, healthy)).toEqual([]);
    if (hasChange) mesh.deleteWorkload("shop");
    for (const seconds of [25, 400]) {
      await mesh.run(seconds, broken);
      const place = `default/web → default/shop (${healthy[0]?.protocol})`;
      expect(mesh.monitor.outages.problems).toMatchObject([
        { severity: "error", code: `traffic_${cause}`, place },
      ]);
      const { edges, nodes } = await mesh.graph();
      for (const view of [edges[0], nodes.find(({ name }) => name === "shop")]) {
        expect(view?.health).toMatch(/failing|degraded/);
        expect(view?.figures.successRatio).not.toBe(1);
      }
    }
    await mesh.run(15, healthy);
    expect(mesh.monitor.outages.problems).toEqual([]);
  });
});

describe("an hour of healthy traffic raises no alarm", () => {
  const random = new SeededRandom(67);
  const draw = (trials: number, percent: number) =>
    Array.from({ length: trials }).filter(() => random.unit() * 100 < percent).length;
  test.each<[string, (second: number) => Traffic]>([
    ["batch jobs", (second) => (second % 700 < 400 ? http(500) : [])],
    ["random bursts", () => http(100 * draw(1, 70))],
    ["1 % of errors on a quiet edge", () => http(draw(10, 30), 500, draw(3, 1))],
    ["a scanner beside a batch job", (second) => http(second % 300 < 100 ? 500 : 0, 404, 20)],
    ["a scan beside steady clients", (second) => http(50, 404, second % 300 > 200 ? 900 : 0)],
    [
      "a scan at the end of a job",
      (second) => http(second % 300 < 100 ? 50 : 0, 404, second % 300 === 105 ? 40 : 0),
    ],
    ["a port scan", () => tcp({ ...FAILED_DIALS, reporter: "destination" }, UNKNOWN)],
    ["a client that is always denied", () => http(0, 403, 50)],
    ["a quota that runs out", (second) => (second % 120 < 80 ? http(50) : http(0, 429, 50))],
    ["a queue that runs empty", (second) => tcp(second % 300 < 100 ? POOL : { receivedBytes: 9 })],
    ["idle timeouts in a pool", (second) => tcp({ ...POOL, broken: second % 300 ? 0 : 20 })],
    ["one-way UDP that ends", (second) => (second < 1_000 ? udp(0) : [])],
  ])("%s", async (_name, traffic) => {
    expect(await (await startMesh()).run(3_600, traffic)).toEqual([]);
  });
});

test("long-steady traffic that ends is an error, then a warning, and then forgotten", async () => {
  const mesh = await startMesh();
  await mesh.run(620, http(50));
  expect(await mesh.run(25, [])).toEqual(["traffic_stopped"]);
  await mesh.run(900, []);
  expect(mesh.monitor.outages.problems).toMatchObject([{ severity: "warning" }]);
  await mesh.run(2_700, []);
  expect(mesh.monitor.outages.problems).toEqual([]);
});

test("a host without a session is absent, and its missing reports are no outage", async () => {
  const mesh = await startMesh();
  await mesh.run(620, http(50));
  mesh.connected.pop();
  expect(await mesh.run(60, [])).toEqual([]);
  expect(mesh.monitor.isAbsent("vm1")).toBe(true);
  mesh.connected.push("vm1");
  expect(await mesh.run(60, http(50))).toEqual([]);
  expect(mesh.monitor.isAbsent("vm1")).toBe(false);
});

test.each<[string, string, Traffic]>([
  ["a job ends during an unrelated change", "other", []],
  ["a change moves the traffic to another service", "shop", [sample("web", "other")]],
])("there is no outage if %s", async (_name, deleted, after) => {
  const mesh = await startMesh();
  await mesh.run(60, http(50));
  mesh.deleteWorkload(deleted);
  expect(await mesh.run(120, after)).toEqual([]);
});

test("an edge without evidence of success is not healthy, and has no success rate", async () => {
  for (const traffic of [http(0, 404, 50), http(0, 0, 50), udp(0)]) {
    const mesh = await startMesh();
    await mesh.run(30, traffic);
    expect((await mesh.graph()).edges).toMatchObject([
      { health: "idle", figures: { successRatio: undefined } },
    ]);
  }
});

test("failed dials end once a pool has reconnected, although it dials no more", async () => {
  const mesh = await startMesh();
  await mesh.run(120, connecting);
  await mesh.run(20, tcp(FAILED_DIALS));
  await mesh.run(5, tcp({ ...POOL, ...FAILED_DIALS, opened: 10 }));
  expect(await mesh.run(25, tcp(POOL))).toEqual(["traffic_failing"]);
  expect(await mesh.run(60, tcp(POOL))).toEqual([]);
});

test("a database that freezes every 10 s is a problem, and a single freeze is none", async () => {
  const mesh = await startMesh();
  const freezingEvery = (seconds: number) => (second: number) =>
    tcp({ ...POOL, stalls: Number(second % seconds === 0) });
  await mesh.run(60, tcp(POOL));
  expect(await mesh.run(60, freezingEvery(60))).toEqual([]);
  expect(await mesh.run(30, freezingEvery(10))).toEqual(["traffic_unanswered"]);
});
