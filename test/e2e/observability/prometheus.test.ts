// Tests metrics, dashboards and alerts with Debian's Prometheus (test/peers/prometheus), which runs on
// host c with the configuration of docs/monitoring/. It discovers the agents by http_sd, and
// scrapes a over mTLS and b in plaintext.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { spawnSync } from "node:child_process";
import {
  chmodSync,
  chownSync,
  cpSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { resolve } from "node:path";
import { parse, stringify } from "yaml";
import { ADMIN_PATHS } from "#agent/api/session/admin.ts";
import { METRICS_SERVER_NAME } from "#agent/api/session/session.ts";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import { talk } from "#test/e2e/support/echo-client.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { BACKEND, UID } from "#test/e2e/support/ports.ts";
import { timed } from "#test/e2e/support/timed.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";
import type { Remote } from "#test/support/hosts/remote.ts";
import {
  legendsOf,
  menuOf,
  type PromSample,
  panelsOf,
  readDashboard,
} from "#test/support/telemetry/grafana.ts";
import { ISTIO_SERIES } from "#test/support/telemetry/istio-series.ts";

const can = await canRun("Prometheus");
const TOOLS = resolve(".cache/prometheus");
/** `manifests/addons/dashboards` of a checkout of Istio. No package has these files, so the set-up does not fetch them. */
const ISTIO_DASHBOARDS = process.env["IRONMESH_ISTIO_DASHBOARDS"];
const OURS = "docs/monitoring";
const SERVICES = `${OURS}/ironmesh-services.json`;
const FLEET = `${OURS}/ironmesh-fleet.json`;

let mesh: Mesh;
let client: Remote;
let certs: string;
let files: string;

const promtool = (input: string, ...args: string[]) => {
  const { status, stdout, stderr } = spawnSync(`${TOOLS}/promtool`, args, {
    input,
    encoding: "utf8",
  });
  return { status, output: stdout + stderr };
};
const api = (path: string, form: string) =>
  mesh.world.run(
    async (_kit, url) =>
      (await fetch(url)).json() as Promise<{ error?: string; data: { result: PromSample[] } }>,
    `http://127.0.0.1:9090/api/v1/${path}?${form}`,
  );
async function query(expression: string, time = ""): Promise<readonly PromSample[]> {
  const { error, data } = await api(
    "query",
    `time=${time}&query=${encodeURIComponent(expression)}`,
  );
  if (error !== undefined) throw new Error(`${expression}: ${error}`);
  return data.result;
}
const numberOf = async (expression: string): Promise<number> =>
  Number((await query(expression))[0]?.value[1]);
const until = (expression: string) =>
  eventually(expression, async () => (await query(expression).catch(() => [])).length > 0, 30_000);
const curl = (...args: string[]) => mesh.hosts.run("c", ["curl", "-sS", ...args], { uid: 0 });
const curlA = (path: string, ...args: string[]) =>
  curl(
    ...["--cacert", `${files}/ca.pem`, "--resolve", `${METRICS_SERVER_NAME}:15020:${ADDRESS.a}`],
    ...[`https://${METRICS_SERVER_NAME}:15020${path}`, ...args],
  );
const serverMetrics = async (): Promise<string> => {
  const token = `authorization: Bearer ${readFileSync(`${files}/token`, "utf8")}`;
  return (
    await curl("--cacert", `${files}/ca.pem`, "-H", token, `https://${ADDRESS.c}:15010/metrics`)
  ).stdout;
};

/**
 * The documented configuration with this lab's addresses and paths. The agents' job appears twice:
 * unchanged for b, and with its mTLS lines enabled for a.
 */
function configuration(): string {
  const text = readFileSync(`${OURS}/prometheus.yml`, "utf8")
    .replaceAll("mesh.example.com", ADDRESS.c)
    .replaceAll("/etc/prometheus/ironmesh", files)
    .replaceAll("/var/lib/ironmesh-certs", certs)
    .replaceAll("15s", "1s");
  const [plain, secure] = [parse(text), parse(text.replaceAll(/^( +)#(?! \S)/gm, "$1"))];
  const only = (regex: string) => [{ source_labels: ["instance"], regex, action: "keep" }];
  plain.scrape_configs[1].relabel_configs = only("b");
  const job = { ...secure.scrape_configs[1], job_name: "ironmesh-agents-mtls" };
  plain.scrape_configs.push({ ...job, relabel_configs: only("a") });
  return stringify(plain);
}

let round = 0;
/**
 * Generates HTTP requests, bytes on a persistent TCP connection and a config change, then waits for
 * the next scrape.
 */
async function generateActivity(): Promise<void> {
  for (const path of ["size/2000", "status/503"]) await mesh.curl(`http://web/${path}`);
  expect(await talk(client, { host: "raw", port: 9000 }, "kept", "hello")).toBe("hello");
  await mesh.apply(`
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: raw }
spec: { host: raw, trafficPolicy: { connectionPool: { tcp: { maxConnections: ${100 + round++} } } } }`);
  const now = await numberOf("vector(time())");
  await until(`min(timestamp(up)) > ${now}`);
}

if (can)
  beforeAll(async () => {
    certs = mkdtempSync(`${tmpdir()}/ironmesh-certs-`);
    chownSync(certs, UID.agent, UID.outside);
    chmodSync(certs, 0o2750);
    const onA = [
      "--metrics-scraper",
      "default/client",
      "--output-certs",
      `default/client=${certs}`,
    ];
    mesh = await Mesh.up({
      agentArgsOnA: onA,
      agentArgs: ["--metrics", "0.0.0.0:15020", "--workers", "2"],
    });
    client = await mesh.remote("a", UID.client);
    files = `${mesh.hosts.directory}/prometheus`;
    mkdirSync(files);
    chownSync(files, UID.outside, UID.outside);
    const made = await mesh.meshctl("auth", "operator", "create", "prometheus", "--role", "read");
    writeFileSync(`${files}/token`, made.trim());
    writeFileSync(`${files}/ca.pem`, await mesh.meshctl("dashboard", "--ca"));
    writeFileSync(`${files}/prometheus.yml`, configuration());
    for (const name of ["alerts.yml", "istio-panels.yml"])
      cpSync(`${OURS}/${name}`, `${files}/${name}`);
    const args = [`--config.file=${files}/prometheus.yml`, `--storage.tsdb.path=${files}/data`];
    const program = mesh.hosts.publicDir.copy(`${TOOLS}/prometheus`, "prometheus-server");
    const as = { uid: UID.outside, log: "prometheus" };
    mesh.hosts.spawn("c", [program, ...args, "--web.listen-address=127.0.0.1:9090"], as);
    await until("sum(up) == 3").catch(async (cause: unknown) => {
      throw new Error(
        `${cause}\n${JSON.stringify(await api("targets", ""))}${mesh.log("prometheus")}`,
      );
    });
    await generateActivity();
    await generateActivity();
  });
afterAll(async () => {
  await mesh?.down();
  if (certs !== undefined) rmSync(certs, { recursive: true });
});

timed(can, "Prometheus", () => {
  test("every series that Istio's dashboards read exists, with its labels", async () => {
    await until("irate(container_cpu_usage_seconds_total[1m])");
    for (const selector of ISTIO_SERIES) expect(await query(selector), selector).not.toEqual([]);
  });

  if (ISTIO_DASHBOARDS !== undefined)
    test("Istio's dashboards have data in every panel that is not about Go's runtime or injection", async () => {
      const names = [
        "istio-mesh-dashboard.gen",
        "istio-service-dashboard",
        "istio-workload-dashboard",
        "pilot-dashboard.gen",
      ];
      // Their irate() needs requests between the last two scrapes of both agents.
      const busy = 'count(irate(istio_requests_total{response_code="200"}[1m]) > 0) == 2';
      const { value } = await eventually("both agents report a request rate", async () => {
        await mesh.curl("http://web/size/2000");
        return (await query(busy))[0];
      });
      const then = (expression: string) => query(expression, `${value[0]}`);
      const all = [];
      for (const name of names) all.push(await panelsOf(`${ISTIO_DASHBOARDS}/${name}.json`, then));
      expect(all.map(({ empty }) => empty)).toEqual([
        ...[[], [], []],
        ["Memory Allocations", "Goroutines", "Injection"],
      ]);
      expect(all.map(({ filled }) => filled.length)).toEqual([7, 22, 19, 10]);
    });

  test("our dashboards have data in every panel", async () => {
    await generateActivity();
    for (const [file, count] of [
      [SERVICES, 9],
      [FLEET, 12],
    ] as const) {
      const { filled, empty } = await panelsOf(file, query);
      expect([empty, filled.length]).toEqual([[], count]);
    }
  });

  test("the destination agent labels a workload without services by its service account", async () => {
    const samples = await query('count by (source_workload) (istio_requests_total{instance="b"})');
    expect(samples.map(({ metric }) => metric["source_workload"])).toEqual(["client"]);
  });

  test("both agents count the bytes of a TCP connection that is still open, by destination", async () => {
    for (const way of ["sent", "received"]) {
      const by = "reporter, source_principal, destination_workload, destination_service";
      const samples = await query(`sum by (${by}) (istio_tcp_${way}_bytes_total)`);
      const ends = `spiffe://mesh.local/ns/default/sa/client backend raw.default.mesh ${round * "hello".length}`;
      const lines = samples.map(({ metric, value }) =>
        [...by.split(", ").map((name) => metric[name]), value[1]].join(" "),
      );
      expect(lines.sort()).toEqual([`destination ${ends}`, `source ${ends}`]);
    }
  });

  test("the alert rules pass their tests, and read only metrics that the mesh has", async () => {
    expect(promtool("", "test", "rules", `${OURS}/alerts.test.yml`)).toMatchObject({ status: 0 });
    const rules = readFileSync(`${OURS}/alerts.yml`, "utf8");
    const tested = readFileSync(`${OURS}/alerts.test.yml`, "utf8");
    for (const [, name] of rules.matchAll(/alert: (\w+)/g))
      expect(tested).toContain(`alertname: ${name}\n`);
    await client.run((kit) => void kit.sockets.get("kept")?.end());
    await client.run((kit) => void kit.sockets.delete("kept"));
    // This mesh has no gateway, quota, plug-in or audit sink. A later test causes the first denial.
    for (const [name] of rules.matchAll(
      /(?<![:\w])(?:istio|ironmesh|citadel)_(?!server_problems|gateway_|quota_|plugin_|log_lines_dropped|server_gateway|tcp_connections_denied)\w+/g,
    ))
      await until(name);
    expect(await query('ALERTS{alertstate="firing"}')).toEqual([]);
  });

  test("promtool accepts /metrics, and flags only the milliseconds on /stats/prometheus", async () => {
    const lint = (text: string) => promtool(text, "check", "metrics");
    const url = `http://${ADDRESS.b}:15020`;
    const istio = await curl("--compressed", `${url}/stats/prometheus`);
    const strict = await curl(`${url}/metrics`);
    expect(lint(istio.stdout).output).toBe(
      ["ironmesh_tcp_response", "istio_request"]
        .map(
          (name) =>
            `${name}_duration_milliseconds use base unit "seconds" instead of "milliseconds"\n`,
        )
        .join(""),
    );
    expect(strict.stdout).toContain("istio_request_duration_seconds_bucket");
    expect(strict.stdout).not.toContain("docs/reference/metrics.md");
    const server = await serverMetrics();
    expect(server).toContain("pilot_xds_pushes");
    for (const text of [strict.stdout, server])
      expect(lint(text)).toEqual({ status: 0, output: "" });
  });

  test("over mTLS only the configured scraper can read metrics, and readiness needs no certificate", async () => {
    const identity = JSON.parse(
      readFileSync(`${mesh.stateOf("agent-b")}/identities/default@backend.json`, "utf8"),
    );
    writeFileSync(`${files}/other.pem`, [...identity.certificates, identity.keyPem].join(""));
    for (const args of [[], ["--cert", `${files}/other.pem`]])
      expect((await curlA("/metrics", ...args)).stdout).toContain("--metrics-scraper");
    expect((await curlA("/metrics", "--cert", `${certs}/cert-and-key.pem`)).stdout).toContain(
      "istio_build",
    );
    expect((await curlA(ADMIN_PATHS.ready)).stdout).toBe("ready\n");
    expect((await curl(`http://${ADDRESS.a}:15020/metrics`)).stdout).toBe("");
  });

  test("scraping over mTLS continues after certificate renewal and an agent upgrade", async () => {
    const served = async () => (await curlA(ADMIN_PATHS.ready, "-w", "%{certs}")).stdout;
    const written = () => readFileSync(`${certs}/cert-and-key.pem`, "utf8");
    const [servedBefore, writtenBefore] = [await served(), written()];
    await fetch(`http://agent${ADMIN_PATHS.renew}`, {
      unix: `${mesh.stateOf("agent-a")}/admin.sock`,
      method: "PUT",
    });
    await eventually(
      "new certificates are written and served",
      async () => written() !== writtenBefore && (await served()) !== servedBefore,
    );
    const started = 'process_start_time_seconds{instance="a"}';
    const before = await numberOf(started);
    expect(await mesh.upgrade("a")).toMatchObject({ code: 0 });
    await until(`${started} > ${before}`);
    expect((await mesh.status("a"))?.warnings).toEqual([]);
  });

  test("a Telemetry changes the scrape, and the OpenTelemetry Collector gets the same counts over gRPC, protobuf and JSON", async () => {
    await startCollector();
    for (const form of Object.keys(FORMS)) {
      await mesh.apply(exportBy(form));
      await mesh.curl("http://web/size/10");
      const count =
        'istio_request_duration_milliseconds_count{reporter="destination", response_code="200"}';
      const calls = await mesh.metric(
        "b",
        "istio_request_duration_seconds_count",
        'response_code="200"',
      );
      await until(`${count.replace("}", `, form="${form}", source_principal=""}`)} == ${calls}`);
      const { histogram, total } = await eventually(`metrics by ${form}`, async () => {
        const metrics = await exportedBy("b");
        const pointOf = (name: string) =>
          metrics
            .filter((one) => one.name === name)
            .flatMap((one) => (one.sum ?? one.histogram)?.dataPoints ?? [])
            .findLast(({ attributes }) =>
              [form, "200"].every((text) =>
                attributes.some(({ value }) => value.stringValue === text),
              ),
            );
        const [histogram, total] = [
          "istio_request_duration_milliseconds",
          "istio_requests_total",
        ].map(pointOf);
        const hasState = metrics.some(({ name }) => name === "istio_build");
        return (
          hasState &&
          Number(histogram?.count) === calls &&
          total?.asDouble === calls && { histogram, total }
        );
      });
      const counts = histogram?.bucketCounts?.map(Number) ?? [];
      expect(counts).toHaveLength((histogram?.explicitBounds?.length ?? 0) + 1);
      expect(counts.reduce((sum, one) => sum + one)).toBe(calls);
      expect(Number(total.startTimeUnixNano) / 1e9).toBeCloseTo(
        await numberOf('process_start_time_seconds{instance="b"}'),
        2,
      );
    }
    await until("absent(istio_request_bytes_count)");
    expect(await mesh.metric("b", "ironmesh_otlp_dropped_total")).toBe(0);
  });
});

// These tests come last, because they add series and stop the agents.
timed(can, "our dashboards", () => {
  const untilDrawn = (file: string, title: string, legend: string, call: () => Promise<unknown>) =>
    eventually(`"${legend}" in "${title}"`, async () => {
      await call();
      return (await legendsOf(file, title, query)).includes(legend);
    });

  test("percentage panels have a soft maximum, because Grafana otherwise scales zeros to 10000%", () => {
    const unscaled = [SERVICES, FLEET]
      .flatMap((file) => readDashboard(file).panels)
      .filter(({ fieldConfig }) => fieldConfig?.defaults.unit === "percentunit")
      .filter(({ fieldConfig }) => !fieldConfig?.defaults.custom?.axisSoftMax);
    expect(unscaled.map(({ title }) => title)).toEqual([]);
  });

  test("the encryption panel shows a plaintext client without an agent", async () => {
    await untilDrawn(
      SERVICES,
      "Requests and connections by encryption",
      "HTTP none at destination",
      () => curl(`http://${ADDRESS.b}:${BACKEND.http}/size/1`),
    );
  });

  test("both dashboards show TCP connections that a policy denies", async () => {
    await mesh.apply(`
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: no-banner }
spec: { action: DENY, rules: [{ to: [{ operation: { ports: ["${BACKEND.banner}"] } }] }] }`);
    const call = () => curl("-m", "1", `http://${ADDRESS.b}:${BACKEND.banner}/`);
    await untilDrawn(SERVICES, "TCP connections", "raw.default.mesh denied", call);
    await untilDrawn(FLEET, "Handshakes and refusals", "TCP connection denied", call);
  });

  test("the TCP connection alert's condition holds when a policy denies a mesh client", async () => {
    const alert =
      'destination_service:istio_tcp_connections_closed:failing_ratio5m{destination_service="raw.default.mesh"}';
    expect(await query(alert)).toEqual([]);
    let calls = 0;
    const isPending = async (): Promise<boolean> => {
      await talk(client, { host: "raw", port: 9010 }, `denied-${calls++}`, "hello");
      return (await query(alert)).length > 0;
    };
    await eventually(alert, isPending, 60_000);
    const flagged = 'istio_tcp_connections_closed_total{response_flags!~"-|DC"}';
    const flags = (await query(flagged)).map(({ metric }) => [
      metric["reporter"],
      metric["response_flags"],
    ]);
    expect(new Set(flags.map(String))).toEqual(new Set(["source,UR"]));
  });

  test("the menus still list a host and a service after their agents have died", async () => {
    // After the upgrade, `mesh.kill` knows only the old process of a.
    for (const host of ["a", "b"] as const)
      process.kill((await mesh.untilServing(host)).pid, "SIGKILL");
    await until("absent(ironmesh_agent_ready)");
    expect(await menuOf(FLEET, "host", query)).toEqual(["a", "b"]);
    expect(await menuOf(SERVICES, "service", query)).toEqual([
      "raw.default.mesh",
      "web.default.mesh",
    ]);
  });
});

const FORMS = {
  grpc: "port: 4317",
  protobuf: "port: 4318, http: {}",
  json: "port: 4318, http: { encoding: JSON }",
};

const exportBy = (form: string): string => `
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: otel }
spec:
  hosts: [otel.test]
  resolution: STATIC
  ports: [{ number: 4317, name: grpc, protocol: GRPC }, { number: 4318, name: http, protocol: HTTP }]
  endpoints: [{ address: ${ADDRESS.c} }]
---
apiVersion: ironmesh.dev/v1
kind: MeshConfig
metadata: { name: mesh, namespace: istio-system }
spec:
  extensionProviders: [${Object.entries(FORMS).map(([name, fields]) => `{ name: ${name}, opentelemetry: { service: otel.test, ${fields} } }`)}]
---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: { name: mesh, namespace: istio-system }
spec:
  metrics:
    - providers: [{ name: ${form} }, { name: prometheus }]
      reportingInterval: 1s
      overrides:
        - { match: { metric: REQUEST_SIZE }, disabled: true }
        - tagOverrides: { source_principal: { operation: REMOVE }, form: { value: "'${form}'" } }
`;

/**
 * Starts the collector on c. It forwards the decoded data as JSON to a test server on the same
 * host.
 */
async function startCollector(): Promise<void> {
  await mesh.world.run(() => {
    const latest = new Map<string, unknown>();
    const { json } = process.getBuiltinModule("node:stream/consumers");
    const server = process.getBuiltinModule("node:http").createServer(async (request, response) => {
      response.setHeader("content-type", "application/json");
      if (request.method === "GET") return void response.end(JSON.stringify([...latest.values()]));
      const body = (await json(request)) as { resourceMetrics: Exported[] };
      for (const one of body.resourceMetrics) latest.set(JSON.stringify(one.resource), one);
      response.end("{}");
    });
    server.listen(4400, "127.0.0.1");
  });
  writeFileSync(
    `${files}/otelcol.yaml`,
    `receivers: { otlp: { protocols: { grpc: { endpoint: "${ADDRESS.c}:4317" }, http: { endpoint: "${ADDRESS.c}:4318" } } } }
exporters: { otlp_http: { endpoint: "http://127.0.0.1:4400", encoding: json, compression: none } }
service: { pipelines: { metrics: { receivers: [otlp], exporters: [otlp_http] } } }`,
  );
  const built = await runOrThrow(["bash", "test/peers/collector"]);
  const program = mesh.hosts.publicDir.copy(built.trim(), "otelcol");
  mesh.hosts.spawn("c", [program, "--config", `${files}/otelcol.yaml`], {
    uid: UID.outside,
    log: "otelcol",
  });
  await eventually(
    "the collector listens",
    async () => (await curl(`http://${ADDRESS.c}:4318/`)).code === 0,
  );
}

interface Points {
  readonly dataPoints: readonly {
    readonly attributes: readonly { readonly value: { readonly stringValue: string } }[];
    readonly startTimeUnixNano: string;
    readonly asDouble?: number;
    readonly count?: string;
    readonly bucketCounts?: readonly string[];
    readonly explicitBounds?: readonly number[];
  }[];
}
interface Exported {
  readonly resource: object;
  readonly scopeMetrics: readonly {
    readonly metrics: readonly {
      readonly name: string;
      readonly sum?: Points;
      readonly histogram?: Points;
    }[];
  }[];
}

/** The metrics of that host's latest export. */
async function exportedBy(host: string) {
  const all = await mesh.world.run(
    async () => (await fetch("http://127.0.0.1:4400/")).json() as Promise<Exported[]>,
  );
  return all
    .filter(({ resource }) => JSON.stringify(resource).includes(`"${host}"`))
    .flatMap(({ scopeMetrics }) => scopeMetrics.flatMap(({ metrics }) => metrics));
}
