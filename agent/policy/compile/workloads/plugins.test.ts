// Tests the selection, order and defaults of plug-ins. The expectations follow Istio's istiod.
import { expect, test } from "bun:test";
import { readResources } from "#agent/api/read-yaml.ts";
import { explainQuery } from "#agent/policy/explain/query.ts";
import { snapshotDirectory } from "#agent/policy/explain/snapshot-directory.ts";
import { failClosedForm } from "#agent/policy/fail-closed/closed-form.ts";
import { compileDocuments } from "#test/support/mesh/document-mesh.ts";

const resource = (kind: string, name: string, spec: string) =>
  `{apiVersion: ${kind === "EnvoyFilter" ? "networking.istio.io/v1alpha3" : "extensions.istio.io/v1alpha1"}, kind: ${kind}, metadata: {name: ${name}}, spec: {${spec}}}`;
const lua = (name: string, spec = "") =>
  resource("TrafficExtension", name, `lua: {inlineCode: s}, ${spec}`);
const wasm = (name: string, spec = "") =>
  resource("WasmPlugin", name, `url: "https://a.test/m", ${spec}`);
const SCRIPT = "name: envoy.lua, config: {inlineCode: s}";
const inserted = (operation: string, neighbour = "", value = SCRIPT) =>
  `{applyTo: HTTP_FILTER, match: {listener: {filterChain: {filter: {name: envoy.http_connection_manager, ${neighbour && `subFilter: {name: ${neighbour}}`}}}}}, patch: {operation: ${operation}, value: {${value}}}}`;
const filter = (name: string, ...patches: string[]) =>
  resource(
    "EnvoyFilter",
    name,
    `workloadSelector: {labels: {app: server}}, configPatches: [${patches}]`,
  );
const compiled = (...documents: string[]) => compileDocuments(documents.join("\n---\n"));
const pluginsOf = (...documents: string[]) =>
  compiled(...documents).server.workloads[0]?.plugins ?? [];
const orderOf = (...documents: string[]) =>
  pluginsOf(...documents)
    .map(({ name, phase }) => `${name.split("/")[1]}:${phase}`)
    .join(" ");

test("plug-ins of both kinds are ordered by phase, then descending priority, then name", () => {
  expect(
    orderOf(
      lua("c"),
      wasm("b"),
      lua("a"),
      lua("d", "priority: 1"),
      wasm("e", "phase: STATS"),
      lua("f", "phase: AUTHN, priority: -1"),
      lua("g", "phase: AUTHZ"),
    ),
  ).toBe("f:authn g:authz e:stats d:router a:router b:router c:router");
});

test("a plug-in without a priority follows one with a negative priority", () => {
  expect(orderOf(lua("a"), wasm("b", "priority: -1"))).toBe("b:router a:router");
});

test("at equal priority, the workload's namespace precedes the root namespace", () => {
  expect(orderOf(lua("a, namespace: istio-system"), lua("b"))).toBe("b:router a:router");
});

const limits = (spec: string) =>
  `{apiVersion: ironmesh.dev/v1, kind: MeshConfig, metadata: {name: mesh, namespace: istio-system}, spec: {pluginLimits: {${spec}}}}`;

test("an override replaces single limits of the mesh, and restarts only its own plug-in", () => {
  const mesh = "callbackCpu: 1s, memory: 1Mi";
  const before = pluginsOf(lua("a"), lua("b"), limits(mesh));
  const after = pluginsOf(
    lua("a"),
    lua("b"),
    limits(`${mesh}, overrides: [{plugin: default/b, memory: 2Mi}]`),
  );
  expect(after[0]).toEqual(before[0]);
  expect(after[1]?.limits).toEqual({ callbackCpuMs: 1_000, memoryBytes: 2_097_152 });
  expect(after[1]?.revision).not.toBe(before[1]?.revision);
});

test.each([
  ["bufferedBody: 1Gi", "at most 12Mi"],
  ["callbackCpu: 0s", "must be a positive value"],
  ["overrides: [{plugin: a/b, memory: 2Gi}]", "exceeds the `workloadMemory`"],
  ["overrides: [{plugin: a/b}, {plugin: a/b}]", "named twice"],
])("the plug-in limits `%s` are rejected", (spec, reason) => {
  expect(JSON.stringify(readResources(limits(spec), "limits.yaml").problems)).toContain(reason);
});

test("EnvoyFilter patches insert their filters relative to Istio's chain", () => {
  const patches = [
    filter(
      "a",
      inserted("INSERT_BEFORE", "envoy.router"),
      inserted("INSERT_BEFORE", "envoy.router"),
    ),
    filter("b", inserted("INSERT_BEFORE")),
    filter("c", inserted("INSERT_FIRST")),
    filter("d", inserted("INSERT_AFTER", "envoy.filters.http.jwt_authn")),
    filter("e", inserted("INSERT_AFTER", "envoy.filters.http.rbac")),
    filter("f", inserted("INSERT_BEFORE", "missing")),
    filter("g", inserted("INSERT_AFTER", "envoy.filters.http.ext_authz")),
    filter("h", inserted("INSERT_BEFORE", "envoy.ext_authz")),
  ];
  expect(orderOf(lua("x", "phase: AUTHZ"), ...patches)).toBe(
    "c:first b:first h:first g:authn d:authz x:authz e:stats a:router a#2:router f:router",
  );
  expect(compiled(...patches).client.workloads[0]?.plugins).toBeUndefined();
});

test("a plug-in without `match` sees both directions, and targetRefs only requests to the target", () => {
  expect(pluginsOf(lua("a"))[0]?.match).toEqual([
    { listener: "inbound" },
    { listener: "outbound" },
  ]);
  expect(pluginsOf(lua("a", "match: [{mode: CLIENT, ports: [{number: 80}]}]"))[0]?.match).toEqual([
    { listener: "outbound", ports: [80] },
  ]);
  expect(pluginsOf(wasm("a", "targetRef: {kind: Service, name: server}"))).toMatchObject([
    { match: [{ listener: "inbound" }], scope: { services: ["server.default.mesh"] } },
  ]);
  expect(orderOf(lua("a, namespace: other"), lua("b, namespace: istio-system"))).toBe("b:router");
});

test("a gateway's listeners count as CLIENT, and the mode SERVER gets a warning", () => {
  const gateway =
    "{apiVersion: ironmesh.dev/v1, kind: Workload, metadata: {name: edge}, spec: {hosts: [client-vm], serviceAccount: client, process: {agent: true}}}";
  const { client, problems } = compiled(
    gateway,
    lua("a", "match: [{mode: CLIENT}]"),
    lua("b", "match: [{mode: SERVER}]"),
  );
  expect(client.workloads.find(({ name }) => name === "edge")?.plugins?.[0]?.match).toEqual([
    { listener: "gateway" },
  ]);
  expect(problems).toMatchObject([
    { document: "TrafficExtension default/b", reason: expect.stringContaining("mode CLIENT") },
  ]);
});

test("a revision changes with the configuration and the failStrategy, but not with the position", () => {
  const [plain, moved, ...others] = [
    "",
    "priority: 5",
    "pluginConfig: {a: 1}",
    "pluginConfig: {a: 2}",
    "failStrategy: FAIL_OPEN",
  ].map((spec) => pluginsOf(wasm("a", spec))[0]?.revision);
  expect(moved).toBe(plain);
  expect(new Set([plain, ...others]).size).toBe(4);
});

test("a filter finds its code and its cluster in other EnvoyFilters, and fails closed without the code", () => {
  const discovered = filter(
    "a",
    inserted(
      "INSERT_FIRST",
      "",
      "name: envoy.lua, config_discovery: {config_source: {ads: {}}, type_urls: [x/envoy.extensions.filters.http.lua.v3.Lua]}",
    ),
  );
  const endpoint =
    "{endpoint: {address: {socket_address: {address: server.default.svc.cluster.local, port_value: 80}}}}";
  const parts = filter(
    "b",
    `{applyTo: EXTENSION_CONFIG, patch: {operation: ADD, value: {${SCRIPT}}}}`,
    `{applyTo: CLUSTER, patch: {operation: ADD, value: {name: auth, type: STRICT_DNS, connect_timeout: 1s, load_assignment: {endpoints: [{lb_endpoints: [${endpoint}]}]}}}}`,
  );
  expect(pluginsOf(discovered, parts)).toMatchObject([
    { code: { source: "s" }, clusters: { auth: { host: "server.default.mesh", port: 80 } } },
  ]);
  expect(pluginsOf(discovered)).toMatchObject([{ code: { sha256: "" }, failStrategy: "close" }]);
});

test.each(["traces", "traces.default", "Traces.default.svc"])(
  "the cluster address %s finds a ServiceEntry with the full name",
  (address) => {
    const host = "traces.default.svc.cluster.local";
    const entry = `{apiVersion: networking.istio.io/v1, kind: ServiceEntry, metadata: {name: a}, spec: {hosts: [${host}], resolution: DNS, ports: [{number: 80, name: http, protocol: HTTP}]}}`;
    const cluster = `{applyTo: CLUSTER, patch: {operation: ADD, value: {name: traces, hosts: [{socket_address: {address: ${address}, port_value: 80}}]}}}`;
    expect(pluginsOf(entry, filter("a", inserted("ADD"), cluster))).toMatchObject([
      { clusters: { traces: { host } } },
    ]);
  },
);

test.each([
  ["type: NETWORK", "NETWORK plug-ins are not supported"],
  ["vmConfig: {env: [{name: A, valueFrom: HOST}]}", "HOST is not supported"],
  ["verificationKey: k", "pin the module"],
  ["imagePullSecret: s", "only to oci://"],
])("a WasmPlugin with %s is rejected by name", (spec, reason) => {
  expect(() => compiled(wasm("a", spec))).toThrow(reason);
});

test("a plug-in's null fields count as omitted, except those that select workloads or pin the module", () => {
  expect(pluginsOf(wasm("a", "vmConfig: {env: null}, phase: null"))).toEqual(pluginsOf(wasm("a")));
  expect(pluginsOf(wasm("a", "pluginConfig: {a: null}"))).toMatchObject([
    { code: { configuration: '{"a":null}' } },
  ]);
  for (const spec of [
    "selector: null",
    "selector: {matchLabels: null}",
    "targetRefs: null",
    "sha256: null",
  ])
    expect(() => compiled(wasm("a", spec))).toThrow("is empty");
});

test("a module's variable from HOST reaches the snapshot by name", () => {
  expect(
    pluginsOf(wasm("a", "vmConfig: {env: [{name: POD_NAME, valueFrom: HOST}, {name: HOSTNAME}]}")),
  ).toMatchObject([{ code: { hostEnv: ["POD_NAME"] } }]);
});

test("a plug-in with an unknown field becomes one that rejects the selected workloads' requests", () => {
  const { resources } = readResources(
    `${filter("a", inserted("ADD"))}\n---\n${lua("b", "selector: {matchLabels: {app: server}}")}`,
    "",
  );
  expect(resources).toHaveLength(2);
  for (const known of resources) {
    const newer = JSON.parse(
      JSON.stringify(known).replace('"inlineCode"', '"newer":1,"inlineCode"'),
    );
    expect(failClosedForm(newer).document?.spec).toEqual({
      selector: { matchLabels: { app: "server" } },
      phase: "AUTHN",
      lua: { inlineCode: expect.stringContaining("503") },
    });
  }
});

test("explain lists the plug-ins of a request, and those that TCP bypasses", () => {
  const directory = snapshotDirectory(compiled(lua("a", "phase: AUTHZ")).server);
  const notesOf = (port: number) =>
    JSON.stringify(explainQuery(directory, { from: "server", to: "server", port }));
  expect(notesOf(80)).toMatch(
    /default\/a runs on the client's host.*default\/a runs before authorization/,
  );
  expect(notesOf(7070)).toContain("this traffic bypasses it");
});

test("the task page's policy denies the TCP that would bypass a plug-in, and allows HTTP", async () => {
  const page = await Bun.file("docs/tasks/plugins.md").text();
  const directory = snapshotDirectory(
    compiled(/apiVersion: security[^`]*/.exec(page)?.[0] ?? "").server,
  );
  for (const [port, verdict] of [
    [80, "allowed"],
    [7070, "denied"],
  ] as const)
    expect(explainQuery(directory, { from: "server", to: "server", port })).toMatchObject({
      value: { results: [{ explanation: { verdict } }] },
    });
});
