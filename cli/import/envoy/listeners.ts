// Translates the settings of listeners and of the HTTP connection manager.
// https://www.envoyproxy.io/docs/envoy/latest/api-v3/extensions/filters/network/http_connection_manager/v3/http_connection_manager.proto
import type { ProtoMessage } from "#agent/api/extensions/proto-json.ts";
import { canonicalJson } from "#agent/api/resource.ts";
import type { Mapping } from "#agent/api/schema/document.ts";
import { readTextFormat } from "./bodies.ts";
import { seconds } from "./clusters.ts";
import { type Draft, isEmpty, merged } from "./draft.ts";
import { type Patch, readDuration, typedConfig, Untranslatable, unsupported } from "./patch.ts";
import { readListenerPort, readTarget } from "./scope.ts";

/** Reports a port in the match of a setting that has none. */
function reportPort(patch: Patch, draft: Draft): void {
  if (readListenerPort(patch))
    draft.report(patch, [
      "differs",
      "the setting applies to all ports",
      "give that port its own Workload",
    ]);
}

function setInWorkloads(patch: Patch, draft: Draft, field: string, value: number | true): void {
  const { context, filter } = patch;
  if (context === "SIDECAR_OUTBOUND")
    throw new Untranslatable(`${field} applies only to incoming traffic`);
  const serverName = patch.match.at("listener.filter_chain").text("sni");
  if (readListenerPort(patch) || serverName)
    draft.report(patch, [
      "opens",
      `${field} applies to all ports and server names, so their clients could forge an address`,
      "serve the clients that do not pass your proxies from another Workload",
    ]);
  const isEdited = draft.edit("Workload", ({ process: processes }, metadata) => {
    const isGateway = processes.agent === true;
    return (
      !filter.targetRefs &&
      patch.selects(metadata) &&
      (context === "ANY" || isGateway === (context === "GATEWAY")) && { [field]: value }
    );
  });
  if (!isEdited)
    draft.report(patch, [
      "differs",
      `not written: the selected Workloads need \`${field}: ${value}\``,
      "write that field, or add the Workloads to the input",
    ]);
}

function setInMeshConfig(patch: Patch, draft: Draft, field: string, value: Mapping): void {
  draft.editMeshConfig(patch, { [field]: value });
  if (readListenerPort(patch) || !patch.isMeshWide || patch.context !== "ANY")
    draft.report(patch, [
      "todo",
      `${field} applies to the whole mesh`,
      "check that it suits the other workloads",
    ]);
}

export function translateListenerFilter(patch: Patch, draft: Draft, filter = patch.value): void {
  const { type } = typedConfig(filter);
  // Agents detect TLS and HTTP by themselves.
  if (type === "tlsinspector" || type === "httpinspector") return;
  if (type !== "proxyprotocol")
    throw new Untranslatable(`the listener filter ${type} has no equivalent`);
  if (patch.context !== "GATEWAY")
    throw new Untranslatable(
      "only gateways accept the PROXY protocol",
      "set `match.context` to GATEWAY",
    );
  setInWorkloads(patch, draft, "proxyProtocol", true);
}

export function translateListener(patch: Patch, draft: Draft): void {
  readListenerPort(patch);
  for (const filter of patch.value.list("listener_filters"))
    translateListenerFilter(patch, draft, filter);
  // Linux's SO_KEEPALIVE, TCP_KEEPIDLE, TCP_KEEPINTVL and TCP_KEEPCNT, as level and name.
  const options = new Map(
    patch.value.list("socket_options").map((option) => {
      const id = `${option.count("level")} ${option.count("name")}`;
      option.text("state");
      option.text("description");
      return [
        /^(?:1 9|6 [456])$/.test(id) ? id : unsupported(option),
        option.count("int_value") || unsupported(option),
      ];
    }),
  );
  const keepalive = {
    time: seconds(options.get("6 4")),
    interval: seconds(options.get("6 5")),
    probes: options.get("6 6"),
  };
  if (!isEmpty(keepalive)) setInMeshConfig(patch, draft, "tcpKeepalive", keepalive);
}

export function translateConnectionManager(patch: Patch, draft: Draft): void {
  const { config } = patch;
  readListenerPort(patch);
  const hops = config.count("xff_num_trusted_hops") ?? 0;
  // Without use_remote_address, Envoy trusts one more entry. Istio sets it only at gateways.
  const usesPeer =
    config.flag("use_remote_address") ?? (hops === 0 || patch.context !== "SIDECAR_INBOUND");
  if (hops > 0 || !usesPeer)
    setInWorkloads(patch, draft, "numTrustedProxies", hops + Number(!usesPeer));
  if (config.flag("merge_slashes")) {
    const decodes =
      config.oneOf("path_with_escaped_slashes_action", [
        "KEEP_UNCHANGED",
        "UNESCAPE_AND_FORWARD",
      ]) === "UNESCAPE_AND_FORWARD";
    const current = draft.all("MeshConfig")[0]?.spec.pathNormalization?.normalization ?? "";
    if (!/STRICT|DECODE/.test(current))
      setInMeshConfig(patch, draft, "pathNormalization", {
        normalization: decodes ? "DECODE_AND_MERGE_SLASHES" : "MERGE_SLASHES",
      });
  }
  // Their fields are then reported one by one.
  config.message("http_protocol_options");
  config.message("http2_protocol_options");
  reportOptions(patch, draft, {
    "stream-idle-timeout": readDuration(config, "stream_idle_timeout"),
    "http-header-timeout": readDuration(config, "request_headers_timeout"),
    "http-headers-max": config.message("common_http_protocol_options").count("max_headers_count"),
  });
}

export function translateTcpProxy(patch: Patch, draft: Draft): void {
  reportOptions(patch, draft, { "tcp-idle-timeout": readDuration(patch.config, "idle_timeout") });
}

function reportOptions(patch: Patch, draft: Draft, options: Mapping): void {
  for (const [name, value] of Object.entries(options))
    if (value !== undefined && !(value === "0s" && name.includes("idle")))
      draft.report(patch, [
        "differs",
        `not written: \`--${name} ${value}\` is an option of the agent`,
        "set it on the hosts of these workloads, where it applies to all traffic",
      ]);
}

const MODES = {
  ANY: undefined,
  GATEWAY: undefined,
  SIDECAR_INBOUND: "SERVER",
  SIDECAR_OUTBOUND: "CLIENT",
};

export function translateAccessLogs(patch: Patch, draft: Draft): void {
  const entries = patch.config.list("access_log").map((log) => {
    const { type, config } = typedConfig(log);
    if (!/file|stdout|stream|^accesslog$/.test(type))
      throw new Untranslatable(
        "only logs to files are translated",
        "write an `envoyOtelAls` provider",
        log.path,
      );
    const format = config.message("log_format");
    const envoyFileAccessLog = {
      path: config.text("path") ?? "/dev/stdout",
      logFormat: {
        text: readTextFormat(format) ?? config.text("format"),
        labels:
          format.value("json_format") ??
          config.value("json_format") ??
          config.value("typed_json_format"),
        omitEmptyValues: format.flag("omit_empty_values"),
      },
    };
    return merged(
      {},
      {
        match: { mode: MODES[patch.context] },
        providers: [draft.addProvider(patch, merged({}, { envoyFileAccessLog }))],
        filter: log.has("filter")
          ? { expression: readLogFilter(log.message("filter")) }
          : undefined,
      },
    );
  });
  if (entries.length === 0) return;
  reportPort(patch, draft);
  const target = merged({}, readTarget(patch, draft));
  const isEdited = draft.edit(
    "Telemetry",
    ({ selector, targetRefs, accessLogging = [] }, { namespace }) =>
      namespace === patch.filter.namespace &&
      canonicalJson(merged({}, { selector, targetRefs })) === canonicalJson(target) && {
        accessLogging: [...accessLogging, ...entries],
      },
  );
  if (!isEdited) draft.add(patch, "Telemetry", { ...target, accessLogging: entries });
  draft.report(patch, [
    "todo",
    "the Telemetry replaces inherited access logs, and its selector applies only in its namespace",
    "add the workloads' own Telemetry to the input, and list the providers that must stay",
  ]);
}

function readLogFilter(filter: ProtoMessage): string {
  const comparison = filter.at("status_code_filter.comparison");
  const operator = { EQ: "==", GE: ">=", LE: "<=" }[
    comparison.oneOf("op", ["EQ", "GE", "LE"]) ?? "EQ"
  ];
  return `response.code ${operator} ${comparison.message("value").count("default_value") ?? unsupported(filter)}`;
}
