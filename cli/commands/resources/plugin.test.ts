// Tests `meshctl resource plugin test`, and with it the plug-ins in docs/examples.
import { afterAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { PluginTestReport, Sample } from "#agent/api/extensions/plugin-samples.ts";
import { meshctl } from "#test/support/base/cli-terminal.ts";
import { headersModule } from "#test/support/plugins/wat.ts";

const directory = mkdtempSync(join(tmpdir(), "ironmesh-plugin-test-"));
afterAll(() => rmSync(directory, { recursive: true }));

function file(name: string, content: string | Uint8Array): string {
  writeFileSync(join(directory, name), content);
  return join(directory, name);
}
const run = (...args: string[]) => meshctl(["resource", "plugin", "test", ...args]);
async function resultsOf(plugin: string, ...samples: Sample[]) {
  const { out, err } = await run(
    plugin,
    "--samples",
    file("samples.yaml", JSON.stringify(samples)),
    "-o",
    "json",
  );
  expect(err).toBe("");
  return (JSON.parse(out) as PluginTestReport).results;
}
const script = (code: string) => file("test.lua", `function envoy_on_request(h)\n${code}\nend`);

test("the API key example admits only a known key, and replaces a forged consumer", async () => {
  const key = "replace-with-a-random-key";
  const samples = [[], "guess", [key, "guess"], key].map((one) => ({
    request: { headers: { "x-api-key": one, "x-consumer": "admin" } },
  }));
  const denied = { status: 401, repliedBy: "default/api-key" };
  expect(await resultsOf("docs/examples/plugin-api-key.yaml", ...samples)).toMatchObject([
    ...[denied, denied, denied],
    {
      status: 200,
      requestChanges: [`- x-api-key: ${key}`, "- x-consumer: admin", "+ x-consumer: mobile-app"],
    },
  ]);
});

test("the cookie example adds only the missing attributes", async () => {
  const headers = { "set-cookie": ["secure=1", "b=2; secure; HttpOnly; SameSite=None"] };
  expect(
    await resultsOf("docs/examples/plugin-secure-cookies.yaml", { response: { headers } }),
  ).toMatchObject([
    {
      responseChanges: [
        "- set-cookie: secure=1",
        "+ set-cookie: secure=1; Secure; HttpOnly; SameSite=Lax",
      ],
    },
  ]);
});

test("the problem details example replaces the bodies of 5xx responses only", async () => {
  const sample = (status: number, id: string) => ({
    request: { headers: { "x-request-id": id } },
    response: { status, body: "trace" },
  });
  const results = await resultsOf(
    "docs/examples/plugin-problem-details.yaml",
    sample(500, "r-1"),
    sample(502, '"'),
    sample(404, "r"),
  );
  expect(results.map(({ responseChanges }) => responseChanges.at(-1))).toEqual([
    '+ body (55 bytes): {"title":"Server error","status":500,"requestId":"r-1"}',
    '+ body (59 bytes): {"title":"Server error","status":502,"requestId":"unknown"}',
    undefined,
  ]);
});

test("plugin test shows a module's changes and cost, and fails on an endless loop", async () => {
  const module = file("m.wasm", await headersModule());
  const { out, exitCode } = await run(module, "--plugin-config", '{"a": 1}');
  expect(out).toMatch(
    /GET \/: 200 from the app\n {2}request {2}\+ x-plugin: \{"a":1\}.*default\/m-wasm +[\d.]+ us/s,
  );
  expect(exitCode).toBe(0);
  const limited = `{apiVersion: extensions.istio.io/v1alpha1, kind: WasmPlugin, metadata: {name: m-wasm}, spec: {url: "file://${module}"}}
---
{apiVersion: ironmesh.dev/v1, kind: MeshConfig, metadata: {name: mesh, namespace: istio-system}, spec: {pluginLimits: {callbackCpu: 20ms}}}`;
  expect(await run(file("limited.yaml", limited), "-H", "x-loop: 1")).toMatchObject({
    exitCode: 1,
    out: expect.stringMatching(/503 from default\/m-wasm.*FAILED.*20ms.*pluginLimits.callbackCpu/s),
  });
});

test("plugin test shows calls, logs, rejected headers and unmet expectations", async () => {
  const plugin =
    script(`local _, body = h:httpCall("auth", {[":method"] = "GET", [":path"] = "/who", [":authority"] = "a"}, "", 100)
    h:logInfo(body) h:headers():add("x-forwarded-client-cert", "admin")`);
  expect(
    await resultsOf(plugin, { calls: { auth: { body: "ann" } }, expectStatus: 403 }),
  ).toMatchObject([
    {
      events: [
        "call to auth: GET /who",
        "info log of default/test-lua: ann",
        expect.stringContaining("x-forwarded-client-cert"),
      ],
      failures: ["expected the status 403"],
      requestChanges: [],
    },
  ]);
});

test("plugin test fails with the place of a syntax error, a script error or a bad sample", async () => {
  expect(await run(script("x = = 1"))).toMatchObject({
    exitCode: 1,
    err: expect.stringContaining("line 2"),
  });
  expect(await run(script("error('no')"))).toMatchObject({
    exitCode: 1,
    out: expect.stringMatching(/FAILED.*:2: no/),
  });
  expect((await run(script(""), "--samples", file("s.yaml", "- request: {pth: /}"))).err).toContain(
    "samples[0].request.pth",
  );
});

test.each([
  [
    'require "lyaml"',
    false,
    'error in line 2 of the script: require of \\"lyaml\\" is not available',
  ],
  ["end error('at load') do", false, "error in line 2 of the script"],
  ['print(os.getenv("ZONE") or "none")', true, "os.getenv always returns nil"],
])("validate reports the script %s without a server", async (code, isValid, message) => {
  const resource = {
    apiVersion: "extensions.istio.io/v1alpha1",
    kind: "TrafficExtension",
    metadata: { name: "script" },
    spec: { lua: { inlineCode: `function envoy_on_request(h)\n${code}\nend` } },
  };
  const path = file("script.yaml", JSON.stringify(resource));
  const { out } = await meshctl(["resource", "validate", "-f", path, "-o", "json"]);
  expect(JSON.parse(out).isValid).toBe(isValid);
  expect(out).toContain(message);
});
