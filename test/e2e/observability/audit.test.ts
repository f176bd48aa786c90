// Real agents and two config servers over one Consul send audit records to a file, to rsyslog with
// mutual TLS, and to the OpenTelemetry Collector. IRONMESH_AUDIT_OUTAGE_SECONDS lengthens the outage.

import { afterAll, beforeAll, expect } from "bun:test";
import { type ChildProcess, execFileSync } from "node:child_process";
import { chmodSync, existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { type AuditRecord, parseAuditJson } from "#agent/api/operator/audit.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { ON_CONSUL, startConsul, startSecondServer } from "#test/e2e/support/two-servers.ts";
import { testIf } from "#test/support/base/test-if.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";
import { unconfined } from "#test/support/hosts/unconfined.ts";
import { testServerPem } from "#test/support/security/test-pki.ts";

const can = await canRun("audit sinks");
const test = testIf(can);
const OUTAGE_MS = 1_000 * Number(process.env["IRONMESH_AUDIT_OUTAGE_SECONDS"] ?? 3);
const directory = mkdtempSync(`${tmpdir()}/ironmesh-e2e-audit-`);
const COLLECTORS = ["syslog", "otlp"];
let mesh: Mesh;
let collectors: ChildProcess[] = [];
let calls = 0;

const meshConfig = (spec: object): string =>
  JSON.stringify({
    apiVersion: "ironmesh.dev/v1",
    kind: "MeshConfig",
    metadata: { name: "mesh", namespace: "istio-system" },
    spec,
  });

function startCollectors(clientCa = "mesh-ca"): void {
  writeFileSync(
    `${directory}/rsyslog.conf`,
    `global(maxMessageSize="64k" defaultNetstreamDriverCAFile="${directory}/${clientCa}"
  defaultNetstreamDriverCertFile="${directory}/cert" defaultNetstreamDriverKeyFile="${directory}/key")
module(load="imtcp" streamDriver.name="ossl" streamDriver.mode="1" streamDriver.authMode="x509/certvalid")
input(type="imtcp" port="6514")
if $app-name == "ironmesh" and $msgid == "audit" then action(type="omfile" file="${directory}/syslog")`,
  );
  const tls = `{ cert_file: ${directory}/cert, key_file: ${directory}/key, client_ca_file: ${directory}/${clientCa} }`;
  writeFileSync(
    `${directory}/otelcol.yaml`,
    `receivers: { otlp: { protocols: { http: { endpoint: "0.0.0.0:4318", tls: ${tls} } } } }
exporters: { otlp_http: { endpoint: "http://127.0.0.1:4319", encoding: json, compression: none, sending_queue: { enabled: false } } }
service: { pipelines: { logs: { receivers: [otlp], exporters: [otlp_http] } } }`,
  );
  const otelcol = execFileSync("bash", ["test/peers/collector"], { encoding: "utf8" }).trim();
  collectors = [
    [
      unconfined("/usr/sbin/rsyslogd", directory),
      "-n",
      "-f",
      `${directory}/rsyslog.conf`,
      "-iNONE",
    ],
    [otelcol, "--config", `${directory}/otelcol.yaml`],
  ].map((command, i) => mesh.hosts.spawn("c", command, { uid: 0, log: `collector-${i}` }));
}

beforeAll(async () => {
  if (!can) return;
  chmodSync(directory, 0o777);
  mesh = await Mesh.up({
    agentArgs: ["--workers", "2", "--log-dir", directory],
    serverArgs: ON_CONSUL,
    prepare: startConsul,
  });
  await startSecondServer(mesh);
  const { certificatePem, keyPem } = await testServerPem([ADDRESS.c]);
  const root = readFileSync(`${mesh.stateOf("server")}/ca/root-private.pem`, "utf8");
  writeFileSync(`${directory}/mesh-ca`, root.slice(0, root.indexOf("-----BEGIN PRIVATE")));
  writeFileSync(`${directory}/cert`, certificatePem);
  writeFileSync(`${directory}/key`, keyPem);
  await (await mesh.remote("c", UID.outside)).run(async (kit, file) => {
    const { appendFileSync } = process.getBuiltinModule("node:fs");
    const server = kit.createHttpServer(async (request, response) => {
      const { resourceLogs } = JSON.parse((await request.toArray()).join(""));
      for (const { body } of resourceLogs[0].scopeLogs[0].logRecords)
        appendFileSync(file, `${body.stringValue}\n`);
      response.end();
    });
    await new Promise<void>((resolve) => server.listen(4319, "::", resolve));
  }, `${directory}/otlp`);
  startCollectors();
  const tls = { mode: "MUTUAL", caBundle: certificatePem };
  const headers = [{ name: "api-key", value: "s3cret" }];
  const sinks = [
    { name: "local", file: {} },
    { name: "siem", syslog: { address: `tls://${ADDRESS.c}`, tls } },
    { name: "otel", otlp: { url: `https://${ADDRESS.c}:4318/v1/logs`, headers, tls } },
  ];
  await mesh.apply(`${meshConfig({ audit: { sinks } })}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: audit, namespace: istio-system }
spec: { action: AUDIT, rules: [{ to: [{ operation: { paths: ["/audited/*"] } }] }] }`);
});
afterAll(async () => {
  await mesh?.down();
  rmSync(directory, { recursive: true });
});

const textOf = (file: string): string =>
  existsSync(`${directory}/${file}`) ? readFileSync(`${directory}/${file}`, "utf8") : "";
const recordsIn = (file: string): AuditRecord[] =>
  textOf(file)
    .split("\n")
    .flatMap((line) => parseAuditJson(line.slice(line.indexOf("{"))) ?? []);

async function call(count = 50): Promise<void> {
  await mesh.curl(`http://web/audited/[${calls + 1}-${calls + count}]?key=s3cret`);
  calls += count;
}

async function untilAllHave(text: string): Promise<void> {
  for (const file of COLLECTORS)
    await eventually(`${file} has ${text}`, () => textOf(file).includes(text), 30_000);
}

async function expectAllCalls(): Promise<void> {
  for (const file of [...COLLECTORS, "audit-local.jsonl"]) {
    const count = () => new Set(textOf(file).match(/GET \/audited\/\d+/g)).size;
    await eventually(`${file} has all ${calls} calls`, () => count() === calls, 30_000);
    expect(recordsIn(file).filter(({ event }) => event === "loss")).toEqual([]);
  }
}

test("each collector receives changes, joins, certificates, checkpoints and calls, without secrets", async () => {
  await call();
  await expectAllCalls();
  for (const event of ["change", "join", "certificate", "checkpoint"])
    await untilAllHave(`"event":"${event}"`);
  for (const file of COLLECTORS) {
    expect(textOf(file)).not.toContain("s3cret");
    expect(recordsIn(file).find(({ action }) => action === "GET /audited/1")).toMatchObject({
      source: "host/b",
      user: expect.stringMatching(/\/sa\/client$/),
      details: { policies: ["istio-system/audit"], allowed: true },
    });
  }
});

test("an outage of the collectors loses nothing, across an upgrade and restarts", async () => {
  for (const signal of ["SIGSTOP", "SIGKILL"] as const) {
    await call();
    for (const collector of collectors) collector.kill(signal);
    await Bun.sleep(1_500);
  }
  startCollectors("cert"); // these reject the senders' certificates after the handshake
  await mesh.meshctl("auth", "operator", "create", "during-outage", "--role", "read");
  await call();
  await mesh.kill("b", "SIGTERM");
  mesh.startAgent("b");
  await mesh.kill("server");
  mesh.startServer();
  await mesh.untilServing("b");
  await eventually("web responds", async () => (await mesh.curl("http://web/")).code === "200");
  await eventually("the agent warns", async () =>
    JSON.stringify(await mesh.status("b")).includes("sink siem"),
  );
  await eventually("the server warns", async () =>
    (await mesh.operate("status")).stderr.includes("sink siem"),
  );
  for (const collector of collectors) collector.kill("SIGKILL");
  let isUpgrading = true;
  const upgraded = mesh.upgrade("b").finally(() => {
    isUpgrading = false;
  });
  for (const endMs = Date.now() + OUTAGE_MS; isUpgrading || Date.now() < endMs; ) {
    await call();
    if (!isUpgrading) await Bun.sleep(1_000);
  }
  expect((await upgraded).code).toBe(0);
  startCollectors();
  await expectAllCalls();
  await untilAllHave("create operator during-outage");
  console.log(`${calls} calls reached each sink`);
});

test("each collector's file verifies the servers' logs", async () => {
  for (const file of COLLECTORS)
    expect(
      (await mesh.meshctl("auth", "audit", "verify", `${directory}/${file}`)).match(/: ok/g),
    ).toHaveLength(7);
});

test("a killed agent's successor records a possible loss", async () => {
  await mesh.kill("a");
  mesh.startAgent("a");
  await untilAllHave("an agent process ended before");
});

test("a removed sink receives the record of its removal", async () => {
  await mesh.meshctl("delete", "meshconfig", "mesh", "-n", "istio-system", "--now", "--yes");
  await untilAllHave("delete MeshConfig");
});
