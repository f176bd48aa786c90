// Reads the plug-ins of a valid TrafficExtension, WasmPlugin or EnvoyFilter. It loads no schema.
import { canonicalJson, specOf } from "../resource.ts";
import type { ResourceDocument } from "../schema/document.ts";
import { readPatches } from "./envoy-patches.ts";
import type { PluginCode, SpecPath } from "./plugin-code.ts";
import type { TrafficExtensionSpec, WasmSpec } from "./traffic-extension.ts";

/** The scripts and modules of a resource. Empty for other kinds. */
export function pluginCodesOf(document: ResourceDocument): PluginCode[] {
  if (document.kind === "TrafficExtension" || document.kind === "WasmPlugin")
    return [extensionCode(specOf(document, document.kind))];
  if (document.kind !== "EnvoyFilter") return [];
  return readPatches(specOf(document, "EnvoyFilter").configPatches).patches.flatMap((patch) =>
    patch.is === "cluster" ? [] : (patch.code ?? []),
  );
}

export function extensionCode(spec: TrafficExtensionSpec | WasmSpec): PluginCode {
  if ("url" in spec) return wasmCode(spec, ["url"]);
  if (spec.wasm !== undefined) return wasmCode(spec.wasm, ["wasm", "url"]);
  const { inlineCode: source = "", failStrategy } = spec.lua ?? {};
  return { is: "lua", path: ["lua", "inlineCode"], source, failStrategy };
}

function wasmCode(spec: WasmSpec, path: SpecPath): PluginCode {
  const { pluginConfig = {}, vmConfig } = spec;
  return {
    is: "wasm",
    path,
    module: spec,
    failStrategy: spec.failStrategy,
    rootId: spec.pluginName ?? "",
    // Istio passes no configuration in place of `{}`.
    configuration: Object.keys(pluginConfig).length === 0 ? "" : canonicalJson(pluginConfig),
    vmConfiguration: "",
    env: Object.fromEntries(vmConfig?.env?.map(({ name, value = "" }) => [name, value]) ?? []),
  };
}
