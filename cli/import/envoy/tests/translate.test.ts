// Tests the resources and the losses of `meshctl resource import envoyfilter`.
import { expect, test } from "bun:test";
import fc from "fast-check";
import { parse } from "yaml";
import { ALL, and, includes, not, type Requests, where } from "#cli/import/envoy/requests.ts";
import { translateEnvoyFilters } from "#cli/import/envoy/translate.ts";
import { changesTraffic } from "#cli/import/losses.ts";
import { meshctl } from "#test/support/base/cli-terminal.ts";
import {
  envoyFilters,
  FILTER_CASES,
  httpFilter,
  managerPatch,
  patchOf,
  perRoute,
} from "#test/support/plugins/envoy-filter-cases.ts";

const GATEWAY = "context: GATEWAY";
const added = (type: string, config: string, match = GATEWAY) =>
  patchOf("HTTP_FILTER ADD", httpFilter(type, config), match);
const route = (fields: string) =>
  patchOf(
    "HTTP_ROUTE MERGE",
    `{${fields}}`,
    `${GATEWAY}, routeConfiguration: {vhost: {route: {name: open}}}`,
  );
const script = (source: string, match?: string) =>
  added("lua.v3.Lua", `inlineCode: "${source}"`, match);
const builtInModule = (name: string) =>
  added(
    "wasm.v3.Wasm",
    `config: {vm_config: {runtime: envoy.wasm.runtime.null, code: {local: {inline_string: envoy.wasm.${name}}}}}`,
    "proxy: {proxyVersion: '1.*'}",
  );
const GRPC = 'grpc_service: {envoy_grpc: {cluster_name: "outbound|81||a.b.svc.cluster.local"}}';
const AUTHZ = added("ext_authz.v3.ExtAuthz", GRPC);
const GLOBAL = added("ratelimit.v3.RateLimit", `domain: shop, rate_limit_service: {${GRPC}}`);
const ACTIONS = patchOf(
  "VIRTUAL_HOST MERGE",
  "{rate_limits: [{actions: [{request_headers: {header_name: x-plan, descriptor_key: plan}}]}]}",
  GATEWAY,
);
const ROUTES = `{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: a}, spec: {hosts: ["*"], gateways: [edge], http: [
  {match: [{uri: {prefix: /a/secret}}], route: [{destination: {host: a}}]}, {name: open, match: [{uri: {prefix: /a}}], route: [{destination: {host: a}}]}]}}`;

const run = (patches: readonly string[], other = "", ...words: string[]) =>
  meshctl(["resource", "import", "envoyfilter", "-f", "-", ...words], {
    stdin: `${other}\n${envoyFilters(...patches)}`,
  });

/** The expected specs are YAML, by kind. */
const WHOLE: readonly (readonly [
  name: string,
  patches: string[],
  specs: string,
  input?: string,
])[] = [
  [
    "a global rate limit, and merges its provider",
    [GLOBAL, ACTIONS],
    `RateLimit: {external: {provider: {name: default-f0}, domain: shop, descriptors: [{entries: [{key: plan, header: x-plan}]}]}},
     MeshConfig: {extensionProviders: [{name: own}, {envoyRateLimit: {service: a.b.svc.cluster.local, port: 81, timeout: 20ms, failOpen: true}}]}`,
    "{apiVersion: ironmesh.dev/v1, kind: MeshConfig, metadata: {name: mesh, namespace: istio-system}, spec: {extensionProviders: [{name: own, prometheus: {}}]}}",
  ],
  [
    "an exempt route, without the requests of earlier routes",
    [AUTHZ, route(perRoute("ext_authz.v3.ExtAuthzPerRoute", "disabled: true"))],
    "AuthorizationPolicy: {action: CUSTOM, rules: [{to: [{operation: {notPaths: [/a*]}}, {operation: {paths: [/a/secret*]}}]}]}",
    ROUTES,
  ],
  [
    "an untyped filter of Envoy's v2 on a gateway pod's port",
    [
      patchOf(
        "HTTP_FILTER INSERT_FIRST",
        `{name: envoy.ext_authz, config: {status_on_error: {code: ServiceUnavailable}, ${GRPC}}}`,
        `${GATEWAY}, listener: {portNumber: 8443}`,
      ),
    ],
    `AuthorizationPolicy: {rules: [{to: [{operation: {ports: ["8443", "443"]}}]}]}, MeshConfig: {extensionProviders: [{envoyExtAuthzGrpc: {statusOnError: "503"}}]}`,
  ],
  [
    "an added cluster with TLS",
    [
      patchOf(
        "CLUSTER ADD",
        "{name: remote, tls_context: {}, hosts: [{socket_address: {address: a.example.com, port_value: 443}}]}",
      ),
    ],
    "ServiceEntry: {endpoints: [{address: a.example.com}]}, DestinationRule: {trafficPolicy: {tls: {sni: a.example.com}}}, EnvoyFilter: {configPatches: [{applyTo: CLUSTER}]}",
  ],
];

for (const [name, patches, specs, input] of WHOLE)
  test(`the import translates ${name}`, async () => {
    const { out, err, exitCode } = await run(patches, input, "-o", "json");
    expect(exitCode, err).toBe(0);
    const items: { kind: string; spec: unknown }[] = JSON.parse(out).items;
    expect(Object.fromEntries(items.map(({ kind, spec }) => [kind, spec]))).toMatchObject(
      parse(`{${specs}}`),
    );
  });

test.each([
  ["opens .*no `rate_limits`", [GLOBAL]],
  ["opens .*rate_limits: no translated filter", [ACTIONS]],
  [
    "opens .*left out.*outgoing",
    [added("ext_authz.v3.ExtAuthz", GRPC, "context: SIDECAR_OUTBOUND")],
  ],
  [
    "opens .*would be rejected.*statusOnError",
    [added("ext_authz.v3.ExtAuthz", `${GRPC}, status_on_error: {code: 200}`)],
  ],
  [
    "opens .*gatekeeper.*\\n.*restricts access",
    [patchOf("NETWORK_FILTER INSERT_FIRST", "{name: gatekeeper}")],
  ],
  [
    "refuses .*exemption is lost",
    [route(perRoute("ext_authz.v3.ExtAuthzPerRoute", "disabled: true"))],
  ],
  ["opens .*no translated filter", [route(perRoute("lua.v3.LuaPerRoute", "disabled: true"))]],
  ["differs .*follows the router", [script("v = 1").replace("ADD", "INSERT_AFTER")]],
  ["opens .*compiled into", [builtInModule("other")]],
  [
    "differs .*opposite order",
    [script("function envoy_on_request() print('istio_authn') end"), AUTHZ],
  ],
  ["differs .*tap is not translated", [added("tap.v3.Tap", "")]],
  ["differs .*match.proxy", [script("v = 1", "proxy: {metadata: {A: b}}")]],
  ["opens .*rbac.*\\n.*an AuthorizationPolicy", [added("rbac.v3.RBAC", "")]],
  ["opens .*oauth2.*\\n.*an OIDCAuthentication", [added("oauth2.v3.OAuth2", "")]],
  ["differs .*\\n.*a Telemetry", [builtInModule("stats")]],
  ["differs .*\\n.*`corsPolicy`", [route(perRoute("cors.v3.CorsPolicy", "max_age: 9"))]],
  ["differs .*route: .*\\n.*`timeout`", [route("route: {timeout: 1s}")]],
  ["opens .*direct_response.*\\n.*`directResponse`", [route("direct_response: {status: 403}")]],
  [
    "opens .*xff_num_trusted_hops.*\\n.*numTrustedProxies",
    [managerPatch("xff_num_trusted_hops: 1")],
  ],
  ["differs .*\\n.*DestinationRule", [patchOf("CLUSTER MERGE", "{connect_timeout: 1s}")]],
  ["opens .*server name", [script("v = 1", "listener: {filterChain: {sni: a.test}}")]],
  [
    "opens .*restricted to routes",
    [
      script("v = 1"),
      patchOf(
        "VIRTUAL_HOST MERGE",
        `{${perRoute("lua.v3.LuaPerRoute", "disabled: true")}}`,
        "routeConfiguration: {vhost: {name: a.test}}",
      ),
    ],
  ],
  ["opens .*left out.*require", [script("require('lyaml')")]],
])("the import reports /%s/, and its output is valid", async (pattern, patches) => {
  const other = "{apiVersion: v1, kind: Namespace, metadata: {name: shop}}";
  const { out, err, exitCode } = await run(patches, other);
  expect(err).toMatch(new RegExp(pattern));
  expect(exitCode).toBe(1);
  expect((await run(patches, other, "--accept-losses")).exitCode).toBe(0);
  expect((await meshctl(["resource", "validate", "-f", "-"], { stdin: out })).exitCode).toBe(0);
});

test("a rate limit selects one Gateway by a label, and the summary counts that step", async () => {
  const limit = envoyFilters(
    patchOf("HTTP_FILTER ADD", FILTER_CASES[0]?.filters[0] ?? "", GATEWAY),
  );
  const targeting = (...names: string[]) => {
    const targets = names.map(
      (name) => `{group: gateway.networking.k8s.io, kind: Gateway, name: ${name}}`,
    );
    return run(
      [],
      limit.replace("workloadSelector: {labels: {app: server}}", `targetRefs: [${targets}]`),
      "-o",
      "json",
    );
  };
  const { out, err } = await targeting("edge");
  expect(JSON.parse(out).items).toMatchObject([
    {
      kind: "RateLimit",
      spec: { selector: { matchLabels: { "gateway.networking.k8s.io/gateway-name": "edge" } } },
    },
  ]);
  expect(err).toContain("change traffic: 0, steps that remain: 1, notes: 0");
  expect((await targeting("edge", "inner")).err).toMatch(/opens .*has no targetRefs/);
});

test("an unknown field in any message of a filter is a loss", async () => {
  for (const filter of new Set(FILTER_CASES.flatMap(({ filters }) => filters))) {
    const patch = patchOf(
      "HTTP_FILTER ADD",
      filter.replace("cluster: app", 'cluster: "outbound|80||a.test"'),
    );
    for (const { index } of patch.matchAll(/\{(?=\w|"@)/g)) {
      const text = envoyFilters(`${patch.slice(0, index)}{unknown: 1, ${patch.slice(index + 1)}`);
      const { losses } = await translateEnvoyFilters([{ location: "", text }], async () => []);
      expect(losses.some(changesTraffic), text).toBe(true);
    }
  }
});

test("the intersection and the complement of request sets agree with their members", () => {
  const literal = fc
    .tuple(fc.constantFrom("/*", "/a", "/a*", "/ab", "/ab*", "/b*"), fc.boolean())
    .map(([path, isNegated]) => (isNegated ? not(where("paths", path)) : where("paths", path)));
  const sets = fc
    .array(fc.array(literal, { maxLength: 3 }), { maxLength: 3 })
    .map((rules) => rules.flatMap((rule) => and(ALL, ...rule)));
  fc.assert(
    fc.property(
      sets,
      sets,
      fc.constantFrom("/", "/a", "/ab", "/abc", "/ac", "/b"),
      (first, second, path) => {
        const has = (requests: Requests) =>
          requests.some((rule) =>
            rule.every(
              ({ values, isNegated = false }) =>
                values.some((value) => includes(value, path)) !== isNegated,
            ),
          );
        expect(has(and(first, not(second)))).toBe(has(first) && !has(second));
      },
    ),
  );
});

test.each([
  ["", ["opens"]],
  [", namespace: edge", []],
])("a gateway's filter needs a namespace: {name: check%s}", async (namespace, effects) => {
  const text = `
apiVersion: networking.istio.io/v1alpha3
kind: EnvoyFilter
metadata: {name: check${namespace}}
spec:
  workloadSelector: {labels: {istio: ingressgateway}}
  configPatches: [${AUTHZ}]`;
  const { losses } = await translateEnvoyFilters([{ location: "a.yaml", text }], async () => []);
  expect(losses.filter(changesTraffic).map(({ effect }): string => effect)).toEqual(effects);
});
