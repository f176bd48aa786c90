// Traces, metrics and logs of real agents reach an OpenTelemetry Collector behind TLS, and `meshctl logs` follows two hosts.
// test/deno/mesh-observability.test.ts runs this file under Deno too.

import { afterAll, beforeAll, expect } from "bun:test";
import { chmodSync, existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { testIf } from "#test/support/base/test-if.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";
import { testCa, testLeaf } from "#test/support/security/test-pki.ts";

const can = await canRun("telemetry");
const test = testIf(can);
const APP = { uid: 62_450, port: 7_220 };
const files = mkdtempSync(`${tmpdir()}/ironmesh-e2e-telemetry-`);
const read = (name: string): string =>
  existsSync(`${files}/${name}`) ? readFileSync(`${files}/${name}`, "utf8") : "";
let mesh: Mesh;

const collector = (name: string): string => `
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: ${name} }
spec:
  hosts: [${name}.test]
  resolution: STATIC
  ports: [{ number: 4317, name: grpc, protocol: GRPC }, { number: 4318, name: http, protocol: HTTP }]
  endpoints: [{ address: ${ADDRESS.c} }]
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: ${name} }
spec: { host: ${name}.test, trafficPolicy: { tls: { mode: SIMPLE, sni: ${name}.test, caCertificates: ${files}/ca.pem } } }
---`;
const TARGETS = {
  grpc: "service: otel.test, port: 4317",
  http: "service: otel.test, port: 4318, http: {}",
  impostor: "service: impostor.test, port: 4317",
};
const providers = Object.entries(TARGETS).flatMap(([name, target]) => [
  `{ name: ${name}, opentelemetry: { ${target} } }`,
  `{ name: ${name}-log, envoyOtelAls: { ${target}, logFormat: { text: "logged %PATH%" } } }`,
]);
const RESOURCES = `${collector("otel")}${collector("impostor")}
apiVersion: ironmesh.dev/v1
kind: MeshConfig
metadata: { name: mesh, namespace: istio-system }
spec:
  extensionProviders:
    - { name: file, envoyFileAccessLog: { path: ends.log, logFormat: { text: "%HOSTNAME% %PROTOCOL% %UPSTREAM_LOCAL_ADDRESS% %DOWNSTREAM_REMOTE_ADDRESS% %DOWNSTREAM_TLS_VERSION% %DOWNSTREAM_TLS_CIPHER%" } } }
${providers.map((one) => `    - ${one}\n`).join("")}
${Object.entries({ a: "client", b: "backend" })
  .map(
    ([host, account]) => `---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: twin-${host} }
spec:
  hosts: [${host}]
  serviceAccount: ${account}
  process: { uid: ${APP.uid} }
  services: [{ name: twin, ports: [{ port: ${APP.port}, protocol: HTTP }] }]
`,
  )
  .join("")}`;

const exportTo = (name: keyof typeof TARGETS): Promise<void> =>
  mesh.apply(`
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: { name: mesh, namespace: istio-system }
spec:
  tracing: [{ providers: [{ name: ${name} }], randomSamplingPercentage: 100 }]
  accessLogging: [{ providers: [{ name: ${name}-log }, { name: file }], filter: { expression: "!has(request.path) || !request.path.matches('^/quiet')" } }]
  metrics:
    - providers: [{ name: ${name} }, { name: prometheus }]
      reportingInterval: 1s
      overrides: [{ tagOverrides: { via: { value: "'via-${name}'" }, asked: { value: request.host } } }]
`);

/**
 * Starts the collector on c. It forwards the decoded data to a receiver that appends it to one file
 * per signal.
 */
async function startCollector(): Promise<void> {
  const ca = await testCa();
  const leaf = await testLeaf(ca, ["otel.test"]);
  writeFileSync(`${files}/ca.pem`, ca.pem);
  writeFileSync(`${files}/leaf.pem`, [...leaf.certificates, leaf.keyPem].join("\n"));
  await mesh.world.run((kit, directory) => {
    const { appendFileSync } = process.getBuiltinModule("node:fs");
    const server = kit.createHttpServer((request, response) => {
      const file = `${directory}/${request.url?.split("/").at(-1)}`;
      request.on("data", (bytes) => appendFileSync(file, bytes)).on("end", () => response.end());
    });
    server.listen(4400, "127.0.0.1");
  }, files);
  const tls = `tls: { cert_file: ${files}/leaf.pem, key_file: ${files}/leaf.pem }`;
  const pipeline = "{ receivers: [otlp], exporters: [otlp_http] }";
  writeFileSync(
    `${files}/otelcol.yaml`,
    `receivers: { otlp: { protocols: { grpc: { endpoint: "0.0.0.0:4317", ${tls} }, http: { endpoint: "0.0.0.0:4318", ${tls} } } } }
exporters: { otlp_http: { endpoint: "http://127.0.0.1:4400", encoding: json, compression: none } }
service: { pipelines: { traces: ${pipeline}, metrics: ${pipeline}, logs: ${pipeline} } }`,
  );
  const built = (
    await runOrThrow(["bash", "test/peers/collector"], { timeoutMs: 1_800_000 })
  ).trim();
  mesh.hosts.spawn("c", [built, "--config", `${files}/otelcol.yaml`], { uid: 0, log: "otelcol" });
  await eventually("the collector listens", async () =>
    (await mesh.hosts.run("c", ["ss", "-ltn"], { uid: 0 })).stdout.includes(":4318"),
  );
}

beforeAll(async () => {
  if (!can) return;
  chmodSync(files, 0o777);
  mesh = await Mesh.up({
    agentArgs: ["--workers", "1", "--access-log", "off", "--log-dir", files],
  });
  await startCollector();
  for (const host of ["a", "b"] as const)
    await (await mesh.remote(host, APP.uid)).run(
      (kit, port) => void kit.createHttpServer((_, response) => response.end()).listen(port, "::"),
      APP.port,
    );
  await mesh.apply(RESOURCES);
}, 1_800_000);
afterAll(async () => {
  await mesh?.down();
  rmSync(files, { recursive: true });
});

test("all three signals of both agents reach a collector behind TLS, by gRPC and by HTTP", async () => {
  for (const name of ["grpc", "http"] as const) {
    await exportTo(name);
    const wanted = { traces: `/by-${name}`, logs: `logged /by-${name}`, metrics: `via-${name}` };
    await eventually(`the exports of ${name} arrive`, async () => {
      await mesh.curl(`http://web/by-${name}`);
      await Bun.sleep(300);
      return Object.entries(wanted).every(([signal, text]) => {
        const exports = read(signal).split(/(?=\{"resource":)/);
        const own = exports.filter((one) => one.includes(`"${text}"`));
        return ["a", "b"].every((host) => own.some((one) => one.includes(`"${host}"`)));
      });
    });
  }
  expect(await mesh.metric("b", "istio_requests_total", 'via="via-http"')).toBeGreaterThan(1);
});

test("expressions filter the logs and give values to tags", async () => {
  await mesh.curl("http://web/quiet");
  await mesh.curl("http://web/loud");
  await eventually(
    "the exports arrive",
    () => read("logs").includes("logged /loud") && read("metrics").includes('"asked"'),
  );
  expect(read("logs")).not.toContain("/quiet");
  for (const host of ["a", "b"] as const)
    expect(await mesh.metric(host, "istio_requests_total", 'asked="web"')).toBeGreaterThan(1);
});

test("`meshctl logs -f` follows the service on two hosts", async () => {
  const args = "logs twin -f --tail 0 --count 16 --for 90s -o json";
  let isOver = false;
  const ran = mesh.operate(...args.split(" ")).finally(() => {
    isOver = true;
  });
  while (!isOver) {
    for (const host of ["a", "b"] as const)
      await mesh.curl(`http://${ADDRESS[host]}:${APP.port}/on-${host}`);
    await Bun.sleep(300);
  }
  const { stdout, stderr } = await ran;
  expect(stderr).toContain("covering 2 of 2 hosts");
  const calls = stdout
    .trim()
    .split("\n")
    .map((line) => JSON.parse(line));
  const seen = new Set(calls.map(({ host, path }) => `${host} ${path}`));
  expect([...seen].sort()).toEqual(["a /on-a", "b /on-b"]);
});

test("the upstream local address in the source agent's log is the remote address in the destination agent's", async () => {
  await mesh.curl("http://web/ends");
  await mesh.hosts.run("a", ["curl", "-s", "-m", "1", "telnet://raw:9010"], { uid: UID.client });
  const column = (start: string, at: number): string[] =>
    read("ends.log")
      .split("\n")
      .flatMap((line) => (line.startsWith(start) ? (line.split(" ")[at] ?? []) : []));
  for (const protocol of ["HTTP/1.1", "TCP"]) {
    await eventually(`both ends of ${protocol} are reported`, () =>
      column(`a ${protocol}`, 2).some((end) => column(`b ${protocol}`, 3).includes(end)),
    );
    expect(column(`b ${protocol}`, 2).at(-1)).toMatch(/^[\d.]+:[1-9]\d*$/);
    const tlsAt = (host: string) => [4, 5].map((at) => column(`${host} ${protocol}`, at).at(-1));
    expect(tlsAt("a")).toEqual(["-", "-"]);
    expect(tlsAt("b")).toEqual(["TLSv1.3", expect.stringMatching(/^TLS_\w+_SHA\d+$/)]);
  }
});

test("a collector with a certificate for another name gets nothing", async () => {
  await exportTo("impostor");
  await mesh.curl("http://web/secret");
  await eventually("the warning is logged", () =>
    /OTLP export failed.*impostor/.test(mesh.log("agent-b")),
  );
  expect(read("traces") + read("logs")).not.toContain("/secret");
  for (const host of ["a", "b"] as const)
    expect(await mesh.metric(host, "ironmesh_internal_errors_total")).toBe(0);
});
