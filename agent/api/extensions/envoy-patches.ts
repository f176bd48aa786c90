// Reads the patches of an EnvoyFilter that add a plug-in, or configure its calls and routes.
// The schema and the compiler share this reader, so they cannot disagree. It loads no schema.
// https://istio.io/latest/docs/reference/config/networking/envoy-filter/
import type { Finding } from "#agent/api/schema/metadata.ts";
import { ipFamily } from "#agent/base/net/ip-text.ts";
import { EXT_PROC, type RoutePatch, readRoutePatch } from "./envoy-ext-proc.ts";
import { LUA, readFilterCode, WASM } from "./envoy-plugins.ts";
import type { PluginCode } from "./plugin-code.ts";
import { ProtoMessage } from "./proto-json.ts";

/** Follows the reason for which a patch is rejected. */
export const IMPORT_ADVICE = "translate it with `meshctl resource import envoyfilter FILE`";

export const AFTER_ROUTER =
  "puts the filter after the router, where it cannot run: write INSERT_BEFORE";

export const CONTEXTS = ["ANY", "SIDECAR_INBOUND", "SIDECAR_OUTBOUND", "GATEWAY"] as const;

export interface FilterPatch {
  readonly is: "filter";
  readonly name: string;
  /** Undefined: an EXTENSION_CONFIG patch of the same name has the code. */
  readonly code: PluginCode | undefined;
  readonly context: (typeof CONTEXTS)[number];
  readonly port: number | undefined;
  /** A value of BUILT_IN_FILTERS, or the name of another patch's filter. Undefined: the chain's start. */
  readonly neighbour: string | undefined;
  readonly isAfter: boolean;
}

type Patch =
  | FilterPatch
  | RoutePatch
  | { readonly is: "extension"; readonly name: string; readonly code: PluginCode }
  | { readonly is: "cluster"; readonly name: string; readonly host: string; readonly port: number };

export const EXT_AUTHZ_FILTER = "envoy.filters.http.ext_authz";
export const JWT_FILTER = "envoy.filters.http.jwt_authn";
export const RBAC_FILTER = "envoy.filters.http.rbac";
export const FAULT_FILTER = "envoy.filters.http.fault";
export const CORS_FILTER = "envoy.filters.http.cors";
export const STATS_FILTER = "istio.stats";
export const ROUTER_FILTER = "envoy.filters.http.router";

/** Istio's filters, each with the one that stands for its position in the chain. */
const BUILT_IN_FILTERS = new Map<string, string | undefined>([
  ["istio.metadata_exchange", undefined],
  ["envoy.ext_authz", EXT_AUTHZ_FILTER],
  [EXT_AUTHZ_FILTER, EXT_AUTHZ_FILTER],
  [JWT_FILTER, JWT_FILTER],
  ["istio_authn", JWT_FILTER],
  [RBAC_FILTER, RBAC_FILTER],
  ...Object.entries({
    grpc_web: FAULT_FILTER,
    grpc_stats: FAULT_FILTER,
    fault: FAULT_FILTER,
    cors: CORS_FILTER,
    ratelimit: STATS_FILTER,
    local_ratelimit: STATS_FILTER,
  }).flatMap(([name, position]) =>
    [`envoy.${name}`, `envoy.filters.http.${name}`].map((alias) => [alias, position] as const),
  ),
  ["istio.alpn", FAULT_FILTER],
  [STATS_FILTER, STATS_FILTER],
  ["envoy.router", ROUTER_FILTER],
  [ROUTER_FILTER, ROUTER_FILTER],
]);

interface ReadPatches {
  readonly patches: Patch[];
  /** The indexes of patches that configure something else. They have no findings. */
  readonly others: number[];
  readonly findings: Finding[];
}

/** Accepts any values. The patches are valid only if there is no error and `others` is empty. */
export function readPatches(configPatches: readonly unknown[] = []): ReadPatches {
  const read: ReadPatches = { patches: [], others: [], findings: [] };
  for (const [i, written] of configPatches.entries()) {
    const root = new ProtoMessage(written, ["configPatches", i]);
    const patch = readPatch(root);
    if (patch === undefined) {
      read.others.push(i);
      continue;
    }
    read.patches.push(patch);
    read.findings.push(...root.findings);
    for (const path of root.unread())
      read.findings.push({
        path,
        reason: `is not supported: remove it, or ${IMPORT_ADVICE}`,
        severity: "error",
      });
  }
  return read;
}

function readPatch(root: ProtoMessage): Patch | undefined {
  const [applyTo, match, patch] = [
    root.text("apply_to"),
    root.message("match"),
    root.message("patch"),
  ];
  const value = patch.message("value");
  const name = value.text("name") ?? "";
  const context = match.oneOf("context", CONTEXTS) ?? "ANY";
  if (applyTo === "CLUSTER" && patch.text("operation") === "ADD") {
    match.withoutEffect(["cluster"], "Istio ignores it for ADD too");
    const { host, port } = readClusterAddress(value);
    if (host === "localhost" || ipFamily(host) !== 0)
      patch.reject(
        "value",
        `has the address ${host}, but plug-ins call only services: ${IMPORT_ADVICE}`,
      );
    return { is: "cluster", name, host, port };
  }
  if (value.has("typed_per_filter_config") && !name) return readRoutePatch(root, context);
  const code = readFilterCode(value);
  if (applyTo === "EXTENSION_CONFIG" && code !== undefined) {
    patch.oneOf("operation", ["ADD", "REPLACE"]);
    match.withoutEffect(["listener"], "the HTTP_FILTER patch selects the listeners");
    return { is: "extension", name, code };
  }
  if (applyTo !== "HTTP_FILTER" || (code === undefined && !isDiscovered(value))) return undefined;
  return { is: "filter", name, code, context, ...readPosition(match.message("listener"), patch) };
}

function isDiscovered(filter: ProtoMessage): boolean {
  const discovery = filter.message("config_discovery");
  const source = discovery.message("config_source");
  source.withoutEffect(["initial_fetch_timeout", "resource_api_version"], "agents do not use xDS");
  const types = [discovery.value("type_urls")]
    .flat()
    .map((url) => (typeof url === "string" ? url.replace(/^.*\//, "") : ""));
  if (source.value("ads") === undefined)
    source.reject(
      "ads",
      "is missing: write `ads: {}`, and the filter in an EXTENSION_CONFIG patch",
    );
  return (
    types.length > 0 &&
    types.every((type) => LUA.test(type) || WASM.test(type) || type === EXT_PROC)
  );
}

const POSITION_OF_CLASS = {
  AUTHN: { neighbour: RBAC_FILTER, isAfter: false },
  AUTHZ: { neighbour: RBAC_FILTER, isAfter: true },
  STATS: { neighbour: STATS_FILTER, isAfter: false },
  UNSPECIFIED: { neighbour: ROUTER_FILTER, isAfter: false },
};

export const CONNECTION_MANAGER = "envoy.filters.network.http_connection_manager";

function readPosition(listener: ProtoMessage, patch: ProtoMessage) {
  const chain = listener.message("filter_chain");
  const filter = chain.message("filter");
  listener.unsupported(["name", "port_name"], "write `portNumber`");
  filter.oneOf("name", [CONNECTION_MANAGER, "envoy.http_connection_manager"]);
  if (chain.has("filter") && !filter.has("name"))
    filter.reject("name", `is missing: write ${CONNECTION_MANAGER}`);
  const ports = [listener.count("port_number", 65_535), chain.count("destination_port", 65_535)];
  const [port, other = port] = ports.filter(Boolean);
  if (other !== port) chain.reject("destination_port", "must equal portNumber: remove one of them");
  const named = filter.message("sub_filter").text("name");
  if (filter.has("sub_filter") && !named) filter.reject("sub_filter", "must have a name");
  if (!patch.has("operation")) patch.reject("operation", "is missing");
  const operation = patch.oneOf("operation", [
    "INSERT_BEFORE",
    "INSERT_AFTER",
    "INSERT_FIRST",
    "ADD",
  ]);
  const filterClass = patch.oneOf("filter_class", ["AUTHN", "AUTHZ", "STATS", "UNSPECIFIED"]);
  if (operation === "ADD") return { port, ...POSITION_OF_CLASS[filterClass ?? "UNSPECIFIED"] };
  patch.withoutEffect(["filter_class"], "it applies only to ADD");
  if (operation === "INSERT_FIRST") return { port, neighbour: undefined, isAfter: false };
  const neighbour = BUILT_IN_FILTERS.has(named ?? "") ? BUILT_IN_FILTERS.get(named ?? "") : named;
  const isAfter = operation === "INSERT_AFTER";
  if (isAfter && (named === undefined || neighbour === ROUTER_FILTER))
    patch.reject("operation", AFTER_ROUTER);
  return { port, neighbour, isAfter };
}

const CLUSTER_SETTINGS = [
  "connect_timeout",
  "lb_policy",
  "dns_lookup_family",
  "dns_refresh_rate",
  "respect_dns_ttl",
  "protocol_selection",
  "http2_protocol_options",
  "typed_extension_protocol_options",
];

/** Reads an added cluster, except for its TLS settings. */
export function readClusterAddress(cluster: ProtoMessage): { host: string; port: number } {
  cluster.oneOf("type", ["STRICT_DNS", "LOGICAL_DNS", "STATIC"]);
  cluster.withoutEffect(
    CLUSTER_SETTINGS,
    "calls follow the target's service and its DestinationRule",
  );
  const assignment = cluster.message("load_assignment");
  assignment.text("cluster_name");
  const addresses = assignment
    .list("endpoints")
    .flatMap((locality) => locality.list("lb_endpoints"))
    .map((one) => one.message("endpoint").message("address"));
  const targets = [...addresses, ...cluster.list("hosts")].map((address) => {
    const socket = address.message("socket_address");
    socket.oneOf("protocol", ["TCP"]);
    return { host: socket.text("address") ?? "", port: socket.count("port_value", 65_535) ?? 0 };
  });
  const [target = { host: "", port: 0 }] = targets;
  if (!cluster.has("name")) cluster.reject("name", "is missing");
  if (targets.length !== 1 || target.host === "" || target.port === 0)
    cluster.reject(
      "load_assignment",
      "must have one endpoint with the host and port of a service: declare several endpoints in a ServiceEntry",
    );
  return target;
}
