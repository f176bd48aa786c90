// Tests that every printed quantile is within 15 % of the truth, while exports keep Istio's buckets.
import { expect, test } from "bun:test";
import { AGENT_MESSAGE_BYTES_MAX } from "#agent/api/messages/agent-messages.ts";
import { latencyText } from "#agent/api/operator/latency-text.ts";
import {
  EDGES_PER_REPORT_MAX,
  HISTOGRAM_BOUNDS,
  LATENCY_BOUNDS,
} from "#agent/api/session/edges.ts";
import { EdgeSummary } from "#agent/observe/metrics/edges.ts";
import { sumFamilies } from "#agent/observe/metrics/prometheus.ts";
import {
  ConnectionFamily,
  RequestFamily,
  type Traffic,
  UNKNOWN_PARTY,
} from "#agent/observe/metrics/request-metrics.ts";
import {
  SERIES_TABLE_DEFAULTS,
  type SeriesAnnouncement,
  SeriesTable,
} from "#agent/observe/metrics/series.ts";
import { latencyIndex, latencyQuantile, NO_REQUESTS } from "#agent/policy/rollout-analysis.ts";
import { figuresOf } from "#registry/traffic/edge-figures.ts";
import { FIELDS, SLOT_MS, TrafficRecord } from "#registry/traffic/edge-record.ts";

const trafficTo = (host: string): Traffic => ({
  reporter: "source",
  source: UNKNOWN_PARTY,
  destination: UNKNOWN_PARTY,
  service: { host, name: host, namespace: "default" },
  security: "none",
});

function newThread() {
  const series: SeriesAnnouncement[] = [];
  const table = new SeriesTable(SERIES_TABLE_DEFAULTS, (announced) => series.push(announced));
  const observe = (ms: number): void => {
    new RequestFamily(table, trafficTo("shop")).record(200, "-", ms, 0, 0);
    new ConnectionFamily(table, trafficTo("db")).responses.responded(ms, 0);
  };
  return { table, observe, views: [{ memory: table.memory, series }] };
}

function expectPrinted(estimateMs: number | undefined, trueMs: number): void {
  const text = latencyText(estimateMs ?? 0);
  const printedMs = Number.parseFloat(text) * (text.endsWith(" s") ? 1_000 : 1);
  expect(Math.abs(printedMs / trueMs - 1), `${trueMs} ms as ${text}`).toBeLessThan(0.15);
}

test("the p95 of an HTTP or TCP edge is within 15 % at both ends of every bucket", () => {
  const { observe, views } = newThread();
  const summary = new EdgeSummary();
  for (const ms of LATENCY_BOUNDS.flatMap((bound) => [bound, bound * 1.0001]).slice(1)) {
    observe(ms);
    const { edges } = summary.take(views);
    expect(edges).toHaveLength(2);
    for (const edge of edges) {
      const record = new TrafficRecord();
      const sum = new Float64Array(FIELDS);
      record.add(edge, 0, SLOT_MS);
      record.sum(sum, { slotMs: SLOT_MS, firstSlot: 0, endSlot: 1 });
      expectPrinted(figuresOf(sum, 5).p95Ms, ms);
    }
  }
});

test("the p95 of a Rollout is within 15 %", () => {
  for (let ms = 0.06; ms < 260_000; ms *= 1.01)
    expectPrinted(latencyQuantile(NO_REQUESTS.with(latencyIndex(ms), 9), 0.95), ms);
});

test("exported durations have exactly Istio's buckets", () => {
  const { observe, views } = newThread();
  const values = HISTOGRAM_BOUNDS.flatMap((bound) => [bound, bound + 0.125]);
  for (const ms of values) observe(ms);
  const cells = [1, ...HISTOGRAM_BOUNDS.slice(1).fill(2), 1, values.reduce((a, b) => a + b)];
  const expected = { samples: [{ buckets: HISTOGRAM_BOUNDS, cells: Float64Array.from(cells) }] };
  expect(sumFamilies(views).filter(({ name }) => name.includes("duration"))).toMatchObject([
    expected,
    expected,
  ]);
});

test("a report of edges that use every bucket fits in a message, and counts what it omits", () => {
  const { table, views } = newThread();
  for (let i = 0; i < EDGES_PER_REPORT_MAX; i++) {
    const { responses } = new ConnectionFamily(table, trafficTo(`db-${i}`));
    for (const ms of LATENCY_BOUNDS) responses.responded(ms, 0);
  }
  const report = new EdgeSummary().take(views);
  expect(JSON.stringify(report).length).toBeLessThan(AGENT_MESSAGE_BYTES_MAX / 2);
  expect(report.edges.length + report.omitted / LATENCY_BOUNDS.length).toBe(EDGES_PER_REPORT_MAX);
});
