// Starts Envoy with a typical configuration: one worker, the HTTP filters of Istio's sidecars, and
// TLS 1.3 between hosts.
import { addressOf, DIRECTORY, type HostName, PROXY_CORE, start } from "./hosts.ts";
import { write } from "./peers.ts";

export interface EnvoyHop {
  readonly port: number;
  /** HTTP filters that come before Istio's. */
  readonly filters?: readonly object[];
  /** The clusters that those filters call. */
  readonly clusters?: readonly object[];
  /** Default: one route to the cluster `to`. */
  readonly virtualHosts?: readonly object[];
  /** Further fields of the HTTP connection manager. */
  readonly connectionManager?: object;
  /** Runtime settings, by key. */
  readonly runtime?: object;
  /** Fields that replace those of the cluster `to`. Each entry gives one cluster. */
  readonly upstreams?: readonly object[];
  /** Names of `NAME.crt` and `NAME.key` in the benchmark's directory. */
  readonly listenerTls?: {
    readonly certificate: string;
    readonly alpn?: readonly string[];
    readonly asksClients?: boolean;
  };
  /** Gives each server name a filter chain, with the certificate of that name. */
  readonly serverNames?: readonly string[];
  readonly to: {
    readonly address: string;
    readonly port: number;
    readonly tls?: { readonly certificate: string };
  };
}

const TYPES = "type.googleapis.com/envoy.extensions";
const FILTERS = `${TYPES}.filters.http`;
/**
 * Istio's filters up to the router. Istio's telemetry filter is omitted, because plain Envoy lacks
 * it.
 */
const HTTP_FILTERS = [
  ["grpc_stats", `${FILTERS}.grpc_stats.v3.FilterConfig`],
  ["fault", `${FILTERS}.fault.v3.HTTPFault`],
  ["cors", `${FILTERS}.cors.v3.Cors`],
  ["router", `${FILTERS}.router.v3.Router`],
].map(([name, type]) => ({ name: `envoy.filters.http.${name}`, typed_config: { "@type": type } }));

const file = (name: string) => ({ filename: `${DIRECTORY}/${name}` });
const socket = (address: string, port: number) => ({
  socket_address: { address, port_value: port },
});
const TLS_1_3 = { tls_maximum_protocol_version: "TLSv1_3" }; // By default Envoy offers at most TLS 1.2 as a client.
const tlsParts = (certificate: string) => ({
  tls_params: TLS_1_3,
  tls_certificates: [
    { certificate_chain: file(`${certificate}.crt`), private_key: file(`${certificate}.key`) },
  ],
});
const tls = (side: "Upstream" | "Downstream", more: object) => ({
  transport_socket: {
    name: "tls",
    typed_config: {
      "@type": `${TYPES}.transport_sockets.tls.v3.${side}TlsContext`,
      ...more,
    },
  },
});

function filterChain(hop: EnvoyHop) {
  const { listenerTls, filters = [] } = hop;
  const routes = [{ match: { prefix: "/" }, route: { cluster: "to", timeout: "0s" } }];
  const http = {
    "@type": `${TYPES}.filters.network.http_connection_manager.v3.HttpConnectionManager`,
    stat_prefix: "http",
    use_remote_address: true,
    route_config: { virtual_hosts: hop.virtualHosts ?? [{ name: "all", domains: ["*"], routes }] },
    http_filters: [...filters, ...HTTP_FILTERS],
    ...hop.connectionManager,
  };
  const asksClients = listenerTls?.asksClients === true;
  const secured =
    listenerTls === undefined
      ? {}
      : tls("Downstream", {
          require_client_certificate: asksClients,
          common_tls_context: {
            ...tlsParts(listenerTls.certificate),
            ...(listenerTls.alpn === undefined ? {} : { alpn_protocols: listenerTls.alpn }),
            ...(asksClients ? { validation_context: { trusted_ca: file("ca.crt") } } : {}),
          },
        });
  return { ...secured, filters: [{ name: "http", typed_config: http }] };
}

function listener(host: HostName, hop: EnvoyHop) {
  const address = socket(addressOf(host), hop.port);
  if (hop.serverNames === undefined) return { address, filter_chains: [filterChain(hop)] };
  const inspector = { "@type": `${TYPES}.filters.listener.tls_inspector.v3.TlsInspector` };
  return {
    address,
    listener_filters: [{ name: "tls_inspector", typed_config: inspector }],
    filter_chains: hop.serverNames.map((name) => ({
      filter_chain_match: { server_names: [name] },
      ...filterChain({ ...hop, listenerTls: { certificate: name } }),
    })),
  };
}

export const loadAssignment = (name: string, addresses: readonly string[], port: number) => ({
  cluster_name: name,
  endpoints: [
    {
      lb_endpoints: addresses.map((address) => ({ endpoint: { address: socket(address, port) } })),
    },
  ],
});

export const plainCluster = (name: string, addresses: readonly string[], port: number) => ({
  name,
  load_assignment: loadAssignment(name, addresses, port),
});

/** The fields of a cluster that uses HTTP/2. */
export const HTTP2_UPSTREAM = {
  typed_extension_protocol_options: {
    "envoy.extensions.upstreams.http.v3.HttpProtocolOptions": {
      "@type": `${TYPES}.upstreams.http.v3.HttpProtocolOptions`,
      explicit_http_config: { http2_protocol_options: {} },
    },
  },
};

function cluster({ to }: EnvoyHop) {
  const secured =
    to.tls === undefined
      ? {}
      : tls("Upstream", {
          sni: "inbound",
          common_tls_context: {
            ...tlsParts(to.tls.certificate),
            validation_context: { trusted_ca: file("ca.crt") },
          },
        });
  return {
    name: "to",
    connect_timeout: "5s",
    circuit_breakers: { thresholds: [{ max_connections: 2_000, max_requests: 2_000 }] },
    load_assignment: loadAssignment("to", [to.address], to.port),
    ...secured,
  };
}

/** Returns the process id. `name` only names the configuration file. */
export function startEnvoy(program: string, host: HostName, name: string, hop: EnvoyHop): number {
  const upstreams = (hop.upstreams ?? [{}]).map((fields) => ({ ...cluster(hop), ...fields }));
  const config = {
    node: { id: name, cluster: name },
    layered_runtime: hop.runtime && { layers: [{ name: "bench", static_layer: hop.runtime }] },
    static_resources: {
      listeners: [listener(host, hop)],
      clusters: [...upstreams, ...(hop.clusters ?? [])],
    },
  };
  const path = write(`envoy-${name}.json`, JSON.stringify(config));
  // Envoys on one machine share a memory region unless each has its own base id. The flush interval is Istio's.
  const own = ["--base-id", `${hop.port}`, "--file-flush-interval-msec", "1000"];
  const command = [program, "-c", path, "--concurrency", "1", "-l", "error", ...own];
  return start(host, command, { core: PROXY_CORE }).pid ?? 0;
}
