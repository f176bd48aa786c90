// The import of the positions, clusters and images of plug-ins.
import { expect, test } from "bun:test";
import { meshctl } from "#test/support/base/cli-terminal.ts";
import { envoyFilters, httpFilter, patchOf } from "#test/support/plugins/envoy-filter-cases.ts";

const run = (stdin: string) => meshctl(["resource", "import", "envoyfilter", "-"], { stdin });
const script = (code = "", match?: string, operation = "INSERT_FIRST") =>
  patchOf(
    `HTTP_FILTER ${operation}`,
    httpFilter("lua.v3.Lua", `inlineCode: "function envoy_on_request(h) ${code} end"`),
    match,
  );

test("a script and an authorizer that are both inserted first keep their order", async () => {
  const service =
    'grpc_service: {envoy_grpc: {cluster_name: "outbound|81||a.b.svc.cluster.local"}}';
  const authorizer = patchOf(
    "HTTP_FILTER INSERT_FIRST",
    httpFilter("ext_authz.v3.ExtAuthz", service),
  );
  expect(await run(envoyFilters(authorizer, script()))).toMatchObject({
    exitCode: 0,
    out: expect.stringContaining("INSERT_FIRST"),
  });
  expect(await run(envoyFilters(script(), authorizer))).toMatchObject({
    exitCode: 0,
    out: expect.stringMatching(/ext_authz.*INSERT_AFTER/s),
  });
});

test("an image without a registry is a remaining step", async () => {
  expect(
    await run(
      "{apiVersion: extensions.istio.io/v1alpha1, kind: WasmPlugin, metadata: {name: a}, spec: {url: team/auth}}",
    ),
  ).toMatchObject({ exitCode: 0, err: expect.stringContaining("defaultImageRegistry") });
});

test("a script for the listener virtualInbound does not run outbound", async () => {
  expect(await run(envoyFilters(script("", "listener: {name: virtualInbound}")))).toMatchObject({
    exitCode: 0,
    out: expect.stringContaining("context: SIDECAR_INBOUND"),
  });
});

test.each([
  ["h:streamInfo():dynamicMetadata():set('a', 'b', 1)", "envoy.ext_authz", true],
  ["local data = h:streamInfo():dynamicMetadata() data:set('a', 'b', 1)", "envoy.ext_authz", true],
  ["h:streamInfo():dynamicMetadata():get('a')", "envoy.ext_authz", false],
  ["h:streamInfo():dynamicMetadata():set('a', 'b', 1)", "envoy.router", false],
])("%s before %s loses metadata: %p", async (code, name, isLost) => {
  const match = `listener: {filterChain: {filter: {subFilter: {name: ${name}}}}}`;
  const { exitCode, err } = await run(envoyFilters(script(code, match, "INSERT_BEFORE")));
  expect([exitCode, err.includes("dynamic metadata")]).toEqual([Number(isLost), isLost]);
});

test.each([
  ["GATEWAY", "INSERT_BEFORE", "edge", "refuses"],
  ["GATEWAY", "INSERT_BEFORE", "mesh", "todo"],
  ["GATEWAY", "INSERT_FIRST", "edge", undefined],
  ["SIDECAR_INBOUND", "INSERT_BEFORE", "mesh", undefined],
])(
  "preflights at an authorizer in %s with %s, and CORS at %s, are reported as %s",
  async (context, operation, gateway, effect) => {
    const authorizer = patchOf(
      `HTTP_FILTER ${operation}`,
      httpFilter(
        "ext_authz.v3.ExtAuthz",
        'grpc_service: {envoy_grpc: {cluster_name: "outbound|81||a.b.svc.cluster.local"}}',
      ),
      `context: ${context}, listener: {filterChain: {filter: {subFilter: {name: envoy.router}}}}`,
    );
    const { err } = await run(`${envoyFilters(authorizer)}
---
{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: web}, spec: {hosts: [web], gateways: [${gateway}],
  http: [{route: [{destination: {host: web}}], corsPolicy: {allowOrigins: [{exact: "*"}]}}]}}`);
    expect<unknown>(/(\w+) .*preflight/.exec(err)?.[1]).toBe(effect);
  },
);
