// Builds parts of Envoy's configuration, for tests and benchmarks that write it by hand.

/** A resource of Istio, or a message of Envoy's API. Envoy validates the latter. */
// biome-ignore lint/suspicious/noExplicitAny: the agent's types must not shape the reference
export type Json = { readonly [key: string]: any };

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

/** Takes the place of the kernel's redirect: it gives Envoy the client's address and the original destination. */
export const PROXY_PROTOCOL = typed("filters.listener.proxy_protocol.v3.ProxyProtocol");

/** The PROXY protocol cannot set a connection's direct source, so a client at 10.x.y.z connects from 127.x.y.z. */
export const onLoopback = (address: string): string => address.replace(/^10\./, "127.");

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
  virtualHosts: readonly Json[],
  filters: readonly Json[],
  rest: Json = {},
): Json {
  return typed("filters.network.http_connection_manager.v3.HttpConnectionManager", {
    stat_prefix: "http",
    normalize_path: true,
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

/** Validates a token if the request has one. `provider` has further fields of Envoy's JwtProvider. */
export const jwtFilter = (issuer: string, jwks: string, provider: Json = {}): Json =>
  typed("filters.http.jwt_authn.v3.JwtAuthentication", {
    providers: {
      users: {
        issuer,
        local_jwks: { inline_string: jwks },
        payload_in_metadata: "payload",
        normalize_payload_in_metadata: { space_delimited_claims: ["permission", "scope"] },
        ...provider,
      },
    },
    rules: [
      {
        match: { prefix: "/" },
        requires: {
          requires_any: { requirements: [{ provider_name: "users" }, { allow_missing: {} }] },
        },
      },
    ],
    bypass_cors_preflight: true,
  });
