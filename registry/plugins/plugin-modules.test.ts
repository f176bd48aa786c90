// Tests how a real config server fetches, pins, stores and serves Wasm modules.

import { afterAll, beforeAll, expect, test } from "bun:test";
import { spawnSync } from "node:child_process";
import { once } from "node:events";
import { cpSync, mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { createServer } from "node:https";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import {
  MODULE_DIGESTS,
  MODULE_PATH,
  type ModulePart,
} from "#agent/api/extensions/module-source.ts";
import { pinnedModules } from "#agent/api/extensions/plugin-resources.ts";
import { type Kind, typeOf } from "#agent/api/kinds.ts";
import type { ApplyResponse, ListResponse } from "#agent/api/operator/operator-api.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import { migrateServer } from "#registry/main.ts";
import { fullTierTest } from "#test/support/base/full-tier.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import { processorFilter } from "#test/support/plugins/ext-proc-messages.ts";
import { headersModule, onHeaders, pluginModule } from "#test/support/plugins/wat.ts";
import { testServerPem } from "#test/support/security/test-pki.ts";
import { apiRequest, type Credentials } from "#test/support/server/config-server-client.ts";
import { TestConsul } from "#test/support/server/consul.ts";
import { GroupServer } from "#test/support/server/group-server.ts";
import { serverOptions } from "#test/support/server/server-options.ts";

const root = mkdtempSync(join(tmpdir(), "ironmesh-modules-"));
const [stateDir, pluginDir] = [join(root, "state"), join(root, "plugins")];
const [first, second] = [await headersModule(), await pluginModule(onHeaders(""))];
const { certificatePem: cert, keyPem: key } = await testServerPem(["localhost"]);
const layer = { mediaType: "application/wasm", digest: `sha256:${sha256Hex(first)}` };
const IMAGE: Record<string, string | Uint8Array> = {
  "/v2/team/auth/manifests/1.0": JSON.stringify({ layers: [layer] }),
  [`/v2/team/auth/blobs/${layer.digest}`]: first,
};
let served = first;
let fetches = 0;
const origin = createServer({ cert, key }, ({ url: path = "" }, response) => {
  fetches++;
  const location = { "/moved": "/m", "/loop": "/loop", "/plain": "http://localhost:1/m" }[path];
  const body = { ...IMAGE, "/m": served, "/cut": first.slice(0, 99), "/page": "<html>" }[path];
  if (location !== undefined) response.writeHead(302, { location }).end();
  else if (path === "/huge") response.end(Buffer.alloc(129 * 1_048_576));
  else response.writeHead(body === undefined ? 404 : 200).end(body);
});
await once(origin.listen(0, "127.0.0.1"), "listening");
const url = (path: string): string =>
  `https://localhost:${(origin.address() as AddressInfo).port}${path}`;
let server: GroupServer;
let host: Credentials;

const resource = (kind: Kind, name: string, spec: object, more = {}) => ({
  ...typeOf(kind),
  metadata: { name, ...more },
  spec,
});
const apply = (document: object, query = "?now=1", operator = server.operator) =>
  apiRequest<ApplyResponse>(
    server.registry,
    "POST",
    `/v1/apply${query}`,
    { documents: [document] },
    { operator },
  );
const wasm = (name: string, spec: object, more = {}) => resource("WasmPlugin", name, spec, more);
const pinsOf = async (name: string) =>
  (await server.operate<ListResponse>("GET", `/v1/resources?name=${name}`)).body.resources.flatMap(
    pinnedModules,
  );
async function download(bytes: Uint8Array, from = server, as: object = { host }) {
  const { status, body } = await apiRequest<ModulePart>(
    from.registry,
    "POST",
    MODULE_PATH,
    { sha256: sha256Hex(bytes), offset: 0 },
    as,
  );
  return status === 200 ? Buffer.from(body.base64, "base64").equals(bytes) : status;
}
async function start(more = {}): Promise<void> {
  server = await GroupServer.start(stateDir, { pluginDir, ...more });
  server.logIn();
}

beforeAll(async () => {
  for (const directory of [pluginDir, `${pluginDir}-other`]) {
    mkdirSync(directory);
    writeFileSync(join(directory, "m.wasm"), second);
  }
  writeFileSync(join(pluginDir, "ca.pem"), cert);
  symlinkSync(`${pluginDir}-other`, join(pluginDir, "link"));
  spawnSync("mkfifo", [join(pluginDir, "fifo")]);
  await start();
  host = (await server.join(await server.token(), "web-1")).own;
  await apply(
    resource("Workload", "web", {
      hosts: ["web-1"],
      serviceAccount: "web",
      process: { uid: 1_234 },
    }),
  );
});
afterAll(async () => {
  await server.close();
  origin.close();
  rmSync(root, { recursive: true });
});

test("apply checks a plug-in under the stored limits, and names the field to raise", async () => {
  const setLimits = (pluginLimits: object) =>
    apply(resource("MeshConfig", "mesh", { pluginLimits }, { namespace: "istio-system" }));
  const problemOf = async (name: string) =>
    JSON.stringify((await apply(wasm(name, { url: url("/m") }))).body);
  const { body } = await setLimits({
    moduleSize: 10,
    overrides: [{ plugin: "default/own", moduleSize: "1Mi", memory: "64Ki" }],
  });
  expect(JSON.stringify(body)).toContain("the plug-in default/own, which does not exist");
  expect(await problemOf("other")).toContain("pluginLimits.moduleSize");
  expect(await problemOf("own")).toContain("64Ki; an admin can raise pluginLimits.memory");
  await setLimits({});
});

test("an image without a registry needs the MeshConfig's default, and is pulled from there", async () => {
  const pull = (image: string) => apply(wasm("short", { url: image }), "?dryRun=1");
  expect(JSON.stringify((await pull("team/auth:1.0")).body)).toContain("defaultImageRegistry");
  const defaultImageRegistry = new URL(url("")).host;
  await apply(
    resource("MeshConfig", "mesh", { defaultImageRegistry }, { namespace: "istio-system" }),
  );
  for (const prefix of ["", "oci://", `oci://${defaultImageRegistry}/`])
    expect((await pull(`${prefix}team/auth:1.0`)).status).toBe(200);
  expect(JSON.stringify((await pull("YOUR_REGISTRY/auth:1.0")).body)).toContain("lower case");
});

test("a module is fetched once, stays pinned when its origin changes, and returns with undo after a restart", async () => {
  expect((await apply(wasm("a", { url: url("/moved") }))).status).toBe(200);
  [served, fetches] = [second, 0];
  expect((await apply(wasm("a", { url: url("/moved") }))).body.results).toMatchObject([
    { change: "unchanged" },
  ]);
  expect([fetches, await pinsOf("a"), await download(first)]).toEqual([
    0,
    [sha256Hex(first)],
    true,
  ]);
  const { version } = (await apply(wasm("a", { url: url("/moved"), imagePullPolicy: "Always" })))
    .body;
  expect([await download(first), await download(second)]).toEqual([404, true]);
  await server.close();
  await start();
  [served, fetches] = [first, 0];
  expect((await server.operate("POST", `/v1/changes/${version}/undo?now=1`)).status).toBe(200);
  expect([fetches, await download(first), await download(second)]).toEqual([0, true, 404]);
});

test("a host gets no module of another namespace, also not through a forged annotation", async () => {
  await apply(wasm("b", { url: `file://${pluginDir}/m.wasm` }, { namespace: "other" }));
  const annotations = { [MODULE_DIGESTS]: `${sha256Hex(second)} "x"` };
  expect((await apply(resource("AuthorizationPolicy", "forged", {}, { annotations }))).status).toBe(
    200,
  );
  expect([await pinsOf("b"), await download(second), await download(first, server, {})]).toEqual([
    [sha256Hex(second)],
    404,
    401,
  ]);
});

test("a writer can neither install a plug-in nor make the server fetch a URL", async () => {
  const made = await server.operate<{ token: string }>("POST", "/v1/operators", {
    name: "w",
    roles: ["write:default"],
  });
  fetches = 0;
  expect((await apply(wasm("c", { url: url("/m") }), "", made.body.token)).status).toBe(403);
  expect((await apply(wasm("c", { url: url("/m") }), "?dryRun=1", made.body.token)).status).toBe(
    200,
  );
  expect(fetches).toBe(0);
});

test.each([
  ["has the SHA-256", { url: url("/m"), sha256: sha256Hex(second) }],
  ["status 404", { url: url("/missing") }],
  ["not a WebAssembly module", { url: url("/page") }],
  ["not a usable module", { url: url("/cut") }],
  ["larger than", { url: url("/huge") }],
  ["redirects more than", { url: url("/loop") }],
  ["without TLS", { url: url("/plain") }],
  ["cannot be fetched", { url: url("/m").replace("localhost", "127.0.0.1") }],
  ["outside --plugin-dir", { url: `file://${pluginDir}/link/m.wasm` }],
  ["outside --plugin-dir", { url: `file://${pluginDir}/%2e%2e/plugins-other/m.wasm` }],
  ["regular file", { url: `file://${pluginDir}/fifo` }],
])("a dry run rejects a module with `%s`", async (reason, spec) => {
  const { body } = await apply(wasm("bad", spec), "?dryRun=1");
  expect(body.error.problems).toMatchObject([
    { path: "spec.url", reason: expect.stringContaining(reason) },
  ]);
});

test("apply rejects a handler that needs a file, and warns of a default for a variable", async () => {
  const withCode = (code: string) =>
    apply(
      resource("TrafficExtension", "zone", {
        lua: { inlineCode: `function envoy_on_request() ${code} end` },
      }),
      "?dryRun=1",
    );
  expect(JSON.stringify((await withCode('dofile("a")')).body)).toContain(
    "an error in line 1 of the script: dofile",
  );
  expect(JSON.stringify((await withCode('print(os.getenv("A") or "")')).body.warnings)).toContain(
    "os.getenv",
  );
});

test("apply rejects a script with the line of its error", async () => {
  const { body } = await apply(
    resource("TrafficExtension", "bad", { lua: { inlineCode: "local a\nlocal b = = 1\n" } }),
  );
  expect(body.error.problems).toMatchObject([
    {
      path: "spec.lua.inlineCode",
      reason: expect.stringContaining("line 2 of the script (`local b = = 1`)"),
    },
  ]);
});

test("apply warns about TCP ports that a plug-in does not see", async () => {
  const services = [{ name: "db", ports: [{ port: 5_432, protocol: "TCP" }] }];
  await apply(
    resource(
      "Workload",
      "db",
      { hosts: ["web-1"], serviceAccount: "web", process: { uid: 99 }, services },
      { labels: { app: "db" } },
    ),
  );
  const plugin = wasm(
    "wide",
    { url: url("/m"), selector: { matchLabels: { app: "db" } } },
    { namespace: "istio-system" },
  );
  expect(JSON.stringify((await apply(plugin, "?dryRun=1")).body.warnings)).toMatch(
    /does not see port 5432/,
  );
});

test("apply warns about a call to a port that no service declares", async () => {
  const inlineCode = `function envoy_on_request(h)
    h:httpCall("outbound|5432||db.default.svc.cluster.local") h:httpCall("outbound|81||db.default.mesh")
    h:httpCall("outbound|5432||d" .. "b.default.mesh") end`;
  const { body } = await apply(
    resource("TrafficExtension", "calls", { lua: { inlineCode } }),
    "?dryRun=1",
  );
  expect(JSON.stringify(body.warnings).match(/\S+(?=, which no service)/g)).toEqual([
    "db.default.mesh:81",
  ]);
});

const addition = (applyTo: string, value: object) => ({
  configPatches: [{ applyTo, patch: { operation: "ADD", value } }],
});

test("apply rejects a processor without a gRPC port", async () => {
  const ports = ["HTTP", "GRPC"].map((protocol, i) => ({
    number: 80 + i,
    name: `p${i}`,
    protocol,
  }));
  await apply(
    resource("ServiceEntry", "redact", { hosts: ["redact.test"], resolution: "DNS", ports }),
  );
  const reasons = [];
  for (const cluster of ["outbound|81||redact.test", "outbound|80||redact.test", "redact"]) {
    const spec = addition("HTTP_FILTER", processorFilter(cluster));
    const { body } = await apply(resource("EnvoyFilter", "redact", spec), "?dryRun=1");
    reasons.push(body.error?.problems?.[0]?.reason);
  }
  expect(reasons).toEqual([
    undefined,
    expect.stringContaining("no gRPC port"),
    expect.stringContaining("unknown cluster"),
  ]);
});

test("apply rejects a cluster whose host or port no service declares", async () => {
  const ports = [{ number: 80, name: "http", protocol: "HTTP" }];
  await apply(
    resource("ServiceEntry", "traces", {
      hosts: ["traces.tools.svc.cluster.local"],
      resolution: "DNS",
      ports,
    }),
  );
  for (const [address, port, isAccepted] of [
    ["db.default.svc.cluster.local", 5_432, true],
    ["traces.tools", 80, true],
    ["traces.tools", 81, false],
    ["traces", 80, false],
    ["login.example.com", 80, false],
  ] as const) {
    const spec = addition("CLUSTER", {
      name: "calls",
      hosts: [{ socket_address: { address, port_value: port } }],
    });
    const { status, body } = await apply(resource("EnvoyFilter", "calls", spec), "?dryRun=1");
    expect(status === 200, `${address}:${port}`).toBe(isAccepted);
    expect(JSON.stringify(body).includes("import envoyfilter")).toBe(!isAccepted);
  }
});

test("apply rejects a filter without an EXTENSION_CONFIG for its workloads", async () => {
  const name = "envoy.lua";
  const filter = addition("HTTP_FILTER", {
    name,
    config_discovery: {
      config_source: { ads: {} },
      type_urls: ["x/envoy.extensions.filters.http.lua.v3.Lua"],
    },
  });
  const code = addition("EXTENSION_CONFIG", {
    name,
    config: { inlineCode: "function envoy_on_request() end" },
  });
  const selecting = (app: string, spec: object) => ({
    ...spec,
    workloadSelector: { labels: { app } },
  });
  for (const [namespace, app, isAccepted] of [
    ["other", "shop", false],
    ["default", "cart", false],
    ["default", "shop", true],
  ] as const) {
    expect(
      (await apply(resource("EnvoyFilter", "code", selecting(app, code), { namespace }))).status,
    ).toBe(200);
    const { status, body } = await apply(
      resource("EnvoyFilter", "user", selecting("shop", filter)),
      "?dryRun=1",
    );
    expect(status === 200).toBe(isAccepted);
    expect(JSON.stringify(body).includes("needs the EXTENSION_CONFIG")).toBe(!isAccepted);
  }
});

test("the audit log has a plug-in's digest, but not its configuration", async () => {
  await apply(wasm("keyed", { url: url("/m"), pluginConfig: { key: "first-secret" } }));
  served = await pluginModule(onHeaders("nop nop"));
  await apply(wasm("keyed", { url: url("/moved"), pluginConfig: { key: "second-secret" } }));
  const audit = JSON.stringify((await server.operate("GET", "/v1/audit")).body);
  expect(audit).toContain("pluginConfig");
  expect(audit).not.toContain("-secret");
  expect(audit).toContain(sha256Hex(served));
});

fullTierTest()(
  "modules move to Consul with the mesh, and every server there serves them",
  async () => {
    const consul = await TestConsul.start();
    const more = { consul: { url: consul.url } };
    await server.close();
    await migrateServer(
      serverOptions({
        stateDir,
        consul: { url: consul.url },
        trustDomain: "mesh.test",
      }),
    );
    await start(more);
    cpSync(join(stateDir, "ca"), join(root, "two/ca"), { recursive: true });
    const other = await GroupServer.start(join(root, "two"), more);
    try {
      expect(await download(first, other)).toBe(true);
      served = await pluginModule(onHeaders("nop"));
      await apply(wasm("later", { url: url("/m") }));
      await eventually(
        "the other server has the module",
        async () => (await download(served, other)) === true,
      );
    } finally {
      await other.close();
      await consul.stop();
    }
  },
);
