// Tests access logs, `meshctl tap` and `meshctl logs` with real agents and two config servers over
// one Consul.

import { afterAll, beforeAll, expect } from "bun:test";
import { execFileSync } from "node:child_process";
import { chmodSync, existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import {
  ON_CONSUL,
  SECOND_PORT,
  startConsul,
  startSecondServer,
} from "#test/e2e/support/two-servers.ts";
import { testIf } from "#test/support/base/test-if.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";

const can = await canRun("logs and taps");
const test = testIf(can);
const logDir = mkdtempSync(`${tmpdir()}/ironmesh-e2e-logs-`);
let mesh: Mesh;

beforeAll(async () => {
  if (!can) return;
  chmodSync(logDir, 0o777);
  const args = ["--workers", "2", "--access-log", "off", "--log-dir", logDir];
  mesh = await Mesh.up({
    agentArgs: args,
    serverArgs: [...ON_CONSUL, "--log-level", "debug"],
    prepare: startConsul,
  });
  await startSecondServer(mesh);
});
afterAll(async () => {
  await mesh?.down();
  rmSync(logDir, { recursive: true });
});

/**
 * Runs the command while a client repeats these requests. Returns its exit code, stderr and the
 * reported requests.
 */
async function watch(args: string, ...urls: readonly string[]) {
  let isOver = false;
  const ran = mesh.operate(...args.split(" "), "-o", "json", "--for", "60s").finally(() => {
    isOver = true;
  });
  while (!isOver && urls.length > 0) {
    for (const url of urls) await mesh.curl(url);
    await Bun.sleep(300);
  }
  const { code, stdout, stderr } = await ran;
  return {
    code,
    stderr,
    calls: stdout
      .split("\n")
      .filter(Boolean)
      .map((line) => JSON.parse(line)),
  };
}

/**
 * Starts the OpenTelemetry Collector on c. It receives gRPC and forwards the decoded data to port
 * 4318 as JSON.
 */
async function startCollector(): Promise<void> {
  const { hosts } = mesh;
  const built = execFileSync("bash", ["test/peers/collector"], { encoding: "utf8" }).trim();
  writeFileSync(
    `${logDir}/otelcol.yaml`,
    `receivers: { otlp: { protocols: { grpc: { endpoint: "0.0.0.0:4317" } } } }
exporters: { otlp_http: { endpoint: "http://127.0.0.1:4318", encoding: json, compression: none } }
service: { pipelines: { logs: { receivers: [otlp], exporters: [otlp_http] } } }`,
  );
  hosts.spawn("c", [built, "--config", `${logDir}/otelcol.yaml`], { uid: 0, log: "otelcol" });
  await eventually("the collector listens", async () =>
    (await hosts.run("c", ["ss", "-ltn"], { uid: 0 })).stdout.includes(":4317"),
  );
}

test("a tap through one server covers an agent connected to the other", async () => {
  const second = `https://${ADDRESS.c}:${SECOND_PORT}`;
  const state = mesh.stateOf("server");
  const caSha256 = readFileSync(`${state}/ca-sha256`, "utf8").trim();
  await mesh.meshctl(
    "auth",
    "login",
    second,
    "--ca-sha256",
    caSha256,
    "--token-file",
    `${state}/operator-token`,
    "--context",
    "second",
  );
  expect((await mesh.status("b"))?.server.url).not.toContain(`${SECOND_PORT}`);
  const args = "tap web --context second --status 4xx --from client --count 2";
  const { calls, stderr } = await watch(
    args,
    "http://web/status/200",
    "http://web/status/404?secret",
  );
  expect(stderr).toContain("covering 1 of 1 hosts");
  const call = {
    host: "b",
    method: "GET",
    path: "/status/404",
    response_code: 404,
    downstream_peer_identity: expect.stringMatching(/\/sa\/client$/),
    upstream_peer_identity: expect.stringMatching(/\/sa\/backend$/),
  };
  expect(calls).toMatchObject([call, call]);
});

test("a tap of a service without agents shows client requests that reach no endpoint", async () => {
  const { calls } = await watch("tap empty.test --failed --count 1", "http://empty.test/x");
  expect(calls).toMatchObject([{ host: "a", response_code: 503, response_flags: "UH" }]);
});

test("a Telemetry logs slow requests to a file and to a collector, and `meshctl logs` shows them", async () => {
  expect((await watch("logs web")).stderr).toContain("b: the access log is off");
  const receiver = await mesh.remote("c", UID.outside);
  await receiver.run(async (kit, file) => {
    const { appendFileSync } = process.getBuiltinModule("node:fs");
    const server = kit.createHttpServer((request, response) => {
      request.on("data", (bytes) => appendFileSync(file, bytes)).on("end", () => response.end());
    });
    await new Promise<void>((resolve) => server.listen(4318, "::", resolve));
  }, `${logDir}/otlp`);
  await startCollector();
  await mesh.apply(`
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: otel }
spec: { hosts: [otel.test], resolution: STATIC, ports: [{ number: 4317, name: grpc, protocol: GRPC }], endpoints: [{ address: ${ADDRESS.c} }] }
---
apiVersion: ironmesh.dev/v1
kind: MeshConfig
metadata: { name: mesh, namespace: istio-system }
spec:
  extensionProviders:
    - { name: file, envoyFileAccessLog: { path: /var/log/ironmesh-agent/slow.log, logFormat: { text: "%HOSTNAME% %PATH% %RESPONSE_CODE%" } } }
    - { name: otel, envoyOtelAls: { service: otel.test, port: 4317, logFormat: { text: "%PATH%", labels: { code: "%RESPONSE_CODE%" } } } }
---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: { name: slow }
spec:
  accessLogging:
    - { providers: [{ name: file }, { name: otel }], match: { mode: SERVER }, filter: { expression: "request.duration >= duration('2s')" } }
`);
  await mesh.curl("http://web/status/200");
  await mesh.curl("http://web/slow/2100");
  const read = (name: string) =>
    existsSync(`${logDir}/${name}`) && readFileSync(`${logDir}/${name}`, "utf8");
  expect(
    await eventually("the access log file is written", () => read("slow.log") || undefined),
  ).toBe("b /slow/2100 200\n");
  const exported = JSON.parse(
    await eventually("the OTLP export arrives", () => read("otlp") || undefined),
  );
  expect(exported.resourceLogs[0].scopeLogs[0].logRecords).toMatchObject([
    {
      body: { stringValue: "/slow/2100" },
      attributes: [{ key: "code", value: { intValue: "200" } }],
    },
  ]);
  const { calls } = await watch("logs web -f --count 2", "http://web/slow/2200");
  expect(calls.map(({ path }) => path)).toEqual(["/slow/2100", "/slow/2200"]);
});

test("debug logs trace a request, and the log level can change at run time", async () => {
  const unix = `${mesh.stateOf("agent-a")}/admin.sock`;
  expect(mesh.log("agent-a")).not.toContain('"level":"debug"');
  expect((await fetch("http://agent/log-level?level=debug", { unix, method: "PUT" })).ok).toBe(
    true,
  );
  await mesh.curl("http://web/status/200");
  for (const message of ["outbound connection accepted", "endpoint chosen"])
    await eventually(message, () => mesh.log("agent-a").includes(message));
  for (const message of ["request handled", "agent session opened", "agent acknowledged a version"])
    expect(mesh.log("server")).toContain(message);
});
