// Tests predictions and `policy suggest` with real agents of four threads, and two servers on Consul.

import { afterAll, beforeAll, expect } from "bun:test";
import { existsSync, readFileSync, statSync, writeFileSync } from "node:fs";
import { Mesh } from "#test/e2e/support/mesh.ts";
import {
  ON_CONSUL,
  SECOND_PORT,
  startConsul,
  startSecondServer,
} from "#test/e2e/support/two-servers.ts";
import { testIf } from "#test/support/base/test-if.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";

const TYPO = `
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: typo }
spec:
  selector: { matchLabels: { app: backend } }
  rules: [{ from: [{ source: { principals: [cluster.local/ns/default/sa/cleint] } }] }]
`;
const can = await canRun("the replay of calls");
const test = testIf(can);
let mesh: Mesh;

const get = async (path: string, ...options: string[]) =>
  (await mesh.curl(...options, `http://web.default.mesh${path}`)).code;

beforeAll(async () => {
  if (!can) return;
  mesh = await Mesh.up({ serverArgs: ON_CONSUL, prepare: startConsul });
  await startSecondServer(mesh);
  for (let i = 0; i < 5; i++) await get(`/orders/${i}?key=secret`);
  await get("/shop.Cart/Add", "--http2-prior-knowledge", "-d", "x");
  // The echo of a request is no valid response.
  await expect(mesh.curl("http://raw.default.mesh:9000/")).rejects.toThrow("HTTP/0.9");
});
afterAll(() => mesh?.down());

test("each server predicts the refusals of HTTP/1.1, HTTP/2 and TCP calls", async () => {
  const file = `${mesh.hosts.directory}/typo.yaml`;
  writeFileSync(file, TYPO);
  const state = mesh.stateOf("server");
  const caSha256 = readFileSync(`${state}/ca-sha256`, "utf8").trim();
  const known = ["--ca-sha256", caSha256, "--token-file", `${state}/operator-token`];
  await mesh.meshctl(
    "auth",
    "login",
    `https://${ADDRESS.c}:${SECOND_PORT}`,
    ...known,
    "--context",
    "second",
  );
  for (const context of ["e2e", "second"]) {
    let text = "";
    await eventually("the servers list each other", async () => {
      text = (await mesh.operate("apply", "--dry-run", "-f", file, "--context", context)).stderr;
      return !text.includes("not replayed");
    });
    expect(text).toContain("did you mean `default/client`?");
    expect(text).toMatch(/refuses client -> web, .*GET \/orders\/\{id\}.*, 6 in all/);
    expect(text).toContain("POST /shop.Cart/Add");
    expect(text).toContain("refuses client -> raw, 1 in all");
  }
});

test("a client that has stopped calling is still refused after a kill, a restart and an upgrade", async () => {
  const calls = `${mesh.stateOf("agent-b")}/calls`;
  await get("/nightly");
  await eventually(
    "the call is stored",
    () => existsSync(calls) && readFileSync(calls, "utf8").includes("/nightly"),
  );
  expect(statSync(calls).mode & 0o777).toBe(0o600);
  const restart = async (signal: "SIGKILL" | "SIGTERM") => {
    await mesh.kill("b", signal);
    mesh.startAgent("b");
    await mesh.untilServing("b");
  };
  const expectRefusal = async (count: number) => {
    const text = await eventually("both agents send their records", async () => {
      const { stderr } = await mesh.operate("apply", "-f", `${mesh.hosts.directory}/typo.yaml`);
      return !stderr.includes("not replayed") && stderr;
    });
    expect(text).toMatch(
      new RegExp(`refuses client -> web, .*, ${count} in all, the last . min ago`),
    );
    expect(text).toContain("add --confirm broken-calls");
  };
  await restart("SIGKILL");
  await expectRefusal(7);
  await get("/nightly");
  await restart("SIGTERM");
  await expectRefusal(8);
  await get("/nightly");
  expect((await mesh.upgrade("b")).code).toBe(0);
  await expectRefusal(9);
});

test("the suggested policy allows the recorded calls, and denies others", async () => {
  const suggested = await mesh.meshctl("policy", "suggest", "backend");
  await mesh.apply(suggested);
  expect([await get("/orders/99"), await get("/admin")]).toEqual(["200", "403"]);
  expect(await mesh.meshctl("policy", "suggest", "backend")).not.toContain("/admin");
  expect(await mesh.metric("b", "ironmesh_internal_errors_total")).toBe(0);
});

const networking = (kind: string, spec: string): string =>
  `{ apiVersion: networking.istio.io/v1, kind: ${kind}, metadata: { name: bad }, spec: { ${spec} } }`;

test("a pipeline refuses changes of clients that really break their calls", async () => {
  await mesh.apply(readFileSync("docs/examples/strict-mtls.yaml", "utf8"));
  const file = `${mesh.hosts.directory}/bad.yaml`;
  const status = () => get("/orders/1").catch(() => "reset");
  const hidesWeb = "egress: [{ hosts: [./raw.default.mesh] }]";
  writeFileSync(file, networking("Sidecar", hidesWeb));
  await mesh.meshctl("apply", "-f", file, "--wait", "--now");
  expect(await status()).toBe("200"); // ALLOW_ANY passes the calls through
  await mesh.meshctl("delete", "-f", file, "--wait", "--now");
  for (const [command, text] of [
    [
      "apply",
      networking("DestinationRule", "host: web, trafficPolicy: { tls: { mode: DISABLE } }"),
    ],
    ["apply", networking("Sidecar", `${hidesWeb}, outboundTrafficPolicy: { mode: REGISTRY_ONLY }`)],
    ["delete", await mesh.meshctl("get", "workload", "client", "-o", "yaml")],
  ] as const) {
    await eventually("the calls pass", async () => (await status()) === "200");
    writeFileSync(file, text);
    const args = [command, "-f", file, "--wait", "--confirm", "weaker-security"];
    const { code, stderr } = await mesh.operate(...args);
    expect(stderr).toMatch(/(refuses|fails .* of) client -> web/);
    expect([code, await status()]).toEqual([1, "200"]);
    await mesh.meshctl(...args, "--confirm", "broken-calls,no-effect");
    await eventually("the calls fail", async () => (await status()) !== "200");
    if (command === "apply") await mesh.meshctl("delete", "-f", file, "--wait", "--now", "--yes");
  }
});
