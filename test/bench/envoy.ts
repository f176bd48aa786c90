// Starts Envoy with a typical configuration: one worker, the HTTP filters of Istio's sidecars, and
// TLS 1.3 between hosts.
import { addressOf, DIRECTORY, type HostName, PROXY_CORE, start } from "./hosts.ts";
import { write } from "./peers.ts";

export interface EnvoyHop {
  readonly port: number;
  /** HTTP filters that come before Istio's. */
  readonly filters?: readonly object[];
  /** Forwards TLS by its server name instead, as Istio's AUTO_PASSTHROUGH does. */
  readonly isPassthrough?: boolean;
  /** Default: one route to the cluster `to`. */
  readonly virtualHosts?: readonly object[];
  /** Further fields of the HTTP connection manager. */
  readonly connectionManager?: object;
  /** Fields that replace those of the cluster `to`. */
  readonly upstream?: object;
  /** Names of `NAME.crt` and `NAME.key` in the benchmark's directory. */
  readonly listenerTls?: {
    readonly certificate: string;
    readonly alpn?: readonly string[];
    readonly asksClients?: boolean;
  };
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
    load_assignment: {
      cluster_name: "to",
      endpoints: [{ lb_endpoints: [{ endpoint: { address: socket(to.address, to.port) } }] }],
    },
    ...secured,
  };
}

const adminSocket = (name: string): string => `${DIRECTORY}/envoy-${name}.sock`;

/** Reads the counter that ends with `suffix` from the Envoy called `name`. NaN if there is none. */
export async function envoyCounter(name: string, suffix: string): Promise<number> {
  const response = await fetch(`http://envoy/stats?filter=${suffix}$`, { unix: adminSocket(name) });
  return Number(/: (\d+)/.exec(await response.text())?.[1]);
}

const PASSTHROUGH = {
  listener_filters: [
    {
      name: "tls",
      typed_config: { "@type": `${TYPES}.filters.listener.tls_inspector.v3.TlsInspector` },
    },
  ],
  filter_chains: [
    {
      filter_chain_match: { server_names: ["inbound"] },
      filters: [
        {
          name: "tcp",
          typed_config: {
            "@type": `${TYPES}.filters.network.tcp_proxy.v3.TcpProxy`,
            stat_prefix: "tcp",
            cluster: "to",
          },
        },
      ],
    },
  ],
};

/** Writes the configuration of an Envoy that listens on `address`, and returns its command line. */
export function envoyCommand(program: string, address: string, name: string, hop: EnvoyHop) {
  const serves = hop.isPassthrough ? PASSTHROUGH : { filter_chains: [filterChain(hop)] };
  const config = {
    node: { id: name, cluster: name },
    admin: { address: { pipe: { path: adminSocket(name) } } },
    static_resources: {
      listeners: [{ address: socket(address, hop.port), ...serves }],
      clusters: [{ ...cluster(hop), ...hop.upstream }],
    },
  };
  const path = write(`envoy-${name}.json`, JSON.stringify(config));
  // Envoys on one machine share a memory region unless each has its own base id. The flush interval is Istio's.
  const own = ["--base-id", `${hop.port}`, "--file-flush-interval-msec", "1000"];
  return [program, "-c", path, "--concurrency", "1", "-l", "error", ...own];
}

/** Returns the process id. */
export const startEnvoy = (program: string, host: HostName, name: string, hop: EnvoyHop): number =>
  start(host, envoyCommand(program, addressOf(host), name, hop), { core: PROXY_CORE }).pid ?? 0;
