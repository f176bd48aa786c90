// Debian's Prometheus (.ci/prometheus) runs on host c with the configuration of docs/monitoring/. It finds the agents by http_sd,
// and scrapes a by mTLS and b in plaintext.
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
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
import { ADMIN_PATHS } from "../../agent/api/admin.ts";
import { METRICS_SERVER_NAME } from "../../agent/api/session.ts";
import { type PromSample, panelsOf } from "../support/grafana.ts";
import { ADDRESS, canRun, eventually } from "../support/hosts.ts";
import type { Remote } from "../support/remote.ts";
import { Mesh } from "./mesh.ts";
import { UID } from "./ports.ts";
import { talk } from "./talk.ts";
import { timed } from "./timed.ts";

setDefaultTimeout(180_000);
const can = process.env["IRONMESH_TIER"] === "full" && (await canRun("Prometheus"));
const TOOLS = resolve(".cache/prometheus");
const OURS = "docs/monitoring";

let mesh: Mesh;
let client: Remote;
let certs: string;
let files: string;

const promtool = (input: string, ...words: string[]) => {
  const { status, stdout, stderr } = spawnSync(`${TOOLS}/promtool`, words, {
    input,
    encoding: "utf8",
  });
  return { status, said: stdout + stderr };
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
const curl = (...words: string[]) => mesh.hosts.run("c", ["curl", "-sS", ...words], { uid: 0 });
const curlA = (path: string, ...words: string[]) =>
  curl(
    ...["--cacert", `${files}/ca.pem`, "--resolve", `${METRICS_SERVER_NAME}:15020:${ADDRESS.a}`],
    ...[`https://${METRICS_SERVER_NAME}:15020${path}`, ...words],
  );
const serverMetrics = async (): Promise<string> => {
  const token = `authorization: Bearer ${readFileSync(`${files}/token`, "utf8")}`;
  return (
    await curl("--cacert", `${files}/ca.pem`, "-H", token, `https://${ADDRESS.c}:15010/metrics`)
  ).stdout;
};

/** The documented file with this lab's places. Its job of agents is there twice: as it stands for b, and with its mTLS lines for a. */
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
/** HTTP, bytes on a TCP connection that stays open, and a change of the configuration. */
async function beBusy(): Promise<void> {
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
    mesh = await Mesh.up(onA, ["--metrics", "0.0.0.0:15020", "--workers", "2"]);
    client = await mesh.remote("a", UID.client);
    files = `${mesh.hosts.directory}/prometheus`;
    mkdirSync(files);
    chownSync(files, UID.outside, UID.outside);
    const made = await mesh.meshctl("operator", "create", "prometheus", "--role", "read");
    writeFileSync(`${files}/token`, made.trim());
    writeFileSync(`${files}/ca.pem`, await mesh.meshctl("dashboard", "--ca"));
    writeFileSync(`${files}/prometheus.yml`, configuration());
    cpSync(`${OURS}/alerts.yml`, `${files}/alerts.yml`);
    const words = [`--config.file=${files}/prometheus.yml`, `--storage.tsdb.path=${files}/data`];
    const program = mesh.hosts.place.copy(`${TOOLS}/prometheus`, "prometheus-server");
    const as = { uid: UID.outside, log: "prometheus" };
    mesh.hosts.spawn("c", [program, ...words, "--web.listen-address=127.0.0.1:9090"], as);
    await until("sum(up) == 3").catch(async (cause: unknown) => {
      throw new Error(
        `${cause}\n${JSON.stringify(await api("targets", ""))}${mesh.log("prometheus")}`,
      );
    });
    await beBusy();
    await beBusy();
  });
afterAll(async () => {
  await mesh?.down();
  if (certs !== undefined) rmSync(certs, { recursive: true });
});

timed(can, "Prometheus", () => {
  test("Istio's dashboards have data in every panel that is not about Kubernetes or Go", async () => {
    const names = [
      "istio-mesh-dashboard.gen",
      "istio-service-dashboard",
      "istio-workload-dashboard",
      "pilot-dashboard.gen",
    ];
    // Their irate() needs requests between the last two scrapes of both agents.
    const busy = 'count(irate(istio_requests_total{response_code="200"}[1m]) > 0) == 2';
    const { value } = await eventually("a busy moment", async () => {
      await mesh.curl("http://web/size/2000");
      return (await query(busy))[0];
    });
    const then = (expression: string) => query(expression, `${value[0]}`);
    const all = [];
    for (const name of names) all.push(await panelsOf(`${TOOLS}/${name}.json`, then));
    expect(all.map(({ empty }) => empty)).toEqual([
      ...[[], [], []],
      ["Memory Usage", "Memory Allocations", "CPU Usage", "Goroutines", "Injection"],
    ]);
    expect(all.map(({ filled }) => filled.length)).toEqual([7, 22, 19, 8]);
  });

  test("our dashboards have data in every panel", async () => {
    await beBusy();
    for (const [name, count] of [
      ["services", 9],
      ["fleet", 12],
    ] as const) {
      const { filled, empty } = await panelsOf(`${OURS}/ironmesh-${name}.json`, query);
      expect([empty, filled.length]).toEqual([[], count]);
    }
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
    // This mesh has no gateway.
    for (const [name] of rules.matchAll(
      /(?<![:\w])(?:istio|ironmesh|citadel)_(?!server_gateway)\w+/g,
    ))
      await until(name);
    expect(await query('ALERTS{alertstate="firing"}')).toEqual([]);
  });

  test("promtool objects only to the milliseconds in Istio's own name, and to nothing with unit=seconds", async () => {
    const lint = (text: string) => promtool(text, "check", "metrics");
    const url = `http://${ADDRESS.b}:15020/metrics`;
    const [usual, strict] = [await curl("--compressed", url), await curl(`${url}?unit=seconds`)];
    expect(lint(usual.stdout).said).toBe(
      'istio_request_duration_milliseconds use base unit "seconds" instead of "milliseconds"\n',
    );
    expect(strict.stdout).toContain("istio_request_duration_seconds_bucket");
    expect(strict.stdout).not.toContain("See docs/observing.md");
    const server = await serverMetrics();
    expect(server).toContain("pilot_xds_pushes");
    for (const text of [strict.stdout, server]) expect(lint(text)).toEqual({ status: 0, said: "" });
  });

  test("by mTLS only the named account reads metrics, and health needs no certificate", async () => {
    const held = JSON.parse(
      readFileSync(`${mesh.stateOf("agent-b")}/identities/default@backend.json`, "utf8"),
    );
    writeFileSync(`${files}/other.pem`, [...held.certificates, held.keyPem].join(""));
    for (const words of [[], ["--cert", `${files}/other.pem`]])
      expect((await curlA("/metrics", ...words)).stdout).toContain("--metrics-scraper");
    expect((await curlA("/metrics", "--cert", `${certs}/cert-and-key.pem`)).stdout).toContain(
      "istio_build",
    );
    expect((await curlA(ADMIN_PATHS.ready)).stdout).toBe("ready\n");
    expect((await curl(`http://${ADDRESS.a}:15020/metrics`)).stdout).toBe("");
  });

  test("scraping by mTLS goes on after both certificates were renewed and the agent was upgraded", async () => {
    const served = async () => (await curlA(ADMIN_PATHS.ready, "-w", "%{certs}")).stdout;
    const written = () => readFileSync(`${certs}/cert-and-key.pem`, "utf8");
    const [servedBefore, writtenBefore] = [await served(), written()];
    await fetch(`http://agent${ADMIN_PATHS.renew}`, {
      unix: `${mesh.stateOf("agent-a")}/admin.sock`,
      method: "PUT",
    });
    await eventually(
      "new certificates",
      async () => written() !== writtenBefore && (await served()) !== servedBefore,
    );
    const started = 'process_start_time_seconds{instance="a"}';
    const before = await numberOf(started);
    expect(await mesh.upgrade("a")).toMatchObject({ code: 0 });
    await until(`${started} > ${before}`);
    expect((await mesh.status("a"))?.troubles).toEqual([]);
  });
});
