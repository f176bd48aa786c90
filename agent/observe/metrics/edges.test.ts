// Tests summarising metric series into edges of the service graph.

import { describe, expect, test } from "bun:test";
import {
  EDGES_PER_REPORT_MAX,
  FAILURES_PER_EDGE_MAX,
  LATENCY_BOUNDS,
} from "#agent/api/session/edges.ts";
import { bucketIndex } from "#agent/base/quantile.ts";
import { FAULTS_PER_EDGE_MAX } from "#agent/contracts/health/call-fault.ts";
import { classifyCall } from "#agent/contracts/health/call-outcome.ts";
import { EdgeSummary } from "./edges.ts";
import { ConnectionFamily, type Party, RequestFamily, type Traffic } from "./request-metrics.ts";
import { type SeriesAnnouncement, SeriesTable } from "./series.ts";

function thread(cells = 65_536) {
  const series: SeriesAnnouncement[] = [];
  const table = new SeriesTable({ cells }, (s) => series.push(s));
  return { table, view: { memory: table.memory, series } };
}

const party = (workload: string): Party => ({
  workload,
  namespace: "default",
  principal: `spiffe://mesh.test/ns/default/sa/${workload}`,
  app: workload,
  version: "v1",
});
const traffic = (parts: Partial<Traffic> = {}): Traffic => ({
  reporter: "source",
  source: party("web"),
  destination: party("shop"),
  service: { host: "shop.default.mesh", name: "shop", namespace: "default" },
  security: "mutual_tls",
  ...parts,
});

describe("edges", () => {
  test("the counts of all threads for one edge are reported once, as a delta", () => {
    const [one, two] = [thread(), thread()];
    const summary = new EdgeSummary();
    const first = new RequestFamily(one.table, traffic());
    const second = new RequestFamily(two.table, traffic());
    first.record(200, "-", 3, 10, 20);
    second.record(200, "-", 30, 10, 20);
    second.record(503, "UF", 0.2, 10, 20);
    const { edges, omitted } = summary.take([one.view, two.view]);
    expect(omitted).toBe(0);
    expect(edges).toEqual([
      {
        reporter: "source",
        source: {
          workload: "web",
          namespace: "default",
          identity: "spiffe://mesh.test/ns/default/sa/web",
        },
        destination: {
          workload: "shop",
          namespace: "default",
          identity: "spiffe://mesh.test/ns/default/sa/shop",
        },
        service: "shop.default.mesh",
        protocol: "http",
        security: "mutual_tls",
        requests: 3,
        failed: 1,
        failedResponses: [{ status: 503, flags: "UF", count: 1 }],
        latencies: [
          [bucketIndex(LATENCY_BOUNDS, 0.2), 1],
          [bucketIndex(LATENCY_BOUNDS, 3), 1],
          [bucketIndex(LATENCY_BOUNDS, 30), 1],
        ],
        opened: 0,
        broken: 0,
        sentBytes: 0,
        receivedBytes: 0,
      },
    ]);
    expect(summary.take([one.view, two.view]).edges).toEqual([]);
    first.record(404, "-", 3, 10, 20);
    const [again] = summary.take([one.view, two.view]).edges;
    expect(again).toMatchObject({
      requests: 1,
      rejected: 1,
      failedResponses: [{ status: 404, count: 1 }],
    });
  });

  test("a request without a response fails unless its client disconnected, and extreme latencies are kept", () => {
    const { table, view } = thread();
    const family = new RequestFamily(table, traffic());
    family.record(0, "DC", 1e9, 1, 1);
    family.record(0, "UC", 1e9, 1, 1);
    const [edge] = new EdgeSummary().take([view]).edges;
    expect(edge).toMatchObject({
      requests: 2,
      failed: 1,
      latencies: [[LATENCY_BOUNDS.length, 2]],
    });
  });

  test("an opaque connection reports bytes, and counts as broken unless an end closed it", () => {
    const { table, view } = thread();
    const family = new ConnectionFamily(table, traffic({ security: "none" }));
    for (const flags of ["-", "DC", "UF"]) {
      family.opened();
      family.addBytes(100, 1);
      family.closed(flags);
    }
    const [edge] = new EdgeSummary().take([view]).edges;
    const bytes = { receivedBytes: 300, sentBytes: 3 };
    expect(edge).toMatchObject({
      protocol: "tcp",
      security: "none",
      opened: 3,
      broken: 1,
      failedDials: 1,
      ...bytes,
    });
  });

  test("a failed or denied gRPC call is reported as such despite its HTTP status 200", () => {
    const { table, view } = thread();
    const family = new RequestFamily(table, traffic());
    for (const grpc of ["0", "5", "7", "14"]) family.record(200, "-", 1, 1, 1, grpc);
    expect(new EdgeSummary().take([view]).edges).toMatchObject([
      {
        requests: 4,
        rejected: 1,
        denied: 1,
        failed: 1,
        failedResponses: [
          { status: 404, count: 1 },
          { status: 403, count: 1 },
          { status: 503, count: 1 },
        ],
      },
    ]);
  });

  test("a connection that policy denied is reported as denied, not as broken", () => {
    const { table, view } = thread();
    const family = new ConnectionFamily(table, traffic({ reporter: "destination" }));
    family.denied({ reason: "authorization", subject: "default/only" });
    family.closed("-");
    expect(new EdgeSummary().take([view]).edges).toMatchObject([
      { opened: 1, broken: 0, requests: 0, failedResponses: [{ status: 403, count: 1 }] },
    ]);
  });

  test("faults are reported with their edge, and a scan's addresses are summed", () => {
    const { table, view } = thread();
    const family = new ConnectionFamily(table, traffic());
    for (let port = 1; port <= 600; port++)
      family.denied({ reason: "registry_only", subject: `192.0.2.1:${port}` });
    family.failed({ reason: "connect_failure", subject: "run `rm -rf`", error: "ECONNREFUSED" });
    const { edges, breakdown } = new EdgeSummary().take([view]);
    const faults = edges[0]?.faults ?? [];
    expect(faults.length).toBeLessThanOrEqual(FAULTS_PER_EDGE_MAX);
    expect(faults.reduce((sum, { count }) => sum + count, 0)).toBe(601);
    expect(faults).toContainEqual({
      outcome: "failed",
      reason: "connect_failure",
      error: "ECONNREFUSED",
      count: 1,
    });
    expect(view.series.length).toBeLessThan(600);
    expect(breakdown.map(({ requests }) => requests)).toEqual([0]);
  });

  test.each([
    [200, "-"],
    [504, "UT"],
    [0, "DC"],
  ])("an abandoned request counts once, as unanswered, if it ends with %d %s", (status, flags) => {
    const { table, view } = thread();
    const family = new RequestFamily(table, traffic());
    const summary = new EdgeSummary();
    family.abandoned();
    expect(summary.take([view]).edges).toMatchObject([{ requests: 1, unanswered: 1 }]);
    family.record(status, flags, 9_000, 10, 0);
    family.endedLate(status, flags, classifyCall(status, flags));
    family.record(200, "-", 1, 10, 20);
    const [edge] = summary.take([view]).edges;
    expect(edge).toMatchObject({ requests: 1, failedResponses: [] });
    expect([edge?.failed, edge?.unanswered]).toEqual([undefined, undefined]);
  });

  test("only the busiest edges fit in a report, and the rest count as omitted", () => {
    const { table, view } = thread(2_000_000);
    const summary = new EdgeSummary();
    const count = EDGES_PER_REPORT_MAX + 3;
    for (let i = 0; i < count; i++) {
      const family = new ConnectionFamily(table, traffic({ source: party(`caller-${i}`) }));
      for (let n = 0; n < (i < 3 ? 1 : 2); n++) family.opened();
    }
    const { edges, omitted } = summary.take([view]);
    expect(edges).toHaveLength(EDGES_PER_REPORT_MAX);
    expect(edges.every(({ opened }) => opened === 2)).toBe(true);
    expect(omitted).toBe(3);
    expect(summary.take([view])).toEqual({ edges: [], breakdown: [], omitted: 0 });
  });

  test("requests in the table's overflow series belong to no edge and are counted", () => {
    const { table, view } = thread(600);
    for (let i = 0; i < 5; i++) {
      new RequestFamily(table, traffic({ source: party(`caller-${i}`) })).record(200, "-", 1, 1, 1);
    }
    const { edges, omitted } = new EdgeSummary().take([view]);
    expect(edges.length + omitted).toBe(5);
    expect(omitted).toBeGreaterThan(0);
  });

  test("an app with many distinct statuses does not exhaust another service's series", () => {
    const { table, view } = thread();
    const family = new RequestFamily(table, traffic());
    for (let status = 200; status < 600; status++)
      for (const grpc of [undefined, "", "0", "5", "13"]) family.record(status, "-", 1, 1, 1, grpc);
    const other = traffic({ destination: party("bank") });
    new RequestFamily(table, other).record(200, "-", 1, 1, 1);
    const { edges, omitted } = new EdgeSummary().take([view]);
    const reported = edges.map(({ destination, requests }) => [destination.workload, requests]);
    expect([reported, omitted]).toEqual([
      [
        ["shop", 2_000],
        ["bank", 1],
      ],
      0,
    ]);
  });

  test("kinds of failed responses are bounded, and the most frequent are kept", () => {
    const { table, view } = thread();
    const family = new RequestFamily(table, traffic());
    for (let i = 0; i <= FAILURES_PER_EDGE_MAX; i++) {
      for (let n = 0; n <= i; n++) family.record(400 + i, "-", 1, 1, 1);
    }
    const [edge] = new EdgeSummary().take([view]).edges;
    expect(edge?.failedResponses).toHaveLength(FAILURES_PER_EDGE_MAX);
    expect(edge?.failedResponses[0]).toEqual({
      status: 400 + FAILURES_PER_EDGE_MAX,
      flags: "-",
      count: FAILURES_PER_EDGE_MAX + 1,
    });
  });
});
