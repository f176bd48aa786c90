// Tests `edges`, `stat` and `top` against a real server whose hosts report traffic over their
// sessions.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { GraphView } from "#agent/api/session/edges.ts";
import { rootOf } from "#agent/io/trust-anchor.ts";
import { sha256OfCertificate } from "#agent/pki/pem.ts";
import { meshctl as runMeshctl } from "#test/support/base/cli-terminal.ts";
import { ReportingMesh, sample } from "#test/support/server/reporting-mesh.ts";

const directory = mkdtempSync(join(tmpdir(), "ironmesh-traffic-"));
const env = { IRONMESH_CONFIG: join(directory, "contexts.json") };
const meshctl = (...words: string[]) => runMeshctl(words, { env });
let mesh: ReportingMesh;

beforeAll(async () => {
  mesh = await ReportingMesh.start();
  const { url, caSha256, operatorTokenFile } = mesh.registry;
  await meshctl("auth", "login", url, "--ca-sha256", caSha256, "--token-file", operatorTokenFile);
  await mesh.declare("vm1", "web");
  await mesh.declare("vm2", "shop", "ledger");
  await mesh.join("vm1", "10.0.0.1", "web");
  await mesh.join("vm2", "10.0.0.2", "shop", "ledger");
});
afterAll(async () => {
  await mesh.close();
  rmSync(directory, { recursive: true });
});

test("before any traffic, edges explains its empty table and stat shows no rates", async () => {
  const edges = await meshctl("edges");
  expect(edges).toMatchObject({
    exitCode: 0,
    out: expect.stringContaining("no traffic was reported yet"),
  });
  const stat = await meshctl("stat");
  expect(stat.out).toMatch(/^ledger +1 +v1 +0 +- +- /m);
});

test("edges lists failing edges first, with the reason, and exits with 1", async () => {
  const unreachable = { failed: 60, failedResponses: [{ status: 503, flags: "UF", count: 60 }] };
  const bytes = {
    protocol: "tcp",
    requests: 0,
    latencies: [],
    opened: 60,
    resets: 6,
    sentBytes: 120e6,
  } as const;
  await mesh.steady({
    vm1: [sample("web", "shop"), sample("web", "ledger", { ...bytes, security: "none" })],
    vm2: [sample("shop", "ledger", unreachable)],
  });
  const { exitCode, out, err } = await meshctl("edges");
  expect(exitCode).toBe(1);
  expect(err).toBe("");
  const [head, first, ...rest] = out.split("\n").map((line) => line.replaceAll(/ {2,}/g, " | "));
  expect(head).toBe(
    "FROM | TO | PROTOCOL | RATE | SUCCESS | REFUSED | P50 | P95 | P99 | OPENED | FAILED | RESET | MTLS | PROBLEM",
  );
  expect(first).toBe(
    "shop | ledger | http | 10.0/s | 90.00 % | - | 7.0 ms | 7.0 ms | 7.0 ms | - | - | - | yes | 10 % failed, most by 503 UF (the endpoint could not be reached)",
  );
  expect(rest.sort()).toEqual([
    "web | ledger | tcp | 1.0 conn/s, 2.0 MB/s | 100 % | - | - | - | - | 60 | 0 | 6 | NO",
    "web | shop | http | 10.0/s | 100 % | - | 7.0 ms | 7.0 ms | 7.0 ms | - | - | - | yes",
  ]);
});

test("a failing edge is red only when colour is enabled", async () => {
  const coloured = await runMeshctl(["edges"], { env, isColour: true });
  expect(coloured.out).toContain("\x1b[31mshop\x1b[39m");
  expect((await meshctl("edges")).out).not.toContain("\x1b");
});

test("edges and stat print their figures as JSON and YAML", async () => {
  const graph = JSON.parse(
    (await meshctl("edges", "-o", "json", "--workloads", "-w", "1m")).out,
  ) as GraphView;
  expect(graph.windowSeconds).toBe(60);
  expect(graph.edges[0]).toMatchObject({
    source: "workload/default/shop",
    destination: "workload/default/ledger",
    health: "failing",
    figures: {
      requests: expect.closeTo(600, -1),
      requestsPerSecond: expect.closeTo(10, 1),
      successRatio: expect.closeTo(0.9, 5),
    },
  });
  expect((await meshctl("stat", "-o", "yaml")).out).toContain("windowSeconds: 60");
});

test("stat sums all clients of a service", async () => {
  const { out } = await meshctl("stat");
  // 600 requests and 60 connections, of which 60 failed.
  expect(out).toMatch(/^ledger +1 +v1 +2 +10\.0\/s +90\.90 %/m);
  expect(out).toMatch(/^web +1 +v1 +0 +- +- /m);
});

test("top prints the requested number of rounds, and redraws only on a terminal", async () => {
  const piped = await meshctl("top", "--rounds", "2", "--every", "1s", "-w", "60s");
  expect(piped.out.match(/UTC {3}last 60 s/g)).toHaveLength(2);
  expect(piped.out).not.toContain("\x1b");
  const terminal = await runMeshctl(["top", "--rounds", "1"], { env, isColour: true });
  expect(terminal.out.startsWith("\x1b[H\x1b[J")).toBe(true);
});

test("top shows each workload's share of its agent, if the reporting host runs it", async () => {
  const workloads = Object.entries({ ledger: 100, shop: 3_000, web: 500 }).map(
    ([workload, ms]) => ({ namespace: "default", workload, ms }),
  );
  await mesh.reportBusy("vm2", { ms: 4_000, workloads });
  const top = async (...words: string[]) => (await meshctl("top", "--rounds", "1", ...words)).out;
  expect((await top()).match(/^vm\d .*/gm)?.map((line) => line.replace(/ +/g, " ").trim())).toEqual(
    ["vm2 default/shop 75.0 % 60.0 %", "vm2 default/ledger 2.5 % 2.0 %"],
  );
  expect(JSON.parse(await top("-o", "json", "-n", "nowhere")).agentShares).toEqual([]);
  mesh.pass(11_000);
  expect(await top()).not.toContain("default/shop");
});

test("an unknown service exits with 1", async () => {
  expect(await meshctl("stat", "nope")).toMatchObject({ exitCode: 1 });
});

test("an invalid window or interval is rejected", async () => {
  expect(await meshctl("edges", "-w", "5 minutes")).toMatchObject({
    exitCode: 2,
    err: expect.stringContaining("must be a duration"),
  });
  expect(await meshctl("edges", "-w", "2h")).toMatchObject({
    exitCode: 2,
    err: expect.stringContaining("from 10s to 1h"),
  });
  expect(await meshctl("top", "--every", "0")).toMatchObject({ exitCode: 2 });
});

test("edges -n shows only the edges of that namespace", async () => {
  expect((await meshctl("edges", "-n", "default")).out.split("\n")).toHaveLength(4);
  expect((await meshctl("edges", "-n", "nowhere")).out).toContain("no traffic was reported yet");
});

test("a sample for another host's workload is rejected, counted and reported by edges", async () => {
  mesh.pass(5_000);
  await mesh.report("vm1", [sample("shop", "ledger", { failed: 600 })]);
  const { err } = await meshctl("edges");
  expect(err).toContain("1 samples were refused (not its workload)");
});

test("an edge with only denied requests has no success rate, and comes with a tap command", async () => {
  mesh.pass(120_000);
  const refused = { failedResponses: [{ status: 403, flags: "-", count: 600 }] };
  await mesh.steady({ vm1: [sample("web", "shop", refused)] });
  const edges = await meshctl("edges");
  expect(edges.exitCode).toBe(0);
  expect(edges.out).toMatch(/^web +shop +http +10\.0\/s +- +100 % .* 100 % refused, most by 403/m);
  const why = "meshctl tap shop.default.mesh --from web.default.mesh --failed";
  expect(edges.err).toContain(why);
  const stat = await meshctl("stat");
  expect(stat.out).toMatch(/^shop +1 +v1 +1 +10\.0\/s +- +100 %/m);
  expect(stat.err).toContain(why);
  expect(await meshctl(...why.split(" ").slice(1), "--for=1ms")).toMatchObject({ exitCode: 0 });
});

test("dashboard prints the URL and CA hash, and the token only with --token", async () => {
  const { url, trustBundle } = mesh.registry;
  const root = rootOf(trustBundle[0] ?? "");
  const printed = await meshctl("dashboard");
  expect(printed).toMatchObject({ exitCode: 0 });
  expect(printed.out).toContain(`${url}/`);
  expect(printed.out).toContain(`root SHA-256  ${sha256OfCertificate(root)}`);
  expect(printed.out).toContain(`--ca-sha256   ${mesh.registry.caSha256}`);
  expect(printed.out).not.toContain(mesh.operatorToken);
  expect((await meshctl("dashboard", "--token")).out).toBe(mesh.operatorToken);
  expect((await meshctl("dashboard", "--ca")).out).toBe(root.trimEnd());
});

test("a TCP edge is degraded or failing by its destination's stalls, and not by its source's guess", async () => {
  const edgeWith = async (responses: number, stalls: number) => {
    const tcp = { protocol: "tcp", requests: 0, receivedBytes: 600, responses } as const;
    await mesh.steady({
      vm1: [sample("web", "shop", { ...tcp, stalls: 60 })],
      vm2: [sample("web", "shop", { ...tcp, stalls, reporter: "destination" })],
    });
    const graph: GraphView = JSON.parse((await meshctl("edges", "-w", "30s", "-o", "json")).out);
    return graph.edges.find(({ id }) => id.endsWith("shop.default.mesh>tcp"));
  };
  expect((await edgeWith(600, 0))?.health).toBe("ok");
  expect((await edgeWith(600, 12))?.health).toBe("degraded");
  expect(await edgeWith(0, 60)).toMatchObject({
    health: "failing",
    problem: expect.stringContaining("the server does not respond"),
  });
});
