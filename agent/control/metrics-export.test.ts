import { expect, test } from "bun:test";
import { VirtualClock } from "../../test/support/virtual-clock.ts";
import type { AgentStatus } from "../api/admin.ts";
import { SILENT_LOG } from "../base/log.ts";
import { EdgeSummary } from "../observe/edges.ts";
import { RequestFamily, type Traffic, UNKNOWN_PARTY } from "../observe/request-metrics.ts";
import { type SeriesAnnouncement, SeriesTable } from "../observe/series.ts";
import { MetricsExport } from "./metrics-export.ts";

const STATUS = {
  ...{ agentVersion: "1.2.3", server: { isConnected: true }, problems: [] },
  ...{ openConnections: 0, workers: 1, threadsReplaced: 0 },
};

function agent(cells = 8_192) {
  const series: SeriesAnnouncement[] = [];
  const warnings: string[] = [];
  const clock = new VirtualClock();
  const metrics = new MetricsExport(
    { stateDir: "", metricsScrapers: [], outputCerts: undefined, connectionsMax: 1 },
    {
      ...{ clock, timers: clock },
      log: { ...SILENT_LOG, warn: (message) => void warnings.push(message) },
      control: () => undefined,
      series: () => tables,
      status: () => STATUS as unknown as AgentStatus,
      isReady: () => true,
    },
  );
  const table = new SeriesTable({ cells }, (one) => {
    series.push(one);
    metrics.noteSeries(one);
  });
  const tables = [{ memory: table.memory, series }];
  const call = (
    from: string,
    to: string,
    status = 200,
    reporter: Traffic["reporter"] = "destination",
  ) =>
    new RequestFamily(table, {
      ...{ reporter, security: "mutual_tls" },
      source: { ...UNKNOWN_PARTY, workload: from, namespace: "default" },
      destination: { ...UNKNOWN_PARTY, workload: to, namespace: "default" },
      service: { host: to, name: to, namespace: "default" },
    }).record(status, "-", 250, 1, 1);
  const scrape = async (inSeconds = false) =>
    (await Array.fromAsync(metrics.scrape(inSeconds))).join("");
  return { metrics, table, tables, warnings, call, scrape };
}

/** Of the lines of one metric that contain all parts. */
const sumOf = (text: string, name: string, ...parts: string[]): number =>
  text
    .split("\n")
    .filter((line) => line.startsWith(`${name}{`) && parts.every((part) => line.includes(part)))
    .reduce((sum, line) => sum + Number(line.split(" ").at(-1)), 0);

test("a full table folds callers, keeps service and status, loses no count, and is reported once", async () => {
  const { metrics, table, tables, warnings, call, scrape } = agent();
  call("first", "web");
  expect(await scrape()).toContain("\nironmesh_series_overflow 0\n");
  for (let i = 0; i < 500; i++) call(`caller-${i}`, "web");
  call("late", "web", 503);
  table.counter("ironmesh_mesh_refused_total", { reason: "expired" }).add();
  const text = await scrape();
  expect(sumOf(text, "istio_requests_total", 'destination_service="web"')).toBe(502);
  expect(sumOf(text, "istio_requests_total", 'response_code="503"', 'overflow="true"')).toBe(1);
  expect(text).toContain('ironmesh_mesh_refused_total{reason="expired"} 1\n');
  expect(text).toContain("\nironmesh_series_overflow 1\n");
  expect(warnings).toEqual([expect.stringContaining("table of metric series is full")]);
  expect(metrics.troubles[0]?.next).toContain("meshctl upgrade");
  const { edges, omitted } = new EdgeSummary().take(tables);
  expect(edges.length + omitted).toBe(502);
  expect(edges.filter(({ source }) => source.workload === "unknown")).toEqual([]);
});

test("a large scrape comes in pieces of bounded size", async () => {
  const { metrics, call } = agent();
  for (let i = 0; i < 20; i++) call(`caller-${i}`, "web");
  const lengths = (await Array.fromAsync(metrics.scrape(false))).map(({ length }) => length);
  expect(lengths.length).toBeGreaterThan(5);
  expect(Math.max(...lengths)).toBeLessThan(100_000);
});

test("in seconds, a duration has the same counts under scaled bounds", async () => {
  const { call, scrape } = agent();
  call("client", "web");
  const text = await scrape(true);
  expect(sumOf(text, "istio_request_duration_seconds_bucket", 'le="0.1"')).toBe(0);
  expect(sumOf(text, "istio_request_duration_seconds_bucket", 'le="0.25"')).toBe(1);
  expect(sumOf(text, "istio_request_duration_seconds_sum")).toBe(0.25);
  expect(text).not.toContain("milliseconds");
});
