// Reads the configuration of Envoy's Lua and Wasm HTTP filters.
// https://www.envoyproxy.io/docs/envoy/latest/api-v3/extensions/filters/http/lua/v3/lua.proto
// https://www.envoyproxy.io/docs/envoy/latest/api-v3/extensions/wasm/v3/wasm.proto

import { isMapping } from "#agent/api/schema/document.ts";
import {
  ONLY_WORKLOAD_VARIABLES,
  WORKLOAD_VARIABLES,
} from "#agent/contracts/filters/plugin-variables.ts";
import { EXT_PROC, readProcessor } from "./envoy-ext-proc.ts";
import { parseModuleUrl, SHA256 } from "./module-source.ts";
import { type PluginCode, SCRIPT_CHARS_MAX } from "./plugin-code.ts";
import type { ProtoMessage } from "./proto-json.ts";

/** Types, and the names that selected a filter before Envoy had typed configuration. */
export const LUA =
  /^envoy\.(?:lua|filters\.http\.lua|(?:extensions\.filters|config\.filter)\.http\.lua\.v[23]\.Lua)$/;
export const WASM =
  /^envoy\.(?:wasm|filters\.http\.wasm|extensions\.filters\.http\.wasm\.v3\.Wasm)$/;

/** Undefined: the filter is not Lua, Wasm or ext_proc. */
export function readFilterCode(filter: ProtoMessage): PluginCode | undefined {
  const { type, message } = filter.has("config")
    ? { type: filter.text("name") ?? "", message: filter.message("config") }
    : filter.any("typed_config");
  if (type === EXT_PROC) return readProcessor(filter, message);
  if (LUA.test(type)) return readLua(message);
  return WASM.test(type) ? readWasm(message.message("config")) : undefined;
}

function readLua(lua: ProtoMessage): PluginCode {
  lua.withoutEffect(["stat_prefix"], "metrics name the resource");
  const [holder, name] = lua.has("default_source_code")
    ? [lua.message("default_source_code"), "inline_string"]
    : [lua, "inline_code"];
  holder.unsupported(["filename", "inline_bytes"], "write the script in `inline_string`");
  const source = holder.text(name) ?? "";
  if (source === "" || source.length > SCRIPT_CHARS_MAX)
    holder.reject(name, `must be a script of 1 to ${SCRIPT_CHARS_MAX} characters`);
  return { is: "lua", path: holder.pathOf(name), source };
}

const RUNTIMES = ["v8", "wamr", "wasmtime", "wavm"].map((name) => `envoy.wasm.runtime.${name}`);

function readWasm(plugin: ProtoMessage): PluginCode {
  const vm = plugin.message("vm_config");
  plugin.withoutEffect(["name"], "logs and metrics name the resource");
  vm.withoutEffect(
    ["vm_id"],
    "plug-ins share no instance and no data, and only read it as plugin_vm_id",
  );
  vm.withoutEffect(
    ["allow_precompiled", "nack_on_code_cache_miss"],
    "each agent compiles the module before it uses it",
  );
  vm.oneOf("runtime", RUNTIMES);
  const policy = plugin.oneOf("failure_policy", [
    "UNSPECIFIED",
    "FAIL_CLOSED",
    "FAIL_OPEN",
    "FAIL_RELOAD",
  ]);
  const isOpen = plugin.oneOf("fail_open", [true, false]) === true;
  if (isOpen && policy !== undefined)
    plugin.reject("fail_open", "must not be set together with failure_policy");
  const strategy = policy === "FAIL_OPEN" || policy === "FAIL_RELOAD" ? policy : "FAIL_CLOSE";
  return {
    is: "wasm",
    ...readModule(vm.message("code")),
    failStrategy: isOpen ? "FAIL_OPEN" : strategy,
    rootId: plugin.text("root_id") ?? "",
    vmId: vm.text("vm_id"),
    configuration: readConfiguration(plugin),
    vmConfiguration: readConfiguration(vm),
    env: readEnvironment(vm.message("environment_variables")),
    hostEnv: readHostKeys(vm.message("environment_variables")),
  };
}

function readModule(code: ProtoMessage) {
  const isRemote = code.has("remote");
  const origin = code.message(isRemote ? "remote" : "local");
  const [holder, name] = isRemote ? [origin.message("http_uri"), "uri"] : [origin, "filename"];
  origin.unsupported(
    ["inline_string", "inline_bytes"],
    "name a module in `local.filename` or `remote.http_uri`",
  );
  origin.withoutEffect(["retry_policy"], "the config server fetches the module");
  holder.withoutEffect(["cluster", "timeout"], "the config server fetches the module");
  const text = holder.text(name);
  const module = { url: `${isRemote ? "" : "file://"}${text}`, sha256: origin.text("sha256") };
  const location = parseModuleUrl(module);
  if (text === undefined) holder.reject(name, "is missing");
  else if (!location.ok) holder.reject(name, location.error);
  if (module.sha256 && !SHA256.test(module.sha256))
    origin.reject("sha256", "must be 64 lower-case hex digits");
  return { path: holder.pathOf(name), module };
}

function readConfiguration(holder: ProtoMessage): string {
  const written = holder.value("configuration") ?? "";
  if (typeof written === "string") return written;
  const { type, message } = holder.any("configuration");
  if (type === "google.protobuf.Struct") return JSON.stringify(message.value("value") ?? {});
  if (type !== "google.protobuf.StringValue")
    message.reject("@type", "must be type.googleapis.com/google.protobuf.StringValue or Struct");
  return message.text("value") ?? "";
}

function readHostKeys(variables: ProtoMessage): string[] {
  const names = variables.texts("host_env_keys");
  if (!names.every((name) => WORKLOAD_VARIABLES.has(name)))
    variables.reject(
      "host_env_keys",
      `is not supported for one of these names, because ${ONLY_WORKLOAD_VARIABLES}: write \`key_values\``,
    );
  return names;
}

function readEnvironment(variables: ProtoMessage): Record<string, string> {
  const values = variables.value("key_values") ?? {};
  if (isMapping(values) && Object.values(values).every((value) => typeof value === "string"))
    return values as Record<string, string>;
  return variables.reject("key_values", "must map names to text") ?? {};
}
