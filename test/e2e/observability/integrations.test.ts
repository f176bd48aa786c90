// Applies all examples of docs/tasks/integrations.md at once, with the real Open Policy Agent, rsyslog
// and Prometheus on host c.

import { afterAll, beforeAll, expect } from "bun:test";
import { execFileSync } from "node:child_process";
import { chmodSync, existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { textOf } from "#test/docs/pages.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { testIf } from "#test/support/base/test-if.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";
import { unconfined } from "#test/support/hosts/unconfined.ts";

const can = await canRun("the page on integrations");
const test = testIf(can);
const directory = mkdtempSync(`${tmpdir()}/ironmesh-e2e-integrations-`);
const PAGE = textOf("docs/tasks/integrations.md")
  .replaceAll("192.0.2.10", ADDRESS.c)
  .replaceAll("192.0.2.20", ADDRESS.b)
  .replaceAll("/var/log", directory);
const KEY = ["-H", "x-api-key: replace-this-key"];
let mesh: Mesh;

const blocks = (language: string): string[] =>
  Array.from(
    PAGE.matchAll(new RegExp(`^\`\`\`${language}\n(.*?)^\`\`\``, "gms")),
    ([, text = ""]) => text,
  );
const read = (name: string): string =>
  existsSync(`${directory}/${name}`) ? readFileSync(`${directory}/${name}`, "utf8") : "";
const installed = (...script: string[]): string => execFileSync("bash", script).toString().trim();

function fileOf(language: string): string {
  const file = `${directory}/example.${language}`;
  writeFileSync(file, blocks(language).join(""));
  return file;
}

beforeAll(async () => {
  if (!can) return;
  chmodSync(directory, 0o777);
  mesh = await Mesh.up({
    agentArgs: ["--workers", "2", "--log-dir", directory, "--metrics", "0.0.0.0:15020"],
  });
  const opa = ["addr=:9191", "path=mesh/authz/decision"].map(
    (one) => `--set=plugins.envoy_ext_authz_grpc.${one}`,
  );
  const commands = {
    opa: [
      installed("test/peers/authority", "opa"),
      "run",
      "--server",
      "--skip-version-check",
      ...opa,
      fileOf("rego"),
    ],
    rsyslog: [unconfined("/usr/sbin/rsyslogd", directory), "-n", "-iNONE", "-f", fileOf("rsyslog")],
    prometheus: [
      `${installed("test/peers/prometheus")}/prometheus`,
      `--config.file=${fileOf("yml")}`,
      `--storage.tsdb.path=${directory}/data`,
    ],
  };
  for (const [log, command] of Object.entries(commands))
    mesh.hosts.spawn("c", command, { uid: 0, log });
  await eventually("OPA", () => mesh.log("opa").includes("Starting gRPC server"));
  writeFileSync(`${directory}/checkpoint`, await mesh.meshctl("auth", "audit", "checkpoint"));
  for (const resources of blocks("yaml")) await mesh.apply(resources);
});
afterAll(async () => {
  await mesh?.down();
  rmSync(directory, { recursive: true });
});

test("OPA and the plug-in each deny requests, and explain names the plug-in", async () => {
  const { body } = await mesh.curl("http://web/", ...KEY, "-H", "x-consumer: forged");
  expect(body).toContain('"x-consumer":"shop"');
  expect((await mesh.curl("http://web/", ...KEY, "-X", "DELETE")).code).toBe("403");
  const denied = await mesh.curl("http://web/no-key", "-i");
  expect(denied.code).toBe("401");
  const [id = ""] = /(?<=x-ironmesh-decision: )\S+/.exec(denied.body) ?? [];
  expect((await mesh.operate("explain", id)).stdout).toContain("the plug-in default/api-key");
});

test("rsyslog receives the access log, which names the plug-in", async () => {
  const line = "GET /no-key 401 plugin_response[default/api-key]";
  await eventually(line, () => read("mesh-access.log").includes(line));
});

test("the quota stops one consumer after 100 requests, and no other", async () => {
  const { body } = await mesh.curl("http://web/[1-105]", "-i", "-H", "x-api-key: and-this-key");
  expect(body.match(/HTTP\/1\.1 200/g)).toHaveLength(100);
  expect(body.match(/HTTP\/1\.1 429/g)).toHaveLength(5);
  expect(body.match(/^x-ratelimit-remaining/gm)).toHaveLength(105);
  expect((await mesh.curl("http://web/", ...KEY)).code).toBe("200");
  expect(await mesh.meshctl("policy", "quota")).toContain("default/consumers:daily");
});

test("Prometheus counts the responses by status", async () => {
  const url = `http://${ADDRESS.c}:9090/api/v1/query`;
  await eventually("five responses with 429", async () => {
    const { body } = await mesh.curl(url, "--data-urlencode", `query=${blocks("promql")}`);
    return /"429"},"value":\[[\d.]+,"5"\]/.test(body);
  });
});

test("the audit file has a POST, and the server's log extends its checkpoint", async () => {
  expect((await mesh.curl("http://web/orders", ...KEY, "-d", "x")).code).toBe("200");
  await eventually("the record", () => read("audit-local.jsonl").includes("POST /orders"));
  expect(await mesh.meshctl("auth", "audit", "verify", `${directory}/checkpoint`)).toContain(
    "operators: ok",
  );
});
