// Traces with the real tools: Chromium, apps traced by OpenTelemetry, the OpenTelemetry Collector as a workload of the mesh, and Jaeger.
// Every span is read back from Jaeger's API.
import { afterAll, beforeAll, expect, test } from "bun:test";
import type { ChildProcess } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { cpSync, writeFileSync } from "node:fs";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { timed } from "#test/e2e/support/timed.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";
import { CHROMIUM } from "#test/support/telemetry/browser.ts";
import { type SeenSpan, spansIn } from "#test/support/telemetry/otlp-spans.ts";
import { openTelemetryPackages } from "#test/vm/probes/traced.ts";

const can = await canRun("traces");

const BUILD_MAX_MS = 1_800_000;
const USERS = { collector: 62_440, shop: 62_441, stock: 62_442 };
const PROVIDERS = {
  grpc: "service: otel.default.mesh, port: 4317",
  protobuf: "service: otel.default.mesh, port: 4318, http: {}",
  json: "service: otel.default.mesh, port: 4318, http: { encoding: JSON }",
  jaeger: "service: jaeger.test, port: 4317",
  wrong: "service: otel.default.mesh, port: 4318, http: { path: /elsewhere }",
};

const workload = (name: string, host: "a" | "b", uid: number, ports: string): string => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: ${name} }
spec:
  hosts: [${host}]
  serviceAccount: ${host === "a" ? "client" : "backend"}
  process: { uid: ${uid} }
  services: [{ name: ${name}, ports: [${ports}] }]
---`;
const MESH = `${workload("otel", "a", USERS.collector, "{ port: 4317, protocol: GRPC }, { port: 4318, protocol: HTTP }")}
${workload("shop", "b", USERS.shop, "{ port: 7210, protocol: HTTP }")}
${workload("stock", "a", USERS.stock, "{ port: 7211, protocol: HTTP }")}
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: edge, labels: { app: edge } }
spec: { hosts: [a], serviceAccount: client, process: { agent: true } }
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: edge }
spec:
  selector: { app: edge }
  servers: [{ port: { number: 8000, name: http, protocol: HTTP }, hosts: ["*"] }]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: edge }
spec:
  hosts: ["*"]
  gateways: [edge]
  http: [{ match: [{ uri: { exact: /buy } }], route: [{ destination: { host: shop } }] }]
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: jaeger }
spec:
  hosts: [jaeger.test]
  resolution: STATIC
  ports: [{ number: 4317, name: grpc, protocol: GRPC }]
  endpoints: [{ address: ${ADDRESS.c} }]
---
apiVersion: ironmesh.dev/v1
kind: MeshConfig
metadata: { name: mesh, namespace: istio-system }
spec:
  extensionProviders: [${Object.entries(PROVIDERS).map(([name, fields]) => `{ name: ${name}, opentelemetry: { ${fields} } }`)}]
`;
const COLLECTOR = `
receivers: { otlp: { protocols: { grpc: { endpoint: "0.0.0.0:4317" }, http: { endpoint: "0.0.0.0:4318" } } } }
exporters: { otlp_http: { endpoint: "http://${ADDRESS.c}:4318" } }
service: { pipelines: { traces: { receivers: [otlp], exporters: [otlp_http] } } }
`;

let mesh: Mesh;
let collector: ChildProcess;

const exportBy = (provider: keyof typeof PROVIDERS): Promise<void> =>
  mesh.apply(`
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: { name: mesh, namespace: istio-system }
spec:
  tracing:
    - providers: [{ name: ${provider} }]
      randomSamplingPercentage: 100
      customTags: { padding: { literal: { value: ${"x".repeat(1_000)} } } }
`);

async function tryGet(host: "a" | "c", url: string): Promise<string | undefined> {
  const { code, stdout } = await mesh.hosts.run(host, ["curl", "-s", url], { uid: 0 });
  return code === 0 ? stdout : undefined;
}

function startCollector(): void {
  const { directory } = mesh.hosts;
  const command = [`${directory}/otelcol`, "--config", `${directory}/otelcol.yaml`];
  collector = mesh.hosts.spawn("a", command, { uid: USERS.collector, log: "otelcol" });
}

async function startApps(): Promise<void> {
  const { publicDir: files, directory } = mesh.hosts;
  cpSync(await openTelemetryPackages(), `${directory}/python`, { recursive: true });
  const app = ["/usr/bin/python3", files.copy("test/otel/shop.py", "shop.py")];
  const receiver = `http://${ADDRESS.c}:4318/v1/traces`;
  const env = { PYTHONPATH: `${directory}/python` };
  const shop = [...app, "shop-app", "7210", receiver, "http://stock:7211/"];
  mesh.hosts.spawn("b", shop, { uid: USERS.shop, env, log: "shop" });
  const stock = [...app, "stock-app", "7211", receiver];
  mesh.hosts.spawn("a", stock, { uid: USERS.stock, env, log: "stock" });
  for (const name of ["shop", "stock"])
    await eventually(name, () => mesh.log(name).includes("listening"));
}

const JAEGER = "http://127.0.0.1:16686/api";
/** Waits until Jaeger has `count` spans of the trace, and returns them. */
const traceOf = (id: string, count: number): Promise<SeenSpan[]> =>
  eventually(
    `${count} spans of the trace ${id}`,
    async () => {
      await Bun.sleep(200);
      const { result = {} } = JSON.parse((await tryGet("c", `${JAEGER}/v3/traces/${id}`)) ?? "{}");
      const spans = spansIn(JSON.stringify(result));
      return spans.length >= count && spans;
    },
    20_000,
  );

/** Calls the backend in a new trace, and returns the trace's id. */
async function call(path: string, ...args: string[]): Promise<string> {
  const id = randomBytes(16).toString("hex");
  const parent = `traceparent: 00-${id}-00f067aa0ba902b7-01`;
  expect((await mesh.curl(`http://web${path}`, "-H", parent, ...args)).code).toBe("200");
  return id;
}

if (can)
  beforeAll(async () => {
    const built = async (name: string) =>
      (
        await runOrThrow(["bash", "test/peers/collector", name], { timeoutMs: BUILD_MAX_MS })
      ).trim();
    const [otelcol, jaeger] = [await built("otelcol"), await built("jaeger")];
    mesh = await Mesh.up({ agentArgs: ["--workers", "1"] });
    const { publicDir: files, directory } = mesh.hosts;
    const args = ["--collector.otlp.grpc.host-port=:4317", "--collector.otlp.http.host-port=:4318"];
    const as = { uid: UID.outside, log: "jaeger", env: { OTEL_TRACES_SAMPLER: "always_off" } };
    mesh.hosts.spawn("c", [files.copy(jaeger, "jaeger"), ...args], as);
    files.copy(otelcol, "otelcol");
    writeFileSync(`${directory}/otelcol.yaml`, COLLECTOR);
    startCollector();
    await eventually("the collector listens", () => tryGet("a", "http://127.0.0.1:4318/"));
    await eventually("Jaeger responds", () => tryGet("c", `${JAEGER}/services`));
    await mesh.apply(MESH);
    await exportBy("grpc");
    await startApps();
  }, 2 * BUILD_MAX_MS);
afterAll(() => mesh?.down());

timed(can, "traces", () => {
  test("one trace spans from the browser's request to the database, and its span times nest", async () => {
    const quiet = ["--disable-gpu", "--disable-background-networking", "--no-proxy-server"];
    const profile = `--user-data-dir=${mesh.hosts.directory}/chromium`;
    const browser = [CHROMIUM, "--headless", "--no-sandbox", ...quiet, profile, "--dump-dom"];
    const url = `http://${ADDRESS.a}:8000/buy`;
    const page = await mesh.hosts.run("c", [...browser, url], { uid: 0 }, 100_000);
    expect(page.stdout).toContain("42 in stock");
    const id = await eventually("the app's trace arrives", async () => {
      const found = await tryGet("c", `${JAEGER}/traces?service=stock-app`);
      return /"traceID":"(\w+)"/.exec(found ?? "")?.[1];
    });
    const spans = await traceOf(id, 8);
    const chain = spans.filter(({ parentSpanId }) => !parentSpanId);
    for (const parent of chain)
      chain.push(...spans.filter(({ parentSpanId }) => parentSpanId === parent.spanId));
    expect(chain.map(({ resource, name }) => `${resource["service.name"]}: ${name}`)).toEqual([
      "edge.default: GET shop.default.mesh",
      "shop.default: GET",
      "shop-app: GET /buy",
      "shop-app: call",
      "shop.default: GET stock.default.mesh",
      "stock.default: GET",
      "stock-app: GET /",
      "stock-app: SELECT",
    ]);
    expect(chain[0]?.tags["user_agent.original"]).toContain("Chrome");
    const starts = chain.map((span) => BigInt(span.startTimeUnixNano));
    // An app ends its server span after it has responded, so that span may outlast the agent's.
    const ends = chain
      .filter(({ name }) => !name.startsWith("GET /"))
      .map((span) => BigInt(span.endTimeUnixNano));
    const times = [...starts, ...ends.reverse()];
    expect(times).toEqual(times.toSorted((a, b) => Number(a - b)));
  });

  test("every transport delivers the same spans, in large batches and with a client's invalid text", async () => {
    const header = `${mesh.hosts.directory}/header`;
    writeFileSync(header, Buffer.from("user-agent: a\xffb\xc3\xa4", "latin1"));
    const seen = [];
    for (const provider of ["grpc", "protobuf", "json", "jaeger"] as const) {
      await exportBy(provider);
      const spans = await traceOf(await call("/same?[1-100]", "-H", `@${header}`), 200);
      expect(new Set(spans.map(({ spanId }) => spanId)).size).toBe(200);
      const server = spans.find(({ kind }) => kind === 2);
      seen.push({ ...server?.resource, ...server?.tags, "guid:x-request-id": "" });
      const sent = () => mesh.metric("b", "ironmesh_otlp_sent_total", `provider="${provider}"`);
      await eventually(
        `the spans sent to ${provider} are counted`,
        async () => (await sent()) >= 100,
      );
    }
    expect(seen[0]).toMatchObject({
      "service.name": "backend.default",
      "url.path": "/same",
      "http.response.status_code": 200,
      "user_agent.original": "a\ufffdbä",
    });
    for (const other of seen) expect(other).toEqual(seen[0] ?? other);
    for (const host of ["a", "b"] as const)
      expect(await mesh.metric(host, "ironmesh_otlp_dropped_total")).toBe(0);
  });

  test("spans that the collector rejects are counted, and the reason is logged", async () => {
    await exportBy("wrong");
    await call("/refused");
    const lost = () => mesh.metric("b", "ironmesh_otlp_dropped_total", 'reason="refused"');
    expect(
      await eventually("the lost spans are counted", async () => (await lost()) || undefined),
    ).toBe(1);
    await eventually("the warning is logged", () =>
      mesh.log("agent-b").includes("HTTP status 404"),
    );
  });

  test("requests pass while the collector is down, and their spans arrive when it is back", async () => {
    await exportBy("grpc");
    collector.kill("SIGKILL");
    await once(collector, "exit");
    const id = await call("/meanwhile");
    await eventually("the warning is logged", () =>
      mesh.log("agent-b").includes("OTLP export failed"),
    );
    for (const host of ["a", "b"] as const)
      expect(await mesh.metric(host, "ironmesh_internal_errors_total")).toBe(0);
    startCollector();
    expect(await traceOf(id, 2)).toHaveLength(2);
  });

  test("a stopping agent flushes its last spans", async () => {
    await mesh.kill("b");
    const agent = mesh.startAgent("b");
    await mesh.untilServing("b");
    await eventually("a span of the new agent", async () => {
      await mesh.curl("http://web/first");
      return (await mesh.metric("b", "ironmesh_otlp_sent_total")) > 0;
    });
    const id = await call("/last");
    agent.kill("SIGTERM");
    await once(agent, "exit");
    expect(await traceOf(id, 2)).toHaveLength(2);
  });
});
