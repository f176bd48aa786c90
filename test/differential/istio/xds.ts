// The parts of Envoy's configuration that both directions need. This folder turns Istio's
// resources into the configuration that istiod generates, and shares no code with the agent. It
// follows istiod at commit eed52ebb66ad, without the filters that only Istio's build of Envoy has.
import { parseAllDocuments } from "yaml";

/** A resource of Istio, or a message of Envoy's API. Envoy validates the latter. */
// biome-ignore lint/suspicious/noExplicitAny: the agent's types must not shape the translation
export type Json = { readonly [key: string]: any };

export interface Resource {
  readonly kind: string;
  readonly name: string;
  readonly namespace: string;
  readonly labels: Json;
  readonly annotations: Json;
  readonly spec: Json;
}

export const ROOT_NAMESPACE = "istio-system";

/** Sorted as istiod sorts resources of the same age. */
export const readResources = (yaml: string): Resource[] =>
  parseAllDocuments(yaml)
    .flatMap((document) => document.toJS() ?? [])
    .map(({ kind, metadata, spec = {} }) => ({
      namespace: "default",
      labels: {},
      annotations: {},
      ...metadata,
      kind,
      spec,
    }))
    .sort((a, b) => a.name.localeCompare(b.name) || a.namespace.localeCompare(b.namespace));

export const any = (type: string, message: Json = {}): Json => ({
  "@type": `type.googleapis.com/envoy.extensions.${type}`,
  ...message,
});

/** An extension, which is named after its type's package. */
export const typed = (type: string, message: Json = {}): Json => ({
  name: `envoy.${type.replace(/\.v3\..*/, "")}`,
  typed_config: any(type, message),
});

export const loopback = (port: number): Json => ({
  socket_address: { address: "127.0.0.1", port_value: port },
});

export const hasLabels = (labels: Json, wanted: Json = {}): boolean =>
  Object.entries(wanted).every(([key, value]) => labels[key] === value);

const SECONDS: Json = { ms: 0.001, s: 1, m: 60, h: 3_600 };
/** Converts Go's duration with one unit to protobuf's. */
export function duration(text: string | undefined): string | undefined {
  const [, count, unit = ""] = /^([\d.]+)(\w+)$/.exec(text ?? "") ?? [];
  return count === undefined ? undefined : `${(Number(count) * SECONDS[unit]).toFixed(3)}s`;
}

/** The PROXY protocol cannot set a connection's direct source, so a client at 10.x.y.z connects from 127.x.y.z. */
export const onLoopback = (address: string): string => address.replace(/^10\./, "127.");

export function cidr(block: string): Json {
  const [address = "", length = address.includes(":") ? 128 : 32] = block.split("/");
  return { address_prefix: address, prefix_len: Number(length) };
}

export const tcpProxy = (target: Json): Json =>
  typed("filters.network.tcp_proxy.v3.TcpProxy", { stat_prefix: "tcp", ...target });

export const staticCluster = (name: string, ports: readonly number[], rest: Json = {}): Json => ({
  name,
  connect_timeout: "10s",
  circuit_breakers: { thresholds: [{ max_retries: 2 ** 32 - 1 }] },
  load_assignment: {
    cluster_name: name,
    endpoints: [{ lb_endpoints: ports.map((port) => ({ endpoint: { address: loopback(port) } })) }],
  },
  ...rest,
});

/** `filters` come before those that every sidecar has. */
export function connectionManager(
  resources: readonly Resource[],
  virtualHosts: readonly Json[],
  filters: readonly Json[],
  rest: Json = {},
): Json {
  const mesh = resources.find(({ kind }) => kind === "MeshConfig")?.spec ?? {};
  const mode: string = mesh["pathNormalization"]?.normalization ?? "DEFAULT";
  return typed("filters.network.http_connection_manager.v3.HttpConnectionManager", {
    stat_prefix: "http",
    normalize_path: mode !== "NONE",
    merge_slashes: mode.includes("MERGE_SLASHES"),
    path_with_escaped_slashes_action: mode.startsWith("DECODE")
      ? "UNESCAPE_AND_FORWARD"
      : "KEEP_UNCHANGED",
    use_remote_address: false,
    upgrade_configs: [{ upgrade_type: "websocket" }],
    stream_idle_timeout: "0s",
    proxy_100_continue: true,
    route_config: {
      validate_clusters: false,
      ignore_port_in_host_matching: true,
      virtual_hosts: virtualHosts,
    },
    http_filters: [
      ...filters,
      typed("filters.http.fault.v3.HTTPFault"),
      typed("filters.http.cors.v3.Cors"),
      typed("filters.http.router.v3.Router"),
    ],
    ...rest,
  });
}
