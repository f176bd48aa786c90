// Tests that Envoy-specific kinds (EnvoyFilter, WasmPlugin, TrafficExtension) are rejected with
// advice.
import { expect, test } from "bun:test";
import { checkResource } from "./parse-resource.ts";

const problemsOf = (kind: string, apiVersion: string, spec: unknown): readonly string[] =>
  checkResource({ apiVersion, kind, metadata: { name: "x" }, spec }).problems.map(
    ({ severity, path, reason }) => `${severity} ${path}: ${reason}`,
  );
const TYPE = "type.googleapis.com/envoy.extensions.filters";

test("an EnvoyFilter is rejected with an equivalent for each known patch", () => {
  const router = {
    listener: { filterChain: { filter: { name: "envoy.filters.http.jwt_authn" } } },
  };
  const instead = (value: object): string | undefined =>
    problemsOf("EnvoyFilter", "networking.istio.io/v1alpha3", {
      configPatches: [
        { applyTo: "HTTP_FILTER", match: router, patch: { operation: "MERGE", value } },
      ],
    })[1];
  const filter = (name: string, type: string) => ({
    name,
    typed_config: { "@type": `${TYPE}.${type}` },
  });
  for (const [value, expected] of [
    [filter("envoy.lua", "http.lua.v3.Lua"), "VirtualService"],
    [filter("x", "http.lua.v3.Lua"), "action: CUSTOM"],
    [filter("x", "http.ext_authz.v3.ExtAuthz"), "action: CUSTOM"],
    [filter("x", "http.local_ratelimit.v3.LocalRateLimit"), "write a RateLimit"],
    [filter("x", "http.jwt_authn.v3.JwtAuthentication"), "RequestAuthentication"],
    [filter("x", "http.buffer.v3.Buffer"), "leave it out"],
    [{ typed_config: { access_log: [] } }, "--access-log on"],
    [{ response_headers_to_add: [] }, "headers"],
    [{ typed_config: { stream_idle_timeout: "0s" } }, "`timeout` in a VirtualService"],
    [{ connectTimeout: "1s" }, "`connectTimeout`"],
    [{ per_connection_buffer_limit_bytes: 1 }, "buffer limits"],
  ] as const)
    expect([value, instead(value)]).toEqual([value, expect.stringContaining(expected)]);
  expect(instead({ typed_config: { access_log: [], perConnectionBufferLimitBytes: 1 } })).toBe(
    "error spec.configPatches[0]: has no effect here: for an access log start agents with `--access-log on`; leave out buffer limits: agents limit their own buffers",
  );
  expect(instead({ something: "else" })).toBeUndefined();
});

test("Envoy-specific kinds are rejected by name, regardless of their spec", () => {
  const envoy = "configures Envoy, which does not run here";
  for (const spec of [undefined, null, {}, { configPatches: 1 }, { configPatches: [null, {}] }])
    expect(problemsOf("EnvoyFilter", "networking.istio.io/v1alpha3", spec)).toEqual([
      `error kind: EnvoyFilter ${envoy}`,
    ]);
  for (const kind of ["WasmPlugin", "TrafficExtension"])
    expect(problemsOf(kind, "extensions.istio.io/v1alpha1", {})[0]).toContain(
      `${kind} ${envoy}: to`,
    );
});
