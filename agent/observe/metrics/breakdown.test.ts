// Tests the series by endpoint and route, from the data thread's table to the edge report.
import { expect, test } from "bun:test";
import { classifyCall } from "#agent/contracts/health/call-outcome.ts";
import { Breakdown } from "./breakdown.ts";
import { EdgeSummary } from "./edges.ts";
import { renderPrometheus } from "./prometheus.ts";
import {
  BREAKDOWN_SERIES_MAX,
  SERIES_TABLE_DEFAULTS,
  type SeriesAnnouncement,
  SeriesTable,
} from "./series.ts";
import { TrafficCounters } from "./traffic-counters.ts";

function newTable() {
  const series: SeriesAnnouncement[] = [];
  const table = new SeriesTable(SERIES_TABLE_DEFAULTS, (one) => series.push(one));
  return {
    breakdown: new Breakdown(table, "shop.default.mesh", "10.0.0.2:80"),
    view: { memory: table.memory, series },
  };
}

test("an endpoint's outcomes reach the report, and neither an edge nor a metrics export", () => {
  const { breakdown, view } = newTable();
  for (const grpc of ["0", "14", "7"]) breakdown.countAttempt(classifyCall(200, "-", grpc), 7);
  breakdown.countConnection("broken");
  expect(new EdgeSummary().take([view])).toMatchObject({
    edges: [],
    omitted: 0,
    breakdown: [{ name: "10.0.0.2:80", requests: 3, failed: 1, broken: 1, latencies: [[22, 3]] }],
  });
  expect(renderPrometheus([view])).toBe("");
});

test("routes beyond the limit share one series", () => {
  const { breakdown, view } = newTable();
  for (let i = 0; i < BREAKDOWN_SERIES_MAX + 500; i++) breakdown.countRoute(`${i}`, "succeeded", 1);
  expect(view.series).toHaveLength(BREAKDOWN_SERIES_MAX + 1);
  expect(new EdgeSummary().take([view]).breakdown[0]).toMatchObject({
    name: "(other)",
    requests: 500,
  });
});

test("a response that its upstream or a timeout truncates is a failure of its edge", () => {
  const edge = new TrafficCounters();
  for (const flags of ["-", "DC", "DI", "UC", "UT"]) edge.addResponses(200, flags, 1);
  edge.addResponses(101, "UC", 1);
  const failedResponses = [{ flags: "UC" }, { flags: "UT" }];
  expect(edge.counts()).toMatchObject({ requests: 6, failed: 2, failedResponses });
});
