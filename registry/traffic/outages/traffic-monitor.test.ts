// Sends agents' reports to one server, and reads the problems at another, on a virtual clock.

import { describe, expect, test } from "bun:test";
import type { EdgeSample } from "#agent/api/messages/edge-report.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { EDGES_FORMAT, INGRESS_CLIENTS, UNKNOWN } from "#agent/api/session/edges.ts";
import { SeededRandom } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { PEER_FAULT } from "#agent/contracts/health/call-fault.ts";
import { runAtOnce } from "#agent/io/slices.ts";
import { requestFault } from "#agent/proxy/http/request/request-fault.ts";
import { FAILURES } from "#agent/proxy/upstream/failure.ts";
import { topic } from "#registry/http/peers.ts";
import { secretOf } from "#registry/model/gateway-secrets.ts";
import { MeshIndex } from "#registry/model/mesh-index.ts";
import { refusalOf } from "#registry/traffic/edge-admission.ts";
import { describeFlags } from "#registry/traffic/edge-figures.ts";
import { graphOf } from "#registry/traffic/edge-graph.ts";
import { EdgeHistory } from "#registry/traffic/edge-history.ts";
import { MeshTraffic } from "#registry/traffic/mesh-traffic.ts";
import { trafficShareOf, windowShape } from "#registry/traffic/traffic-share.ts";
import { LinkedServers } from "#test/support/server/linked-servers.ts";
import { bucketOf, sample, TRUST_DOMAIN } from "#test/support/server/reporting-mesh.ts";
import { TrafficMonitor } from "./traffic-monitor.ts";

const NAMES = ["web", "shop", "other", "db"];
const EXTERNAL = "db.example";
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
const resource = (kind: string, spec: object, namespace = "default") =>
  ({
    apiVersion: "networking.istio.io/v1",
    kind,
    metadata: { name: "edge", namespace },
    spec,
  }) as ResourceDocument;
const documents = [
  ...workloads,
  {
    ...resource("Workload", { hosts: ["vm1"], serviceAccount: "web", process: { agent: true } }),
    apiVersion: "ironmesh.dev/v1",
  },
  resource("Gateway", {
    servers: [
      {
        port: { number: 443, name: "https", protocol: "HTTPS" },
        hosts: ["*"],
        tls: { mode: "SIMPLE", credentialName: "site" },
      },
    ],
  }),
];
const indexOf = (resources: readonly ResourceDocument[], hosts = ["vm1"]) =>
  new MeshIndex(
    {
      resources: resources.map((document) => ({ revision: 1, document })),
      hosts: hosts.map((name) => ({
        name,
        serviceAccounts: NAMES.map((name) => `default/${name}`),
        addresses: [],
        areAddressesPinned: false,
        joinedAtMs: 0,
        memberSinceMs: 0,
      })),
    },
    {
      services: [...NAMES, EXTERNAL].map((name) => ({
        host: name === EXTERNAL ? name : `${name}.default.mesh`,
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
const index = indexOf(documents);

type Traffic = readonly EdgeSample[];

/** With `isAlone`, one server has both the reports and the problems. */
async function startMesh({ isAlone = false } = {}) {
  const link = new LinkedServers();
  const { clock } = link;
  const state = { index, sealed: "first", drained: [] as string[], omitted: 0 };
  const connected = ["vm1"];
  const hub = { connectedHosts: isAlone ? connected : [], recordOf: () => state };
  const deps = { clock, timers: clock, log: SILENT_LOG, facts: () => state.index, hub };
  const history = new EdgeHistory(deps);
  if (!isAlone)
    link.serve("a", {
      traffic: topic(windowShape, (window) => trafficShareOf(history, connected, window)),
    });
  const traffic = new MeshTraffic({
    ...deps,
    edges: isAlone ? history : new EdgeHistory(deps),
    others: link.othersOf("b"),
    series: { recordMinute: () => {} },
  });
  const secrets = () => [{ name: secretOf("site"), sealed: state.sealed }];
  const series = { marks: 0, markUnreported: () => void series.marks++ };
  const monitor = new TrafficMonitor({ ...deps, traffic, series, secrets });
  monitor.resume();
  await link.pass(2); // so that each report spans two slots
  const problems = () => monitor.outages.incidents.map(({ problem }) => problem);
  return {
    monitor,
    history,
    series,
    clock,
    problems,
    connected,
    state,
    traffic,
    create(document: ResourceDocument) {
      state.index = indexOf([...documents, document]);
    },
    deleteWorkload(name: string) {
      state.index = indexOf(documents.filter(({ metadata }) => metadata.name !== name));
    },
    graph: async () =>
      monitor.outages.mark(
        runAtOnce(
          graphOf(await traffic.lastMinute(), index, {
            nowMs: clock.wallMs(),
            windowSeconds: 60,
            by: "service",
          }),
        ),
      ),
    /** Returns the codes of all problems that appeared meanwhile. */
    async run(seconds: number, next: Traffic | ((second: number) => Traffic)): Promise<string[]> {
      const codes = new Set<string>();
      for (let second = 0; second < seconds; second += 5) {
        const edges = typeof next === "function" ? next(second) : next;
        history.onReport(
          "vm1",
          { type: "edges", format: EDGES_FORMAT, overMs: 5_000, edges, omitted: state.omitted },
          index,
        );
        await link.pass(5);
        for (const { code } of problems()) codes.add(code);
      }
      expect(history.refused).toEqual({});
      return [...codes];
    },
  };
}

const http = (good: number, status = 500, count = 0): Traffic => [
  sample("web", "shop", {
    requests: good + count,
    failedResponses: [{ status, flags: status === 0 ? "DC" : "-", count }],
  }),
];
const tcp = (counts: Partial<EdgeSample>, source = "web"): Traffic => [
  sample(source, "shop", { protocol: "tcp", requests: 0, ...counts }),
];
const udp = (sentBytes: number) =>
  tcp({ protocol: "udp", opened: 1, receivedBytes: 500, sentBytes });
const REFUSED = {
  outcome: "failed",
  reason: "connect_failure",
  subject: "127.0.0.1:80",
  error: "ECONNREFUSED",
} as const;
const POOL = { responses: 50_000, sentBytes: 1e6, receivedBytes: 1e6 };
const FAILED_DIALS = { opened: 5, broken: 5, failedDials: 5 };
const connecting = tcp({ ...POOL, opened: 5 });
const agentless = (counts: Partial<EdgeSample>) =>
  tcp({ ...counts, reporter: "destination" }, UNKNOWN);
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
    [
      "dials fail beside a pool without an agent",
      "failing",
      agentless(POOL),
      agentless({ ...POOL, ...FAILED_DIALS }),
      false,
    ],
    [
      "a pool is denied",
      "denied",
      tcp(POOL),
      tcp({ opened: 90, denied: 90, receivedBytes: 900 }),
      false,
    ],
    ["a database is frozen", "unanswered", tcp(POOL), tcp({ stalls: 5 }), false],
    [
      "a database is at its connection limit",
      "rejected",
      tcp({ ...POOL, responses: 30 }),
      tcp({ ...POOL, opened: 15, responses: 30, initialResponses: 30 }),
      false,
    ],
    ["a UDP server is dead", "unanswered", udp(500), udp(0), false],
    ["a client is denied", "denied", http(50), http(0, 403, 50), false],
    ["a change limits most requests", "denied", http(50), http(5, 429, 45), true],
    ["all requests get 404", "rejected", http(50), http(0, 404, 50), false],
    [
      "all requests get 404, after some got 429",
      "rejected",
      http(50, 429, 10),
      http(0, 404, 60),
      false,
    ],
    ["a change breaks one route", "rejected", http(50), http(35, 404, 15), true],
    ["a change ends the traffic", "stopped", http(50), [], true],
  ])("%s", async (_name, cause, healthy, broken, hasChange) => {
    const mesh = await startMesh();
    expect(await mesh.run(70, healthy)).toEqual([]);
    if (hasChange) mesh.deleteWorkload("shop");
    for (const seconds of [25, 400]) {
      await mesh.run(seconds, broken);
      expect(mesh.problems()).toMatchObject([
        { severity: "error", code: `traffic_${cause}`, place: "default/shop" },
      ]);
      const { edges, nodes } = await mesh.graph();
      for (const view of [edges[0], nodes.find(({ name }) => name === "shop")]) {
        expect(view?.health).toMatch(/failing|degraded/);
        expect(view?.figures.successRatio).not.toBe(1);
      }
    }
    await mesh.run(15, healthy);
    expect(mesh.problems()).toEqual([]);
  });
});

describe("an hour of healthy traffic raises no alarm", () => {
  const random = new SeededRandom(67);
  const draw = (trials: number, percent: number) =>
    Array.from({ length: trials }).filter(() => random.unit() * 100 < percent).length;
  test.each<[string, (second: number) => Traffic]>([
    ["batch jobs", (second) => (second % 700 < 400 ? http(500) : [])],
    ["long batch jobs", (second) => (second % 1_200 < 900 ? http(500) : [])],
    ["a pool whose long job ends", (second) => (second < 1_000 ? tcp(POOL) : [])],
    [
      "scans after the end of a long job",
      (second) => (second < 1_000 ? http(500) : http(0, 404, second % 60 === 0 ? 40 : 0)),
    ],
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
    [
      "health checks beside a pool that pauses",
      (second) => tcp({ ...POOL, opened: 5, responses: second % 300 < 200 ? 5_000 : 5 }),
    ],
    ["idle timeouts in a pool", (second) => tcp({ ...POOL, broken: second % 300 ? 0 : 20 })],
    ["one-way UDP that ends", (second) => (second < 1_000 ? udp(0) : [])],
  ])("%s", async (_name, traffic) => {
    expect(await (await startMesh({ isAlone: true })).run(3_600, traffic)).toEqual([]);
  });
});

test("calls to the endpoints that a ServiceEntry selects are admitted from both ends", () => {
  const entry = resource("ServiceEntry", { hosts: ["other.default.mesh"], workloadSelector: {} });
  for (const reporter of ["source", "destination"] as const) {
    const calls = sample("web", "shop", { reporter, service: "other.default.mesh" });
    expect(refusalOf(calls, "vm1", index)).toBeDefined();
    expect(refusalOf(calls, "vm1", indexOf([...documents, entry]))).toBeUndefined();
  }
});

test("traffic that a change ends is an error, then a warning, and then forgotten", async () => {
  const mesh = await startMesh({ isAlone: true });
  await mesh.run(620, http(50));
  mesh.deleteWorkload("shop");
  expect(await mesh.run(25, [])).toEqual(["traffic_stopped"]);
  await mesh.run(900, []);
  expect(mesh.problems()).toMatchObject([{ severity: "warning" }]);
  await mesh.run(2_700, []);
  expect(mesh.problems()).toEqual([]);
});

test("a host without a session is absent, and its missing reports are no outage", async () => {
  const mesh = await startMesh();
  await mesh.run(620, http(50));
  expect(mesh.series.marks).toBe(0);
  mesh.connected.pop();
  mesh.create(ruleFor("shop"));
  expect(await mesh.run(60, [])).toEqual([]);
  expect(mesh.series.marks).toBeGreaterThan(0);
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
  for (const traffic of [http(0, 404, 50), udp(0)]) {
    const mesh = await startMesh();
    await mesh.run(30, traffic);
    expect((await mesh.graph()).edges).toMatchObject([
      { health: "idle", figures: { successRatio: undefined } },
    ]);
  }
});

test("requests that their clients give up lower the success rate", async () => {
  const mesh = await startMesh();
  await mesh.run(30, http(10, 0, 40));
  const { edges, nodes } = await mesh.graph();
  const expected = { health: "failing", figures: { successRatio: expect.closeTo(0.2) } };
  expect(edges).toMatchObject([expected]);
  expect(nodes.find(({ name }) => name === "shop")).toMatchObject(expected);
});

test("failures of a few quiet calls stay listed through a slot that is good by chance", async () => {
  const mesh = await startMesh();
  const traffic = (second: number) => (second % 20 < 10 ? http(12, 504, 3) : http(15));
  await mesh.run(40, traffic);
  for (let second = 0; second < 60; second += 5) {
    await mesh.run(5, traffic(second));
    expect(mesh.problems()).toMatchObject([{ code: "traffic_failing" }]);
  }
  await mesh.run(20, http(15));
  expect(mesh.problems()).toEqual([]);
});

test("an incident with another reason does not inherit the start of the previous one", async () => {
  const mesh = await startMesh();
  await mesh.run(60, http(0, 500, 50));
  await mesh.run(15, http(50));
  const startMs = mesh.clock.wallMs();
  await mesh.run(
    30,
    http(0, 503, 50).map((one) => ({ ...one, faults: [{ ...REFUSED, count: 50 }] })),
  );
  expect(mesh.problems()[0]?.sinceMs).toBeGreaterThan(startMs - 15_000);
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

async function meshAfter(seconds: number, traffic: Traffic) {
  const mesh = await startMesh();
  await mesh.run(seconds, traffic);
  return mesh;
}
const ruleFor = (name: string) => resource("DestinationRule", { host: `${name}.default.mesh` });
const ROLLOUT = {
  ...resource("Rollout", { host: "shop.default.mesh" }),
  apiVersion: "ironmesh.dev/v1",
};
const ROUTE = resource("VirtualService", { hosts: ["*"], gateways: ["default/edge"] }, "team");
const ingress = (traffic: Traffic, failedHandshakes = 0): Traffic =>
  traffic.map((edge) => ({
    ...edge,
    reporter: "destination",
    source: INGRESS_CLIENTS,
    destination: { workload: "edge", namespace: "default", identity: UNKNOWN },
    service: UNKNOWN,
    failedHandshakes,
  }));

test.each<[string, ResourceDocument, string[]]>([
  ["its service's rule", ruleFor("shop"), ["traffic_stopped"]],
  ["another service's rule", ruleFor("other"), []],
  ["its service's Rollout", ROLLOUT, []],
  ["a WorkloadGroup", resource("WorkloadGroup", { template: {} }), []],
  ["a gateway's route", ROUTE, []],
])("only a change that reaches a job explains its end: %s", async (_name, document, codes) => {
  const mesh = await meshAfter(70, connecting);
  mesh.create(document);
  expect(await mesh.run(60, [])).toEqual(codes);
});

test.each([
  ["a workload's", {}, ["traffic_stopped"]],
  ["a user's", { source: { workload: UNKNOWN, namespace: UNKNOWN, identity: "user:ann" } }, []],
])("%s connections end right after a change", async (_name, source, codes) => {
  const mesh = await meshAfter(70, tcp({ ...POOL, opened: 5, reporter: "destination", ...source }));
  mesh.create(ruleFor("shop"));
  expect(await mesh.run(60, [])).toEqual(codes);
});

test("a deleted client is only a warning, and a drained server no problem", async () => {
  const mesh = await meshAfter(620, http(50));
  mesh.deleteWorkload("web");
  await mesh.run(30, []);
  expect(mesh.problems()).toMatchObject([{ severity: "warning" }]);
  mesh.state.drained = ["default/shop"];
  expect(await mesh.run(30, [])).toEqual([]);
});

test("a change during a pause explains later denials, but not the pause", async () => {
  const mesh = await meshAfter(70, http(50));
  await mesh.run(20, []);
  mesh.create(ruleFor("shop"));
  expect(await mesh.run(15, [])).toEqual([]);
  expect(await mesh.run(25, http(0, 403, 50))).toEqual(["traffic_denied"]);
});

test.each<[string, Traffic]>([
  ["404", ingress(http(92, 404, 8))],
  ["failed handshakes", ingress(http(92), 8)],
])("a few %s at a gateway are an outage only after a change", async (_name, broken) => {
  const mesh = await meshAfter(70, ingress(http(100)));
  expect(await mesh.run(30, broken)).toEqual([]);
  await mesh.run(70, ingress(http(100)));
  mesh.create(ROUTE);
  expect(await mesh.run(25, broken)).toEqual(["traffic_rejected"]);
});

test("failed handshakes name the secret that was replaced", async () => {
  const mesh = await meshAfter(70, ingress(http(100)));
  mesh.state.sealed = "second";
  await mesh.run(25, ingress(http(0), 20));
  expect(mesh.problems()).toMatchObject([
    { message: expect.stringContaining("handshake"), change: "secret site was changed" },
  ]);
});

test.each([0, 70])(
  "a frozen database is reported until its clients give up, after %d s of replies",
  async (seconds) => {
    const mesh = await meshAfter(seconds, tcp(POOL));
    expect(await mesh.run(25, tcp({ stalls: 5 }))).toEqual(["traffic_unanswered"]);
    await mesh.run(75, []);
    expect(mesh.problems()).toEqual([]);
  },
);

test("an edge that a change slows is a warning until it recovers", async () => {
  const mesh = await startMesh();
  mesh.traffic.startFeeding();
  await mesh.run(200, http(50));
  mesh.create(ruleFor("shop"));
  const slow = [sample("web", "shop", { requests: 50, latencies: [[60, 50]] })];
  for (const seconds of [25, 60, 5])
    expect(await mesh.run(seconds, slow)).toEqual(["traffic_slow"]);
  await mesh.run(60, http(50));
  expect(mesh.problems()).toEqual([]);
});

describe("an incident is one entry", () => {
  const lasting = (ms: number, count: number) => ({ latencies: [[bucketOf(ms), count]] as const });
  const failing = (count: number, status = 500, flags = "-") => ({
    failedResponses: [{ status, flags, count }],
  });
  const call = (source: string, destination: string, parts: Partial<EdgeSample> = {}) =>
    sample(source, destination, { requests: 50, ...parts });
  const query = (count: number, ms: number, parts: Partial<EdgeSample> = {}, source = "shop") =>
    call(source, "db", {
      protocol: "tcp",
      requests: 0,
      responses: count,
      sentBytes: 99 * count,
      ...lasting(ms, count),
      ...parts,
    });
  const [WEB, OTHER, DB] = [call("web", "shop"), call("shop", "other"), query(500, 24)];
  const HEALTHY = [WEB, OTHER, DB];
  const LOCKED = query(0, 0, { waitSeconds: 40 });
  const ERRORS = call("web", "shop", failing(50));

  async function warmMesh(traffic: Traffic = HEALTHY) {
    const mesh = await startMesh();
    mesh.traffic.startFeeding();
    await mesh.run(200, traffic);
    const entries = () =>
      mesh
        .problems()
        .map(
          ({ severity, code, place, affected = [] }) =>
            `${severity} ${code} ${place} +${affected.length}`,
        );
    return { ...mesh, entries };
  }

  // biome-ignore format: one scenario on each line
  test.each<[string, string, Traffic]>([
    ["a database goes from 24 to 1,228 ms", "warning traffic_slow default/db +0", [WEB, OTHER, query(8, 1_228)]],
    ["a slow database slows its caller", "warning traffic_slow default/db +1", [call("web", "shop", lasting(1_300, 50)), OTHER, query(50, 1_228)]],
    ["a slow database fails its caller", "error traffic_slow default/db +1", [ERRORS, OTHER, query(8, 1_228)]],
    ["a lock fills a pool", "error traffic_unanswered default/db +1", [ERRORS, OTHER, LOCKED]],
    ["a lock fills a pool, and nothing times out", "error traffic_unanswered default/db +1", [call("web", "shop", { requests: 0, waitSeconds: 90 }), LOCKED]],
    ["a dependency hangs, and nothing times out", "warning traffic_unanswered default/other +1", [call("web", "shop", { waitSeconds: 90 }), call("shop", "other", { requests: 0, waitSeconds: 90 }), DB]],
    ["a database refuses a pool's dials", "error traffic_failing default/db +1", [ERRORS, OTHER, query(0, 0, FAILED_DIALS)]],
    ["a service fails before it calls its database", "error traffic_failing default/shop +0", [ERRORS]],
    ["a service fails far more than its dependency", "error traffic_failing default/shop +0,error traffic_failing default/other +0", [call("web", "shop", { requests: 500, ...failing(500) }), call("shop", "other", failing(10)), DB]],
    ["a service fails for two clients", "error traffic_failing default/shop +1", [ERRORS, call("other", "shop", failing(50)), DB]],
    ["a client reaches none of two working services", "error traffic_failing default/shop +2", [ERRORS, call("shop", "other", failing(50, 503, "UF")), query(0, 0, FAILED_DIALS), call("web", "other"), query(9, 24, {}, "web")]],
    ["two services fail each other's calls", "error traffic_failing default/other +2", [ERRORS, call("shop", "other", failing(50)), call("other", "shop", failing(40)), DB]],
    ["a rare path always fails", "warning traffic_path_failing default/shop +0", [call("web", "shop", { ...failing(1), pathFailures: 1 }), OTHER, DB]],
    ["only the destination recognizes the path", "warning traffic_path_failing default/shop +0", [call("web", "shop", failing(1)), call("web", "shop", { ...failing(1), pathFailures: 1, reporter: "destination" }), OTHER, DB]],
    ["a busy path always fails", "error traffic_path_failing default/shop +0", [call("web", "shop", { ...failing(10), pathFailures: 10 }), OTHER, DB]],
  ])("%s", async (_name, expected, broken) => {
    const mesh = await warmMesh();
    for (const seconds of [25, 200]) {
      await mesh.run(seconds, broken);
      expect(mesh.entries().sort()).toEqual(expected.split(",").sort());
    }
    await mesh.run(45, HEALTHY);
    expect(mesh.entries()).toEqual([]);
  });

  // biome-ignore format: one scenario on each line
  test.each<[string, (second: number) => Traffic]>([
    ["workers wait for their queue", (second) => [WEB, second % 120 < 60 ? LOCKED : DB]],
    ["a burst queues for 5 s", (second) => [second % 60 === 0 ? call("web", "shop", { requests: 900, ...lasting(900, 900) }) : WEB]],
    ["a report runs beside the usual queries", () => [DB, query(5, 2_000, { waitSeconds: 10 })]],
    ["one long request waits for one long query", () => [call("web", "shop", { requests: 0, waitSeconds: 5 }), query(0, 0, { waitSeconds: 5 })]],
    ["long polls begin on a chain that responds", () => [call("web", "shop", { waitSeconds: 90 }), call("shop", "other", { waitSeconds: 90 })]],
    ["a scan meets a failing path once", (second) => [second === 20 ? call("web", "shop", { requests: 900, ...failing(9), pathFailures: 7 }) : WEB]],
    ["a few of many random failures share a path", () => [call("web", "shop", { requests: 9_000, ...failing(90), pathFailures: 1 })]],
  ])("there is none if %s", async (_name, traffic) => {
    expect(await (await warmMesh()).run(300, traffic)).toEqual([]);
  });

  test("its start and its change stay, and its figures name the calls that they count", async () => {
    const mesh = await warmMesh();
    const startMs = mesh.clock.wallMs();
    mesh.create(ruleFor("shop"));
    const atServer = call("web", "shop", {
      ...failing(50, 503, "UF"),
      reporter: "destination",
      faults: [{ ...REFUSED, count: 50 }],
    });
    await mesh.run(200, [call("web", "shop", failing(50, 503)), atServer]);
    const message =
      "300 of the last 300 requests failed, because the app on host vm1 does not accept connections at 127.0.0.1:80 (ECONNREFUSED)";
    const [problem, ...others] = mesh.problems();
    expect([problem, others]).toMatchObject([
      {
        message: `calls from default/web: ${message}`,
        change: "DestinationRule default/edge was created",
      },
      [],
    ]);
    expect(Math.abs((problem?.sinceMs ?? 0) - startMs)).toBeLessThanOrEqual(10_000);
    expect((await mesh.graph()).edges[0]?.problem).toStartWith(
      "100 % failed, because the app on host vm1",
    );
  });

  test("the responses at the end of a lock do not become the usual latency", async () => {
    const usual = [WEB, query(10, 24)];
    const mesh = await warmMesh(usual);
    await mesh.run(15, [ERRORS, LOCKED]);
    await mesh.run(5, [WEB, query(40, 15_000)]);
    await mesh.run(120, usual);
    await mesh.run(25, [WEB, query(10, 300)]);
    expect(mesh.entries()).toEqual(["warning traffic_slow default/db +0"]);
  });

  const mixed = (fast: number, slow: number, ms = 900) => ({
    latencies: [
      [bucketOf(7), fast],
      [bucketOf(ms), slow],
    ] as const,
  });

  test("a canary that slows a tenth of the requests is named after a minute", async () => {
    const chain = (slow: number) => {
      const counts = { requests: 500, ...mixed(500 - slow, slow) };
      return [call("web", "shop", counts), call("shop", "other", counts)];
    };
    const mesh = await warmMesh(chain(0));
    expect(await mesh.run(50, chain(50))).toEqual([]);
    await mesh.run(25, chain(50));
    expect(mesh.entries()).toEqual(["warning traffic_slow default/other +1"]);
    const slow = { health: "degraded", slow: { isStalled: false } };
    expect((await mesh.graph()).edges).toMatchObject([slow, slow]);
  });

  test("slow requests that remain when the fast clients leave are no slowdown", async () => {
    const mesh = await warmMesh([call("web", "shop", { requests: 500, ...mixed(490, 10) })]);
    const night = [call("web", "shop", { requests: 10, ...mixed(0, 10) })];
    expect(await mesh.run(70, night)).toEqual([]);
  });

  test("a slow database is named although its full pool gets fewer slow responses than usual", async () => {
    const mesh = await warmMesh([query(5_000, 0, mixed(4_900, 100, 120))]);
    await mesh.run(25, [query(65, 1_228)]);
    expect(mesh.entries()).toEqual(["warning traffic_slow default/db +0"]);
  });

  const SLOW_WEB = call("web", "shop", lasting(1_300, 50));
  test.each<[string, Traffic]>([
    ["slowness", [SLOW_WEB, query(50, 1_228)]],
    ["a lock", [{ ...ERRORS, ...lasting(2_000, 50) }, LOCKED]],
  ])("a caller that recovers last from %s does not become the cause", async (_name, broken) => {
    const mesh = await warmMesh();
    await mesh.run(40, broken);
    await mesh.run(5, [broken[0] ?? WEB, DB]);
    for (let slot = 0; slot < 8; slot++) {
      await mesh.run(5, HEALTHY);
      expect(mesh.entries().join()).not.toContain("default/shop");
    }
    expect(mesh.entries()).toEqual([]);
  });

  test("the graph shows a locked database as failing, like its caller", async () => {
    const mesh = await warmMesh();
    await mesh.run(25, [ERRORS, OTHER, LOCKED]);
    expect((await mesh.graph()).nodes.find(({ name }) => name === "db")).toMatchObject({
      health: "failing",
      figures: { successRatio: undefined },
    });
  });

  test("the cause that explains callers describes it", async () => {
    const mesh = await warmMesh();
    await mesh.run(25, [ERRORS, LOCKED, query(0, 0, FAILED_DIALS, "other")]);
    expect(mesh.entries()).toEqual(["error traffic_unanswered default/db +2"]);
  });

  test("a change that breaks several services is its place", async () => {
    const mesh = await warmMesh([WEB, call("other", "db")]);
    mesh.create({ ...resource("MeshConfig", {}), apiVersion: "ironmesh.dev/v1" });
    await mesh.run(25, [
      call("web", "shop", failing(50, 403)),
      call("other", "db", failing(50, 403)),
    ]);
    expect(mesh.entries()).toEqual(["error traffic_denied MeshConfig default/edge +1"]);
  });

  test("a client that ends is no incident, and neither is the silence behind it", async () => {
    const mesh = await warmMesh();
    await mesh.run(450, HEALTHY);
    expect(await mesh.run(300, [])).toEqual([]);
  });

  test("an old problem of a dependency does not hide a new one of its caller", async () => {
    const mesh = await warmMesh();
    const broken = call("shop", "other", failing(50));
    await mesh.run(400, [WEB, broken, DB]);
    await mesh.run(25, [ERRORS, broken, DB]);
    expect(mesh.problems().map(({ place }) => place)).toEqual(["default/shop", "default/other"]);
  });
});

test.each<[string, Partial<EdgeSample>, object]>([
  [
    "a pool",
    { ...POOL, opened: 1, broken: 1, failedDials: 1 },
    { successRatio: expect.closeTo(1, 4) },
  ],
  ["a pool, as a timeout", { ...POOL, broken: 1 }, { successRatio: expect.closeTo(1, 4) }],
  [
    "a pool, as a denial",
    { ...POOL, opened: 1, denied: 1 },
    { refusedRatio: expect.closeTo(0, 4) },
  ],
  [
    "a stream",
    { sentBytes: 1e6, opened: 1, broken: 1, failedDials: 1 },
    { successRatio: undefined },
  ],
])("one failed connection does not outweigh %s", async (_name, counts, figures) => {
  const mesh = await meshAfter(5, tcp(counts));
  await mesh.run(20, []);
  expect((await mesh.graph()).edges).toMatchObject([{ health: "ok", figures }]);
});

describe("an error that the mesh makes is never called the app's own", () => {
  const UNKNOWN_ORIGIN = "(from the app or a proxy)";
  const failing = (status: number, flags: string, reporter: EdgeSample["reporter"] = "source") => [
    sample("web", "shop", {
      reporter,
      requests: 50,
      failedResponses: [{ status, flags, count: 50 }],
    }),
  ];
  /** Returns the texts of the list and of the graph. */
  async function textsFor(traffic: Traffic) {
    const mesh = await startMesh({ isAlone: true });
    await mesh.run(20, traffic);
    const texts = [mesh.problems()[0]?.message, (await mesh.graph()).edges[0]?.problem];
    return texts.map((text) => text?.split("most by ")[1]);
  }
  const errors = Object.entries(FAILURES).filter(([, { status }]) => status >= 500);

  test.each(errors)(
    "%s has its reason, at either end",
    async (_name, { status, flag, details }) => {
      const fault = requestFault({ details, flags: flag, attempts: {} } as never);
      const withFault = (traffic: Traffic, known = fault) =>
        traffic.map((one) => ({
          ...one,
          faults: [{ reason: "", ...known, outcome: "failed" as const, count: 50 }],
        }));
      for (const traffic of [
        withFault(failing(status, flag)),
        [
          ...withFault(failing(status, "-"), PEER_FAULT),
          ...withFault(failing(status, flag, "destination")),
        ],
      ]) {
        const mesh = await startMesh();
        await mesh.run(20, traffic);
        expect(mesh.problems()).toMatchObject([{ reason: fault?.reason }]);
        expect(mesh.problems()[0]?.hint).not.toContain("check the app");
        expect((await mesh.graph()).edges[0]?.problem).toStartWith("100 % failed, because ");
      }
    },
  );

  test.each(errors)(
    "%s has its flag, if the agent reports no reasons",
    async (_name, { status, flag }) => {
      const origin = flag === "-" ? UNKNOWN_ORIGIN : `${flag} (${describeFlags(flag)})`;
      for (const traffic of [failing(status, flag), ingress(failing(status, flag))])
        expect(await textsFor(traffic)).toEqual([`${status} ${origin}`, `${status} ${origin}`]);
    },
  );

  test("nor is one of a waypoint, or one that a gateway passes on", async () => {
    for (const traffic of [failing(503, "-"), ingress(failing(503, "-"))])
      expect(await textsFor(traffic)).toEqual([`503 ${UNKNOWN_ORIGIN}`, `503 ${UNKNOWN_ORIGIN}`]);
  });
});

describe("calls that a policy refuses need no baseline", () => {
  const refused = (count: number, good = 0, reason = "authorization", source = "web"): Traffic => [
    sample(source, "shop", {
      reporter: "destination",
      requests: good + count,
      failedResponses: [{ status: 403, flags: "-", count }],
      faults: [{ outcome: "denied", reason, subject: "default/only", count }],
    }),
  ];
  const severities = (mesh: { problems(): { severity: string }[] }) =>
    mesh.problems().map(({ severity }) => severity);
  async function startQuiet() {
    const mesh = await startMesh();
    await mesh.run(60, []);
    return mesh;
  }

  test("they are an error, then a warning, until they succeed", async () => {
    const mesh = await startQuiet();
    await mesh.run(25, refused(2));
    expect(mesh.problems()).toMatchObject([
      { severity: "error", code: "traffic_denied", reason: "authorization", place: "default/shop" },
    ]);
    await mesh.run(900, refused(2));
    expect(severities(mesh)).toEqual(["warning"]);
    await mesh.run(20, http(5));
    expect(severities(mesh)).toEqual([]);
  });

  test("a client that retries every 15 s stays listed, and ends once it stops", async () => {
    const mesh = await startQuiet();
    const retries = (second: number) => (second % 15 === 0 ? refused(1) : []);
    await mesh.run(45, retries);
    for (let round = 0; round < 6; round++) {
      await mesh.run(5, retries(5 * round));
      expect(severities(mesh)).toEqual(["error"]);
    }
    await mesh.run(30, []);
    expect(severities(mesh)).toEqual([]);
  });

  test.each<[string, (second: number) => Traffic, string[]]>([
    ["one burst", (second) => (second === 20 ? refused(22) : []), ["warning"]],
    ["a tenth of the calls", () => refused(5, 45), ["warning"]],
    ["a rate limit", () => refused(50, 0, "rate_limit"), ["warning"]],
    ["plaintext clients", () => refused(5, 0, "peer_authentication", UNKNOWN), ["warning"]],
    ["two tries of an operator", (second) => (second >= 20 && second < 30 ? refused(1) : []), []],
    ["a few among many", () => refused(1, 99), []],
    ["end users without a token", () => refused(50, 0, "authentication"), []],
    [
      "a port scan",
      (second) => (second === 20 ? refused(50, 0, "peer_authentication", UNKNOWN) : []),
      [],
    ],
  ])("%s", async (_name, traffic, expected) => {
    const mesh = await startQuiet();
    await mesh.run(35, traffic);
    expect(severities(mesh)).toEqual(expected);
  });

  test("of two changes at once, the entry names the policy that refuses them", async () => {
    const mesh = await startQuiet();
    const policy = (name: string) => ({
      ...resource("AuthorizationPolicy", {}),
      apiVersion: "security.istio.io/v1",
      metadata: { name, namespace: "default" },
    });
    mesh.state.index = indexOf([...documents, policy("only"), policy("other")]);
    await mesh.run(120, refused(2));
    expect(mesh.problems()).toMatchObject([
      { change: "AuthorizationPolicy default/only was created" },
    ]);
  });

  test("those that precede the server's start are only a warning", async () => {
    const mesh = await startMesh();
    await mesh.run(60, refused(5));
    expect(severities(mesh)).toEqual(["warning"]);
  });
});

test("after a server's restart, a host that does not reconnect is absent", async () => {
  const mesh = await startMesh();
  mesh.connected.pop();
  await mesh.run(80, []);
  expect(mesh.monitor.isAbsent("vm1")).toBe(true);
});

test("the monitor is incomplete while traffic is omitted", async () => {
  const mesh = await startMesh();
  for (const omitted of [0, 9, 0]) {
    mesh.state.omitted = omitted;
    await mesh.run(70, http(50));
    expect(mesh.monitor.isIncomplete).toBe(omitted > 0);
  }
});

describe("each exception of the rules has a purpose", () => {
  type Phase =
    | readonly [seconds: number, Traffic | ((second: number) => Traffic)]
    | ResourceDocument;
  const CHANGE = ruleFor("shop");
  const NEW_EDGE = [sample("web", "other")];
  const WAITING = [sample("web", "shop", { requests: 0, waitSeconds: 5 })];
  const CHURN = { ...POOL, opened: 15, responses: 15, initialResponses: 15 };
  const QUIET_POOL = tcp({ ...POOL, responses: 30 });
  const DENIED_DIALS = atServer({
    opened: 5,
    failedResponses: [{ status: 403, flags: "-", count: 5 }],
  });
  const to = (service: string, counts: Partial<EdgeSample>, source = "web"): Traffic => [
    sample(source, UNKNOWN, { protocol: "tcp", requests: 0, service, ...counts }),
  ];
  const every = (seconds: number, traffic: Traffic) => (second: number) =>
    second % seconds === 0 ? traffic : [];
  const otherClient = to(EXTERNAL, POOL, "other");

  /** Returns the codes that appeared in any phase, and the problems at the end. */
  async function runPhases(phases: readonly Phase[]) {
    const mesh = await startMesh({ isAlone: true });
    const codes: string[] = [];
    for (const phase of phases)
      if ("kind" in phase) mesh.create(phase);
      else codes.push(...(await mesh.run(...phase)));
    return { codes, problems: mesh.problems() };
  }

  // biome-ignore format: one scenario on each line
  test.each<[string, ...Phase[]]>([
    ["dials to undeclared addresses fail", [30, to(UNKNOWN, FAILED_DIALS)]],
    ["one client of an external server blocks", [70, [...to(EXTERNAL, POOL), ...otherClient]], [60, [...to(EXTERNAL, { stalls: 5 }), ...otherClient]]],
    ["a gateway's clients fail to connect", [70, ingress(connecting)], [30, ingress(tcp({ ...POOL, ...FAILED_DIALS, opened: 10 }))]],
    ["health checks follow a pool without an agent", [70, agentless(POOL)], [60, agentless(CHURN)]],
    ["a change follows minutes of 404s", [70, http(50)], [200, http(30, 404, 20)], CHANGE, [30, http(30, 404, 20)]],
    ["404s follow only 10 s of success", [10, http(500)], [40, http(0, 404, 20)]],
    ["a cache that mostly misses has 1 % of errors", [60, [...http(20, 404, 970), ...http(0, 500, 10)]]],
    ["a scan follows a change and rare calls", [120, every(20, http(50))], CHANGE, [30, http(0, 404, 50)]],
    ["long polls time out as before while a job pauses", [70, http(50, 0, 2)], [40, http(0, 0, 2)]],
    ["a pool reconnects once", [70, tcp(POOL)], [5, []], [5, tcp(CHURN)], [20, []]],
    ["a gateway has one burst of 404s after a change", [70, ingress(http(100))], ROUTE, [5, ingress(http(100))], [5, ingress(http(100, 404, 90))], [20, ingress(http(100))]],
    ["a scan follows a change, beside steady clients", [70, http(50)], CHANGE, [40, http(50, 404, 900)]],
    ["a scan begins when a recurring job ends", [70, http(50)], [30, []], [70, http(50)], [40, http(0, 404, 50)]],
    ["a new pool is full just after a change", [30, connecting], CHANGE, [50, tcp(POOL)]],
    ["a quiet client waits, and misses six calls", [620, http(1)], [30, WAITING]],
    ["clients without a pool become busy", [70, tcp({ opened: 2, responses: 2 })], [60, tcp({ ...POOL, opened: 900, responses: 900, initialResponses: 900 })]],
    ["a pool's clients begin to download", [70, tcp(POOL)], [60, tcp({ ...POOL, opened: 15, responses: 0 })]],
    ["a change causes 404s for 2 s", [70, http(5_000)], CHANGE, [5, http(5_000)], [5, http(3_250, 404, 1_750)], [20, http(5_000)]],
    ["connections fail over", [30, [...tcp({ ...POOL, ...FAILED_DIALS, opened: 10, retriedDials: 5 }), ...tcp({ ...FAILED_DIALS, failedDials: 7, reporter: "destination" })]]],
    ["short connections begin beside a quiet pool", [70, QUIET_POOL], CHANGE, [60, tcp({ ...CHURN, responses: 60, initialResponses: 30 })]],
    ["a busy pool grows", [70, tcp(POOL)], [60, tcp({ ...POOL, opened: 50 })]],
  ])("there is no alarm if %s", async (_name, ...phases) => {
    expect((await runPhases(phases)).codes).toEqual([]);
  });

  // biome-ignore format: one scenario on each line
  test.each<[string, string, ...Phase[]]>([
    ["unanswered", "an app hangs, and its clients have no timeout", [620, http(50)], [30, WAITING]],
    ["stopped", "a new edge begins long after the change", [70, http(50)], CHANGE, [60, []], [20, NEW_EDGE]],
    ["failing", "failed dials stop the replies", [70, connecting], CHANGE, [30, tcp(FAILED_DIALS)]],
    ["unanswered", "an external server replies to no client", [70, to(EXTERNAL, POOL)], [15, to(EXTERNAL, { stalls: 1 })], [15, []]],
    ["unanswered", "an app stays frozen", [70, http(50)], [1_000, http(0, 0, 2)]],
    ["failing", "a rare client's next call is not yet due", [90, every(30, http(0, 500, 5))]],
    ["rejected", "the app had failed at its start", [15, http(0, 503, 50)], [70, http(50)], [25, http(0, 404, 50)]],
    ["rejected", "an outage recurs", [70, http(50)], [60, http(0, 404, 50)], [15, http(50)], [25, http(0, 404, 50)]],
    ["denied", "denied clients back off", [70, http(50)], [30, http(0, 403, 50)], [60, every(20, http(0, 403, 5))]],
    ["stopped", "short connections have become usual", [70, tcp(POOL)], [4_400, tcp(CHURN)], CHANGE, [30, []]],
    ["rejected", "new connections get no reply beside a quiet pool", [70, QUIET_POOL], [30, tcp({ ...POOL, opened: 15, responses: 30 })]],
    ["rejected", "a busy pool reconnects slowly", [70, tcp(POOL)], [30, tcp({ ...CHURN, opened: 4 })]],
  ])("traffic is %s if %s", async (cause, _name, ...phases) => {
    const { problems } = await runPhases(phases);
    expect(problems).toMatchObject([{ severity: "error", code: `traffic_${cause}` }]);
  });

  // biome-ignore format: one scenario on each line
  test.each<[string, ...Phase[]]>([
    ["a pool's denied dials", [70, connecting], [30, DENIED_DIALS], [30, tcp(POOL)]],
    ["one burst of failed dials, long after the last dial", [5, connecting], [60, tcp(POOL)], [5, tcp(FAILED_DIALS)], [30, tcp(POOL)]],
    ["failed dials with a backoff, of which the last succeed", [60, every(30, tcp(FAILED_DIALS))], [5, tcp({ ...FAILED_DIALS, opened: 10 })], [30, tcp(POOL)]],
  ])("an outage ends within 30 s after %s", async (_name, ...phases) => {
    const { codes, problems } = await runPhases(phases);
    expect([codes.length > 0, problems]).toEqual([true, []]);
  });

  test("an outage does not name a later change", async () => {
    const denied = [30, http(0, 403, 50)] as const;
    const { problems } = await runPhases([[70, http(50)], denied, CHANGE, denied]);
    expect(problems).toMatchObject([{ code: "traffic_denied", change: undefined }]);
  });
});

test.each([
  [0, "; the latest failures are only on vm2"],
  [5, "(from the app or a proxy)"],
])("an entry names a failing replica if the other has %d failures", async (atFirst, end) => {
  const mesh = await startMesh();
  const moved = workloads.map((one) => ({ ...one, spec: { ...one.spec, hosts: ["vm2"] } }));
  const atReplica = (failed: number) =>
    http(25 - failed, 500, failed).map((one) => ({ ...one, reporter: "destination" as const }));
  await mesh.run(30, () => {
    const report = {
      format: EDGES_FORMAT,
      overMs: 5_000,
      edges: atReplica(20),
      omitted: 0,
    } as const;
    mesh.history.onReport("vm2", { type: "edges", ...report }, indexOf(moved, ["vm2"]));
    return [...http(30 - atFirst, 500, 20 + atFirst), ...atReplica(atFirst)];
  });
  expect(mesh.problems().map(({ message }) => message.slice(-end.length))).toEqual([end]);
});
