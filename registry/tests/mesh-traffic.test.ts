// Tests the graph and the time series of three servers, which query each other through their real
// routes in virtual time.

import { beforeEach, expect, test } from "bun:test";
import * as z from "zod";
import type { EdgeSample } from "#agent/api/messages/edge-report.ts";
import { hostIdentity, serverIdentity } from "#agent/api/schema/spiffe.ts";
import { EDGES_FORMAT } from "#agent/api/session/edges.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { runAtOnce } from "#agent/io/slices.ts";
import type { Peer } from "#registry/http/peer.ts";
import { minuteQuery, topic } from "#registry/http/peers.ts";
import { MeshIndex } from "#registry/model/mesh-index.ts";
import { QUERIES_MAX } from "#registry/peers/other-servers.ts";
import { runAsRequest, setQueryOwner } from "#registry/peers/request-context.ts";
import { breakdownQuery, breakdownShareOf } from "#registry/traffic/breakdown-view.ts";
import { graphOf } from "#registry/traffic/edge-graph.ts";
import { EDGES_MAX, EDGES_PER_HOST_MAX, EdgeHistory } from "#registry/traffic/edge-history.ts";
import { FIELDS } from "#registry/traffic/edge-record.ts";
import { MeshTraffic } from "#registry/traffic/mesh-traffic.ts";
import { TrafficSeries } from "#registry/traffic/traffic-series.ts";
import { trafficShareOf, windowShape } from "#registry/traffic/traffic-share.ts";
import { idOf, LinkedServers, urlOf, verified } from "#test/support/server/linked-servers.ts";
import { bucketOf, rowSample, sample, TRUST_DOMAIN } from "#test/support/server/reporting-mesh.ts";

const workload = (name: string, hosts: readonly string[]) => ({
  revision: 1,
  document: {
    apiVersion: "ironmesh.dev/v1",
    kind: "Workload",
    metadata: { name, namespace: "default" },
    spec: {
      hosts,
      serviceAccount: name,
      process: { user: name },
      services: [{ name, ports: [{ port: 80 }] }],
    },
  },
});
const facts = new MeshIndex(
  {
    resources: [workload("web", ["vm1", "vm2"]), workload("shop", ["vm3"])],
    hosts: ["vm1", "vm2", "vm3"].map((name) => ({
      name,
      serviceAccounts: ["default/web", "default/shop"],
      addresses: [],
      areAddressesPinned: false,
      joinedAtMs: 0,
      memberSinceMs: 0,
    })),
  },
  {
    services: ["web", "shop"].map((name) => ({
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

let link: LinkedServers;
beforeEach(() => {
  link = new LinkedServers();
});

function start(name: string, ...connectedHosts: string[]) {
  const { clock } = link;
  const deps = { clock, timers: clock, log: SILENT_LOG };
  const [edges, others] = [new EdgeHistory(deps), link.othersOf(name)];
  const hasOtherServers = (): boolean => !others.isAlone;
  const series = new TrafficSeries({ clock, edges, facts: () => facts, hasOtherServers });
  const traffic = new MeshTraffic({
    ...deps,
    edges,
    series,
    others,
    facts: () => facts,
    hub: { connectedHosts },
  });
  link.serve(name, {
    traffic: topic(windowShape, (window) => trafficShareOf(edges, connectedHosts, window)),
    breakdown: topic(breakdownQuery, (query) => breakdownShareOf(edges.breakdown, query)),
    history: topic(z.object({}), () => ({ sinceMs: edges.sinceMs })),
    minute: topic(minuteQuery, ({ minute }) => traffic.minute(minute)),
  });
  return {
    traffic,
    /** Reports a sample that covers the last 5 s. */
    receive(host: string, edgeSample: EdgeSample): void {
      series.beforeReport();
      const report = {
        format: EDGES_FORMAT,
        overMs: 5_000,
        edges: [edgeSample],
        breakdown: [rowSample(edgeSample, "route", "default")],
        omitted: 0,
      } as const;
      edges.onReport(host, { type: "edges", ...report }, facts);
      expect(edges.refused).toEqual({});
    },
    async graph() {
      const nowMs = clock.wallMs();
      return runAtOnce(
        graphOf(await traffic.lastMinute(), facts, {
          nowMs,
          windowSeconds: 60,
          by: "service",
        }),
      );
    },
    series: (range: "hour" | "day" = "hour") => series.view(range, "shop.default.mesh"),
  };
}
type Server = ReturnType<typeof start>;

function three(): [Server, Server, Server] {
  const all = [start("a", "vm1"), start("b", "vm2"), start("c", "vm3")] as const;
  for (const { traffic } of all) traffic.startFeeding();
  return [...all];
}

/** 10 fast and 10 slow requests a second, which both ends report. */
async function run(seconds: number, vm1: Server, vm2: Server, vm3: Server): Promise<void> {
  for (let i = 0; i < seconds / 5; i++) {
    await link.pass(5);
    vm1.receive("vm1", sample("web", "shop", { requests: 50 }));
    vm2.receive("vm2", sample("web", "shop", { requests: 50, latencies: [[bucketOf(900), 50]] }));
    vm3.receive("vm3", sample("web", "shop", { requests: 100, reporter: "destination" }));
  }
}

test("rates cover the history of the oldest server, also at one that has just started", async () => {
  const a = start("a", "vm1", "vm2", "vm3");
  await run(30, a, a, a);
  const b = start("b");
  for (const server of [a, b])
    expect((await server.graph()).edges[0]?.figures.requestsPerSecond).toBeCloseTo(20);
});

test("every server counts each request once, also when the ends report to different servers and an agent moves", async () => {
  const [a, b, c] = three();
  await run(630, a, b, c);
  await run(30, b, b, c);
  for (const server of [a, b, c]) {
    const { edges, notes } = await server.graph();
    expect([edges.length, notes.missing]).toEqual([1, undefined]);
    expect(edges[0]?.figures.requestsPerSecond).toBeCloseTo(20, 1);
    expect((await server.traffic.lastMinute()).connected.size).toBe(3);
    for (const range of ["hour", "day"] as const) {
      const { values, partial } = server.series(range);
      expect(new Set(values.requestsPerSecond)).toEqual(new Set([null, 20]));
      expect([values.p50Ms.at(-1), values.p95Ms.at(-1), partial]).toEqual([
        7.0241,
        884.99,
        undefined,
      ]);
    }
  }
});

test("without readers, one server sums for all, and a single server sends nothing", async () => {
  const alone = start("a");
  alone.traffic.startFeeding();
  await link.pass(70);
  await alone.graph();
  expect(link.sent).toEqual([]);
  link = new LinkedServers();
  three();
  await link.pass(61);
  const round = ["a>b/servers/traffic", "a>c/servers/traffic"];
  round.push("b>a/servers/minute", "c>a/servers/minute");
  expect(link.sent.toSorted()).toEqual([...round, ...round].sort());
});

test("a frozen server delays the graph by a second and is named, and the series continue without it", async () => {
  const [a, b, c] = three();
  await run(120, a, b, c);
  link.handlers.set("a", { fetch: () => new Promise(() => undefined) });
  await run(140, a, b, c);
  const pending = b.graph();
  await link.pass(1);
  const { edges, notes } = await pending;
  expect(edges[0]?.figures.requestsPerSecond).toBeCloseTo(10, 1);
  expect(notes.missing).toEqual([expect.stringMatching(/https:\/\/a:15010 .* in time/)]);
  expect(c.series().values.requestsPerSecond.at(-1)).toBe(10);
  expect(c.series().partial?.minutes).toBeGreaterThan(0);
});

test("a server that left the list is missing until the window has passed its end", async () => {
  const [a, b] = [start("a"), start("b")];
  await b.graph();
  link.listed = [["b"]];
  a.traffic.stop();
  await link.pass(30);
  expect((await b.graph()).notes.missing).toEqual([expect.stringContaining("stopped")]);
  await link.pass(120);
  expect((await b.graph()).notes.missing).toBeUndefined();
});

test("a server under two URLs counts once, and a URL of the querying server itself adds nothing", async () => {
  const [a, b, c] = [start("a"), start("b"), start("c")];
  await run(70, a, b, c);
  for (const name of ["a", "b"]) link.handlers.set(`${name}2`, link.handlers.get(name) as never);
  link.listed = [["b"], ["b2"], ["a2", "dead", "c"]];
  const { edges, notes } = await a.graph();
  expect([Math.round(edges[0]?.figures.requestsPerSecond ?? 0), notes.missing]).toEqual([
    20,
    undefined,
  ]);
});

test("an older or hostile server adds nothing, and none of its text is shown", async () => {
  const a = start("a");
  start("b");
  const { reporter, source, destination, service, protocol, security } = sample("web", "shop");
  const edgeSample = { reporter, source, destination, service, protocol, security };
  const edge = { host: "vm2", facts: edgeSample, sum: [[0, 60]], failedResponses: [] };
  const good = { edges: [edge], isCut: false, connected: [], omitted: 0, evicted: 0, refused: {} };
  const graphWith = async (response: Response) => {
    await link.pass(5);
    link.handlers.set("b", { fetch: () => response });
    const { edges, notes } = await a.graph();
    return [edges.length, notes.missing?.join().split("missing: ")[1]];
  };
  const responseOf = (share: unknown) => Response.json({ server: idOf("b"), share });
  expect(await graphWith(responseOf(good))).toEqual([1, undefined]);
  expect(await graphWith(responseOf({ ...good, ofNewerServer: 1 }))).toEqual([1, undefined]);
  const old = new Response("", { status: 404 });
  expect(await graphWith(old)).toEqual([0, "it runs an older version."]);
  for (const share of [
    null,
    { ...good, edges: Array(EDGES_MAX + 1).fill(edge) },
    { ...good, edges: [{ ...edge, sum: [[FIELDS, 1]] }] },
    { ...good, edges: [{ ...edge, sum: [[0, -1]] }] },
    { ...good, edges: [{ ...edge, sum: [[0, 1e308]] }] },
    {
      ...good,
      edges: [{ ...edge, failedResponses: [{ status: 503, flags: "call us", count: 1 }] }],
    },
    { ...good, refused: { "call us": 1 } },
  ])
    expect(await graphWith(responseOf(share))).toEqual([0, "its answer is malformed."]);
});

test("readers share one query, and the number of distinct queries is bounded", async () => {
  const a = start("a");
  start("b");
  await link.pass(120); // a younger server also asks for the age of the others
  await Promise.all([a.graph(), a.graph()]);
  await a.graph();
  expect(link.sent).toHaveLength(1);
  for (let i = 0; i < 100; i++)
    await a.traffic.read({ slotMs: 5_000, firstSlot: i, endSlot: i + 1 });
  expect(link.sent).toHaveLength(QUERIES_MAX);
});

test("only the servers' identity may query traffic, and only for a bounded window", async () => {
  start("a");
  const status = async (peer: Peer, endSlot = 1) => {
    const window = { slotMs: 5_000, firstSlot: 0, endSlot };
    return (await link.post(new URL("/servers/traffic", urlOf("a")), window, peer))?.status;
  };
  const server = verified(serverIdentity(TRUST_DOMAIN));
  expect([await status(server), await status(server, 1e12)]).toEqual([200, 400]);
  for (const peer of [
    { is: "none" } as const,
    { is: "expired", chain: [] } as const,
    { is: "refused", reason: "" } as const,
    verified(hostIdentity(TRUST_DOMAIN, "config-server")),
    verified(`spiffe://${TRUST_DOMAIN}/ns/default/sa/config-server`),
    verified(serverIdentity("other.test")),
  ])
    expect(await status(peer)).toBe(403);
});

test("a reader that exhausts its queries leaves others theirs", async () => {
  const a = start("a");
  start("b");
  const read = (operator: string, slot: number) =>
    runAsRequest(() => {
      setQueryOwner(operator);
      return a.traffic.read({ slotMs: 5_000, firstSlot: slot, endSlot: slot + 1 });
    });
  for (let i = 0; i < 100; i++) await read("greedy", i);
  expect(link.sent).toHaveLength(QUERIES_MAX);
  for (let i = 100; i < 110; i++) await read("ann", i);
  expect(link.sent).toHaveLength(QUERIES_MAX + 10);
});

test("a reader that exhausts the query limit leaves no gap in the series", async () => {
  const a = start("a");
  start("b");
  for (let i = 0; i < QUERIES_MAX; i++)
    await a.traffic.read({ slotMs: 5_000, firstSlot: i, endSlot: i + 1 });
  expect((await a.traffic.minute(1)).isWhole).toBe(true);
});

test("a host with many large edges does not push other hosts out of a response", () => {
  const edgeOf = (host: string, fields: number) => ({
    host,
    facts: { padding: "x".repeat(4_000) },
    failedResponsesSince: () => [],
    faultsIn: () => [],
    sum: (into: Float64Array) => into.fill(1, 0, fields),
  });
  const records = [...Array(EDGES_PER_HOST_MAX).fill(edgeOf("vm1", FIELDS)), edgeOf("vm2", 1)];
  const history = { records } as unknown as EdgeHistory;
  const { edges, isCut } = trafficShareOf(history, [], { slotMs: 5_000, firstSlot: 0, endSlot: 1 });
  expect([isCut, edges.some(({ host }) => host === "vm2")]).toEqual([true, true]);
});

test("every server knows a slow edge's usual latency and sums its route, also after the agent has moved", async () => {
  const [a, b, c] = three();
  for (let i = 0; i < 120; i++) {
    await link.pass(5);
    const latencies: EdgeSample["latencies"] =
      i < 30
        ? [
            [bucketOf(7), 93],
            [bucketOf(14), 7],
          ]
        : [[bucketOf(900), 100]];
    (i < 30 || i % 2 ? a : b).receive("vm1", sample("web", "shop", { requests: 100, latencies }));
  }
  for (const { graph, traffic } of [a, b, c]) {
    const { baselines } = await traffic.lastMinute();
    expect(baselines.usualLatency((await graph()).edges[0]?.id ?? "")?.p95Ms).toBeCloseTo(14, 0);
    const { rows } = await traffic.breakdown(
      (await traffic.lastMinute()).window,
      "shop.default.mesh",
    );
    expect(rows).toMatchObject([{ name: "default", figures: { requests: 1_200 } }]);
  }
});
