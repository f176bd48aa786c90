// Translates TrafficExtensions into Envoy's Lua and Wasm filters. All of them apply to the sidecar.
import { type Json, type Resource, typed } from "./xds.ts";

const PHASES = ["AUTHN", "AUTHZ", "STATS", undefined];

export const extensionFilters = (resources: readonly Resource[]): Json[] =>
  resources
    .filter(({ kind }) => kind === "TrafficExtension")
    .toSorted(
      ({ spec: a }, { spec: b }) =>
        PHASES.indexOf(a["phase"]) - PHASES.indexOf(b["phase"]) ||
        (b["priority"] ?? 0) - (a["priority"] ?? 0),
    )
    .map(({ name, spec: { lua, wasm } }) =>
      lua ? luaFilter(lua.inlineCode) : wasmFilter(name, wasm),
    );

export const luaFilter = (source: string): Json =>
  typed("filters.http.lua.v3.Lua", { default_source_code: { inline_string: source } });

export const wasmFilter = (name: string, { url, pluginName, pluginConfig }: Json): Json =>
  typed("filters.http.wasm.v3.Wasm", {
    config: {
      name,
      root_id: pluginName,
      configuration: pluginConfig && {
        "@type": "type.googleapis.com/google.protobuf.StringValue",
        value: JSON.stringify(pluginConfig),
      },
      vm_config: {
        runtime: "envoy.wasm.runtime.v8",
        code: { local: { filename: new URL(url).pathname } },
      },
    },
  });
