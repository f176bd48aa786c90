// Tests which EnvoyFilters are accepted, and the advice for all others.
import { expect, test } from "bun:test";
import fc from "fast-check";
import { readResources } from "#agent/api/read-yaml.ts";
import { readPatches } from "./envoy-patches.ts";
import { equivalentRateLimits } from "./envoy-rate-limits.ts";
import { pluginCodesOf } from "./plugin-resources.ts";

const TYPE = "type.googleapis.com/envoy.extensions.filters.http";
const LUA = `"@type": ${TYPE}.lua.v3.Lua`;
const wrapped = (type: string, value: string) =>
  `{"@type": type.googleapis.com/udpa.type.v1.TypedStruct, type_url: ${TYPE}.${type}, value: {${value}}}`;
const patch = (value: string, match = "context: GATEWAY", how = "HTTP_FILTER INSERT_BEFORE") =>
  `{applyTo: ${how.split(" ")[0]}, match: {${match}}, patch: {operation: ${how.split(" ")[1]}, value: {${value}}}}`;
const filter = (...patches: string[]) =>
  `{apiVersion: networking.istio.io/v1alpha3, kind: EnvoyFilter, metadata: {name: f}, spec: {workloadSelector: {labels: {app: a}}, configPatches: [${patches}]}}`;
const errorsOf = (text: string): string =>
  readResources(text, "f")
    .problems.flatMap(({ severity, path, reason }) =>
      severity === "error" ? `${path} ${reason}` : [],
    )
    .join("\n");
const codesOf = (value: string) =>
  readResources(filter(patch(value)), "f").resources.flatMap(pluginCodesOf);
const wasm = (config: string) => `typed_config: ${wrapped("wasm.v3.Wasm", `config: {${config}}`)}`;
const SCRIPT = `typed_config: {${LUA}, inlineCode: s}`;

test.each([
  `name: envoy.lua, ${SCRIPT}`,
  `name: envoy.filters.http.lua, typedConfig: {${LUA}, inline_code: s}`,
  `typed_config: {${LUA}, defaultSourceCode: {inlineString: s}}`,
  `typed_config: ${wrapped("lua.v3.Lua", "default_source_code: {inline_string: s}")}`,
  `typed_config: {"@type": type.googleapis.com/envoy.config.filter.http.lua.v2.Lua, inlineCode: s}`,
  "name: envoy.lua, config: {inlineCode: s}",
])("an EnvoyFilter accepts the Lua filter %s", (value) => {
  expect(codesOf(value)).toMatchObject([{ is: "lua", source: "s" }]);
});

test("an EnvoyFilter's Wasm filter yields its module, configuration and failure policy", () => {
  const text = `{"@type": type.googleapis.com/google.protobuf.StringValue, value: c}`;
  const vm = `vm_id: v, runtime: envoy.wasm.runtime.v8, allow_precompiled: true, configuration: v, environment_variables: {key_values: {A_B: b}}`;
  expect(
    codesOf(
      wasm(
        `rootId: r, fail_open: true, configuration: ${text}, vm_config: {${vm}, code: {remote: {http_uri: {uri: "https://a.test/m?raw=true", timeout: 10s}}}}`,
      ),
    ),
  ).toMatchObject([
    {
      module: { url: "https://a.test/m?raw=true" },
      rootId: "r",
      configuration: "c",
      vmConfiguration: "v",
      env: { A_B: "b" },
      failStrategy: "FAIL_OPEN",
    },
  ]);
  expect(codesOf(wasm("vmConfig: {code: {local: {filename: /m.wasm}}}"))).toMatchObject([
    { module: { url: "file:///m.wasm" }, failStrategy: "FAIL_CLOSE" },
  ]);
});

test.each([
  [
    "ExtAuthz\\) is not supported.*action: CUSTOM",
    patch(`typed_config: {"@type": ${TYPE}.ext_authz.v3.ExtAuthz}`),
  ],
  [
    "RequestAuthentication",
    patch(`typed_config: {"@type": ${TYPE}.jwt_authn.v3.JwtAuthentication}`),
  ],
  ["\\(CLUSTER MERGE\\).*connectTimeout", patch("connect_timeout: 1s", "", "CLUSTER MERGE")],
  ["--access-log on", patch("typed_config: {access_log: []}", "", "NETWORK_FILTER MERGE")],
  ["native code", patch("name: envoy.extensions.filters.http.dynamic_modules")],
  ["operation must be", patch(SCRIPT, "", "HTTP_FILTER REPLACE")],
  ["after the router", patch(SCRIPT, "", "HTTP_FILTER INSERT_AFTER")],
  ["match.proxy is not supported", patch(SCRIPT, "proxy: {proxyVersion: x}")],
  ["sni is not supported", patch(SCRIPT, "listener: {filterChain: {sni: a.test}}")],
  ["value.disabled is not supported", patch(`disabled: true, ${SCRIPT}`)],
  ["inline_code is not supported", patch(`typed_config: {${LUA}, inlineCode: a, inline_code: b}`)],
  [
    "host_env_keys is not supported",
    patch(wasm("vm_config: {environment_variables: {host_env_keys: [A]}}")),
  ],
  ["plain HTTP", patch(wasm(`vm_config: {code: {remote: {http_uri: {uri: "http://a.test/m"}}}}`))],
  ["transport_socket is not supported", patch("name: c, transport_socket: {}", "", "CLUSTER ADD")],
])("an EnvoyFilter's other patch is rejected with /%s/", (pattern, other) => {
  expect(errorsOf(filter(patch(SCRIPT), other))).toMatch(
    new RegExp(`configPatches\\[1\\].*${pattern}`),
  );
});

function printed(...filters: string[]) {
  const [, yaml = ""] = errorsOf(filters.join("\n---\n")).split("with:\n");
  expect(errorsOf(yaml)).toBe("");
  return { yaml, specs: readResources(yaml, "printed").resources.map(({ spec }) => spec) };
}
const selector = { matchLabels: { app: "a" } };
const BUCKET =
  "stat_prefix: s, token_bucket: {max_tokens: 20, tokens_per_fill: 4, fill_interval: 60s}";
const local = (value: string) => wrapped("local_ratelimit.v3.LocalRateLimit", value);

test("a local rate limit on a route prints a valid RateLimit with the same buckets", () => {
  const all = "{runtime_key: k, default_value: {numerator: 100, denominator: HUNDRED}}";
  const login =
    "descriptors: [{entries: [{key: header_match, value: login}], token_bucket: {max_tokens: 2, fill_interval: 120s}}]";
  const actions = `[{header_value_match: {descriptor_value: login, headers: [{name: ":path", string_match: {prefix: /login}}]}}]`;
  const config = local(`${BUCKET}, filter_enabled: ${all}, filter_enforced: ${all}, ${login}`);
  const route = patch(
    `route: {rate_limits: [{actions: ${actions}}]}, typed_per_filter_config: {envoy.filters.http.local_ratelimit: ${config}}`,
    `context: SIDECAR_INBOUND, routeConfiguration: {vhost: {name: "inbound|http|9080", route: {action: ANY}}}`,
    "HTTP_ROUTE MERGE",
  );
  const { specs, yaml } = printed(filter(patch(`typed_config: ${local("stat_prefix: s")}`), route));
  const limits = [
    {
      name: "limit-1",
      to: [{ operation: { ports: ["9080"] } }],
      requests: 4,
      per: "60s",
      burst: 20,
    },
    {
      name: "limit-2",
      to: [{ operation: { ports: ["9080"], paths: ["/login*"] } }],
      requests: 1,
      per: "120s",
      burst: 2,
    },
  ];
  expect(specs).toEqual([{ selector, limits }]);
  expect(yaml).not.toContain("Not translated");
});

test("a local rate limit that Envoy does not enforce prints a dry run, and names untranslated settings", () => {
  const { specs, yaml } = printed(
    filter(patch(`typed_config: ${local(`${BUCKET}, status: {code: 503}`)}`)),
  );
  expect(specs).toMatchObject([{ limits: [{ dryRun: true }] }]);
  expect(yaml).toMatch(/for 0 % of requests.*\n# Not translated: .*status/);
});

test("a global rate limit in two documents prints one valid RateLimit and its provider", () => {
  const service = `{grpc_service: {envoy_grpc: {cluster_name: "outbound|8081||rls.default.svc.cluster.local"}}, transport_api_version: V3}`;
  const first = filter(
    patch(
      `typed_config: {"@type": ${TYPE}.ratelimit.v3.RateLimit, domain: shop, failure_mode_deny: true, timeout: 10s, rate_limit_service: ${service}}`,
    ),
  );
  const actions = `[{request_headers: {header_name: ":path", descriptor_key: PATH}}, {remote_address: {}}, {generic_key: {descriptor_value: v}}]`;
  const second = filter(
    patch(`rate_limits: [{actions: ${actions}}]`, "context: GATEWAY", "VIRTUAL_HOST MERGE"),
  );
  const entries = [
    { key: "PATH", header: ":path" },
    { key: "remote_address", address: true },
    { key: "generic_key", value: "v" },
  ];
  const envoyRateLimit = {
    service: "rls.default.svc.cluster.local",
    port: 8081,
    timeout: "10s",
    failOpen: false,
  };
  expect(printed(first, second).specs).toEqual([
    {
      selector,
      external: { provider: { name: "ratelimit" }, domain: "shop", descriptors: [{ entries }] },
    },
    { extensionProviders: [{ name: "ratelimit", envoyRateLimit }] },
  ]);
  for (const half of [first, second]) expect(printed(half).yaml).toContain("only a part");
});

test("the readers of patches throw for no value", () => {
  const key = fc.constantFrom(
    "typed_config",
    "config",
    "name",
    "rate_limits",
    "actions",
    "vm_config",
    "hosts",
    "listener",
    "toString",
    "config_discovery",
    "type_urls",
  );
  const any = fc.anything({ key, values: [fc.constantFrom("envoy.lua", "envoy.wasm", 1, null)] });
  const one = fc.record({
    applyTo: fc.constantFrom("HTTP_FILTER", "CLUSTER"),
    match: any,
    patch: fc.record({ operation: fc.constant("ADD"), value: any }),
  });
  const examples: [unknown][] = [
    [
      {
        applyTo: "HTTP_FILTER",
        patch: { value: { config_discovery: { type_urls: [{ toString: 1 }] } } },
      },
    ],
  ];
  fc.assert(
    fc.property(one as fc.Arbitrary<unknown>, (written) => {
      readPatches([written]);
      equivalentRateLimits([{ document: { spec: { configPatches: [written] } } }]);
    }),
    { examples },
  );
});
