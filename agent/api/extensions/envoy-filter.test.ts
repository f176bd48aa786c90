// Tests which EnvoyFilters are accepted, and the advice for all others.
import { expect, test } from "bun:test";
import fc from "fast-check";
import { readResources } from "#agent/api/read-yaml.ts";
import { readPatches } from "./envoy-patches.ts";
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
      vmId: "v",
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
  ["meshctl resource import envoyfilter", patch("connect_timeout: 1s", "", "CLUSTER MERGE")],
  ["operation must be", patch(SCRIPT, "", "HTTP_FILTER REPLACE")],
  ["after the router", patch(SCRIPT, "", "HTTP_FILTER INSERT_AFTER")],
  ["filterClass must be", patch(SCRIPT).replace("operation:", "filterClass: OTHER, operation:")],
  ["match.proxy is not supported", patch(SCRIPT, "proxy: {proxyVersion: x}")],
  ["sni is not supported", patch(SCRIPT, "listener: {filterChain: {sni: a.test}}")],
  ["value.disabled is not supported", patch(`disabled: true, ${SCRIPT}`)],
  [
    "inline_code is the same field as `inlineCode`",
    patch(`typed_config: {${LUA}, inlineCode: a, inline_code: b}`),
  ],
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

test.each(["192.0.2.1", "::1", "localhost"])("a cluster at %s needs the import", (address) => {
  const cluster = `name: c, hosts: [{socket_address: {address: "${address}", port_value: 80}}]`;
  expect(errorsOf(filter(patch(cluster, "", "CLUSTER ADD")))).toMatch(
    /only services.*import envoyfilter/,
  );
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
    }),
    { examples },
  );
});
