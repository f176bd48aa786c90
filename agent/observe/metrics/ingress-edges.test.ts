// Tests which events at a gateway count as failures of its ingress edge.
import { expect, test } from "bun:test";
import type { EdgeProtocol } from "#agent/api/session/edges.ts";
import { EdgeSummary } from "./edges.ts";
import { GatewayMetrics } from "./gateway-metrics.ts";
import { type SeriesAnnouncement, SeriesTable } from "./series.ts";

function gateway(protocol: EdgeProtocol) {
  const series: SeriesAnnouncement[] = [];
  const table = new SeriesTable({ cells: 4_096 }, (announced) => series.push(announced));
  const edges = () => new EdgeSummary().take([{ memory: table.memory, series }]).edges;
  return { metrics: new GatewayMetrics(table, "default/edge", 443, protocol), series, edges };
}

test("scanners cause no failure on an ingress edge", () => {
  const { metrics, edges } = gateway("http");
  for (const result of [
    "not_tls",
    "overloaded",
    "unknown_server_name",
    "rejected_by_client",
    "tls_error",
  ] as const)
    metrics.countHandshake(result);
  metrics.countRequest(505, "DPE", undefined);
  metrics.countRequest(404, "NR", undefined);
  expect(edges()).toMatchObject([{ requests: 1, rejected: 1, broken: 0, failedHandshakes: 4 }]);
});

test("a missing certificate fails a connection, and a policy denies it", () => {
  const { metrics, edges } = gateway("tcp");
  metrics.countHandshake("certificate_unavailable");
  metrics.countConnection("denied");
  expect(edges()).toMatchObject([{ opened: 2, broken: 1, failedResponses: [{ status: 403 }] }]);
});

test("an app's statuses create a bounded number of series", () => {
  const { metrics, series } = gateway("http");
  for (let status = 200; status < 1_000; status++) metrics.countRequest(status, "-", undefined);
  expect(series.length).toBeLessThan(80);
});
