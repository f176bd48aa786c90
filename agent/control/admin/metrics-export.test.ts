// Tests metric scrapes and exports: overflow, Telemetry overrides, collectors and idle series.

import { expect, test } from "bun:test";
import { readResources } from "#agent/api/read-yaml.ts";
import type { AgentStatus } from "#agent/api/session/admin.ts";
import { SeededRandom } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { recordedCall } from "#agent/contracts/logs/logged-call.ts";
import { Evaluator } from "#agent/observe/expressions/evaluator.ts";
import { ExpressionTags } from "#agent/observe/expressions/expression-tags.ts";
import { EdgeSummary } from "#agent/observe/metrics/edges.ts";
import {
  RequestFamily,
  type Traffic,
  UNKNOWN_PARTY,
} from "#agent/observe/metrics/request-metrics.ts";
import {
  type DroppedSeries,
  NAMESPACE_TAGGED_SERIES_MAX,
  type SeriesAnnouncement,
  SeriesTable,
} from "#agent/observe/metrics/series.ts";
import { metricItems } from "#agent/protocol/otlp/metric-items.ts";
import { stateFilesIn } from "#test/support/base/state-files.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { compileDocuments } from "#test/support/mesh/document-mesh.ts";
import { providerDocuments, telemetryDocument } from "#test/support/telemetry/traced-mesh.ts";
import { MetricsExport, SWEEP_EVERY_MS } from "./metrics-export.ts";

const STATUS = {
  agentVersion: "1.2.3",
  server: { isConnected: true },
  problems: [],
  warnings: [],
  openConnections: 0,
  workers: 1,
  threadsReplaced: 0,
};

function agent(cells = 16_384) {
  const warnings: string[] = [];
  const sent: { text: string; points: number }[] = [];
  const sums = { count: 0, failing: 0 };
  const clock = new VirtualClock();
  const metrics = new MetricsExport(
    { metricsScrapers: [], outputCerts: undefined, connectionsMax: 1 },
    {
      clock,
      timers: clock,
      files: stateFilesIn("/nonexistent"),
      log: { ...SILENT_LOG, warn: (message) => void warnings.push(message) },
      random: new SeededRandom(1),
      encode: (...all) => Promise.resolve(metricItems(...all)),
      send: (_collector, [item, points]) =>
        void sent.push({ text: new TextDecoder().decode(item), points }),
      control: () => undefined,
      series: () => {
        sums.count++;
        if (sums.failing-- > 0) throw new Error("a bug");
        return tables;
      },
      status: () => STATUS as unknown as AgentStatus,
      isReady: () => true,
    },
  );
  const table: SeriesTable = new SeriesTable({ cells }, (one): void => {
    view.series.push(one);
    metrics.onSeries(one);
  });
  const view = {
    memory: table.memory,
    series: [] as SeriesAnnouncement[],
    free: (dropped: DroppedSeries) => table.free(dropped),
  };
  const tables = [view];
  const tags = new ExpressionTags(table, new Evaluator());
  const call = (
    from: string,
    to: string,
    status = 200,
    reporter: Traffic["reporter"] = "destination",
    authority = to,
  ) => {
    const traffic: Traffic = {
      reporter,
      security: "mutual_tls",
      source: { ...UNKNOWN_PARTY, workload: from, namespace: "default" },
      destination: { ...UNKNOWN_PARTY, workload: to, namespace: "default" },
      service: { host: to, name: to, namespace: "default" },
    };
    new RequestFamily(table, traffic).record(status, "-", 250, 1, 1);
    const record = { authority, response_code: status, response_flags: "-", duration: 250 };
    tags.request(traffic, recordedCall(traffic, false, record), 1, 1);
  };
  const scrape = async (inSeconds = false) =>
    (await Array.fromAsync(metrics.scrape(inSeconds))).join("");
  /** Returns the warnings of the compiler. The agent's one workload is default/client. */
  const declare = async (documents: string) => {
    const { client, problems } = compileDocuments(providerDocuments() + documents);
    await metrics.apply(client);
    tags.update(client);
    return problems.map(({ reason }) => reason);
  };
  const pass = async (ms: number) => {
    for (let i = 0; i < ms; i += 100) {
      clock.pass(100);
      await new Promise((resolve) => setImmediate(resolve));
    }
  };
  /** Advances the clock by an hour, as if a table were a quarter full. */
  const sweep = async (meanwhile = () => {}) => {
    metrics.onSeries({
      index: 2 ** 17,
      name: "",
      type: "counter",
      labels: {},
      buckets: undefined,
    });
    await import("#agent/observe/metrics/idle-series.ts");
    await pass(2_000);
    meanwhile();
    clock.pass(SWEEP_EVERY_MS - 2_000);
    await pass(2_000);
  };
  return { declare, pass, sweep, sent, sums, metrics, table, tables, warnings, call, scrape };
}

/** Sums the samples of one metric whose lines contain all `parts`. */
const sumOf = (text: string, name: string, ...parts: string[]): number =>
  text
    .split("\n")
    .filter((line) => line.startsWith(`${name}{`) && parts.every((part) => line.includes(part)))
    .reduce((sum, line) => sum + Number(line.split(" ").at(-1)), 0);

test("a full table merges callers, keeps service and status, loses no count, and is reported once", async () => {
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
  expect(metrics.warnings[0]?.hint).toContain("meshctl upgrade");
  const { edges, omitted } = new EdgeSummary().take(tables);
  expect(edges.length + omitted).toBe(502);
  expect(edges.filter(({ source }) => source.workload === "unknown")).toEqual([]);
});

test("a large scrape is sent in chunks of bounded size", async () => {
  const { metrics, call } = agent();
  for (let i = 0; i < 20; i++) call(`caller-${i}`, "web");
  const lengths = (await Array.fromAsync(metrics.scrape(false))).map(({ length }) => length);
  expect(lengths.length).toBeGreaterThan(5);
  expect(Math.max(...lengths)).toBeLessThan(100_000);
});

test("scrapes that arrive during an aggregation share the next one and include earlier calls", async () => {
  const { call, scrape, sums } = agent();
  call("client", "web");
  const first = scrape();
  while (sums.count === 0) await new Promise((resolve) => setImmediate(resolve));
  call("client", "web");
  const later = await Promise.all(Array.from({ length: 10 }, () => scrape()));
  await first;
  expect(later.map((text) => sumOf(text, "istio_requests_total"))).toEqual(Array(10).fill(2));
  expect(sums.count).toBeLessThanOrEqual(3);
});

test("a duration histogram in seconds has the same counts with scaled bounds", async () => {
  const { call, scrape } = agent();
  call("client", "web");
  const text = await scrape(true);
  expect(sumOf(text, "istio_request_duration_seconds_bucket", 'le="0.1"')).toBe(0);
  expect(sumOf(text, "istio_request_duration_seconds_bucket", 'le="0.25"')).toBe(1);
  expect(sumOf(text, "istio_request_duration_seconds_sum")).toBe(0.25);
  expect(text).not.toContain("milliseconds");
});

const forMesh = (metrics: string) =>
  telemetryDocument("istio-system/mesh", `metrics: [${metrics}]`);
const forClient = (metrics: string) =>
  telemetryDocument(
    "default/one",
    `selector: { matchLabels: { app: client } }, metrics: [${metrics}]`,
  );

test("removing a tag merges series only for the selected workload and side, and the graph keeps every caller", async () => {
  const { declare, call, scrape, tables } = agent();
  for (const to of ["client", "neighbour"]) for (const from of ["x", "y"]) call(from, to);
  call("client", "web", 200, "source");
  const tags = `source_workload: { operation: REMOVE }, env: { value: "'prod'" }`;
  expect(
    await declare(
      forClient(`{ overrides: [{ match: { mode: SERVER }, tagOverrides: { ${tags} } }] }`),
    ),
  ).toEqual([]);
  const lines = (await scrape())
    .split("\n")
    .filter((line) => line.startsWith("istio_requests_total"));
  expect(lines).toHaveLength(4);
  expect(lines.filter((line) => !line.includes("source_workload="))).toEqual([
    expect.stringMatching(/destination_workload="client".*env="prod"\} 2$/),
  ]);
  expect(new EdgeSummary().take(tables).edges).toHaveLength(5);
});

test("a workload enables one metric that the mesh has disabled, and all counts return without the Telemetry", async () => {
  const { declare, call, scrape } = agent();
  call("x", "client");
  call("x", "neighbour");
  await declare(
    forMesh("{ providers: [{ name: prometheus }], overrides: [{ disabled: true }] }") +
      forClient("{ overrides: [{ match: { metric: REQUEST_COUNT }, disabled: false }] }"),
  );
  const text = await scrape();
  expect(text.match(/^istio_req\w+/gm)).toEqual(["istio_requests_total"]);
  expect(text).toContain("ironmesh_agent_ready 1");
  await declare("");
  expect(sumOf(await scrape(), "istio_request_bytes_count")).toBe(2);
});

test("a collector gets every series of its workloads in bounded items, and nothing after a stop", async () => {
  const { metrics, declare, call, scrape, pass, sent } = agent(65_536);
  for (let i = 0; i < 200; i++) call(`caller-${i}`, "client");
  call("x", "neighbour");
  await declare(forClient("{ providers: [{ name: otel }], reportingInterval: 2s }"));
  expect(sumOf(await scrape(), "istio_requests_total")).toBe(1);
  const points = () => sent.reduce((sum, one) => sum + one.points, 0);
  for (let i = 0; i < 100 && points() < 800; i++) await pass(100);
  expect(points()).toBe(800);
  expect(sent.length).toBeGreaterThan(4);
  expect(sent.filter(({ text }) => /neighbour|ironmesh_agent/.test(text))).toEqual([]);
  metrics.stop();
  await pass(5_000);
  expect(points()).toBe(800);
});

test("a Telemetry cannot forge a measured label, set a reserved one, or hold an invalid expression", () => {
  const refusals = {
    [`destination_workload: { value: "'bank'" }`]: "is measured by the agent",
    [`le: { value: "'1'" }`]: "is reserved",
    [`my-tag: { value: "'1'" }`]: "must be a label name",
    "host: { value: request.hots }": "request.hots is not supported",
    "slow: { value: request.duration }": "expected a string, a number or a bool",
    "host: {}": "is missing",
    [`${Array.from({ length: 32 }, (_, i) => `t${i}: { value: "${i}" }`)} } }, { tagOverrides: { more: { value: "32" }`]:
      "at most 32 different expressions",
  };
  for (const [tag, reason] of Object.entries(refusals))
    expect(
      JSON.stringify(
        readResources(forMesh(`{ overrides: [{ tagOverrides: { ${tag} } }] }`), "t.yaml"),
      ),
    ).toContain(reason);
});

const BY_HOST =
  "{ match: { metric: REQUEST_COUNT }, tagOverrides: { host: { value: request.host } } }";

test("an expression tag splits only its metric and provider, and no request is counted twice", async () => {
  const { declare, tables, call, scrape, pass, sent } = agent();
  await declare(
    forClient(
      `{ providers: [{ name: prometheus }], overrides: [${BY_HOST}] }, { providers: [{ name: prometheus }, { name: otel }], reportingInterval: 1s }`,
    ),
  );
  for (const host of ["a.example", "a.example", `"\n\ud800${"b".repeat(200)}`])
    call("x", "client", 200, "destination", host);
  call("x", "neighbour");
  const text = await scrape();
  expect(sumOf(text, "istio_requests_total", 'host="a.example"')).toBe(2);
  expect(text).toContain(`host="\\"\ufffd\ufffd${"b".repeat(125)}..."} 1\n`);
  expect(sumOf(text, "istio_requests_total")).toBe(4);
  expect(sumOf(text, "istio_request_bytes_count")).toBe(4);
  expect(text).not.toMatch(/__|istio_request_bytes.*host=|neighbour.*host=/);
  await pass(2_000);
  expect(sent.length).toBeGreaterThan(0);
  expect(JSON.stringify(sent)).not.toContain("a.example");
  const { edges, omitted } = new EdgeSummary().take(tables);
  expect([omitted, ...edges.map(({ requests }) => requests)]).toEqual([0, 3, 1]);
  await declare("");
  expect(await scrape()).not.toContain("a.example");
  expect(sumOf(await scrape(), "istio_requests_total")).toBe(4);
});

test("a namespace's tag values are limited without losing counts, and idle values make room", async () => {
  const { declare, call, scrape, sweep } = agent();
  await declare(forClient(`{ overrides: [${BY_HOST}] }`));
  const request = (host: string) => call("x", "client", 200, "destination", host);
  for (let i = 0; i < NAMESPACE_TAGGED_SERIES_MAX + 50; i++) request(`h${i}`);
  const full = await scrape();
  expect(sumOf(full, "istio_requests_total", 'host="overflow"')).toBe(50);
  expect(sumOf(full, "istio_requests_total")).toBe(NAMESPACE_TAGGED_SERIES_MAX + 50);
  await sweep(() => request("h0"));
  request("new");
  const hosts = [...(await scrape()).matchAll(/host="(\w+)"/g)].map(([, host]) => host);
  expect(hosts).toEqual(["h0", "new"]);
});

test("an export that throws does not end the later ones", async () => {
  const { declare, call, pass, sent, sums } = agent();
  call("x", "client");
  sums.failing = 1;
  await declare(forClient("{ providers: [{ name: otel }], reportingInterval: 1s }"));
  await pass(5_000);
  expect(sent.length).toBeGreaterThan(0);
});

test("idle series are evicted for new ones, and an old counter never writes into their cells", async () => {
  const { table, tables, metrics, call, scrape, sweep } = agent();
  const oldCounter = table.counter("istio_tcp_sent_bytes_total", { reporter: "source" });
  oldCounter.add(7);
  table.counter("ironmesh_internal_errors_total").add();
  for (let i = 0; i < 120; i++) call(`old-${i}`, "web");
  const graph = new EdgeSummary();
  graph.take(tables);
  expect(metrics.warnings[0]).toBeDefined();
  await sweep();
  expect(metrics.warnings[0]).toBeUndefined();
  for (let i = 0; i < 90; i++) call(`new-${i}`, "web");
  oldCounter.add(2);
  const text = await scrape();
  expect(text).not.toMatch(/old-|overflow="true"/);
  expect(sumOf(text, "istio_requests_total")).toBe(90);
  expect(sumOf(text, "istio_request_bytes_count")).toBe(90);
  expect(sumOf(text, "istio_tcp_sent_bytes_total")).toBe(2);
  expect(text).toContain("\nironmesh_internal_errors_total 1\n");
  const names = graph.take(tables).edges.map(({ source }) => source.workload);
  expect(names.filter((name) => name.startsWith("new-"))).toHaveLength(90);
});

test("an idle series stays while an export adds it to a busy one, and a count during the sweep survives", async () => {
  const { declare, table, tables, call, scrape, sweep } = agent();
  const tags = "source_workload: { operation: REMOVE }";
  await declare(forClient(`{ overrides: [{ tagOverrides: { ${tags} } }] }`));
  for (const from of ["idle", "busy"]) call(from, "client");
  call("x", "neighbour");
  const graph = new EdgeSummary();
  graph.take(tables);
  for (const view of tables)
    view.free = (dropped) => {
      call("x", "neighbour");
      table.free(dropped);
    };
  await sweep(() => call("busy", "client"));
  const text = await scrape();
  expect(sumOf(text, "istio_requests_total", 'destination_workload="client"')).toBe(3);
  expect(sumOf(text, "istio_requests_total", 'destination_workload="neighbour"')).toBe(1);
  const callers = graph.take(tables).edges.map(({ source }) => source.workload);
  expect(callers.sort()).toEqual(["busy", "x"]);
});
