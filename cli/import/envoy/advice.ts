// What the import reports for the filters and fields that it does not translate. Where a resource has
// the same effect, the hint names it.
import { type Advice, type Effect, NO_ACTION } from "#cli/import/losses.ts";

export const CHECK = "check that the service works without it";
const SAME: Advice = ["unused", "agents behave this way by default", NO_ACTION];

/** Fields that only name or version Envoy's own objects. They are not reported. */
export const INTERNAL_FIELD =
  /\.(?:(?:\w+_)?stat_prefix|runtime_key|transport_api_version|google_re2|filter_class)=/;

/** The first pattern that matches `PATH=JSON` applies. The path is in snake case. */
export const FIELD_ADVICE: readonly (readonly [RegExp, Advice])[] = [
  [
    /\.(?:local_rate_limit_per_downstream_connection|rate_limited_as_resource_exhausted|disable_on_etag_header|include_peer_certificate|ignore_case|skip_if_absent|failure_mode_allow_header_add|use_alpha|pad_forward_payload_header|require_expiration|include_tls_session)=false$/,
    SAME,
  ],
  [/\.(?:bypass_cors_preflight|case_sensitive|disable_x_envoy_ratelimited_header)=true$/, SAME],
  [
    /\.(?:request_type="both"|listener\.name="virtualInbound"|clock_skew_seconds=60|(?:rate_limited_)?status=\{"code":(?:429|"TooManyRequests")\}|status_on_error=\{"code":(?:500|"InternalServerError")\})$/,
    SAME,
  ],
  [
    /\.(?:runtime_)?enabled=.*"default_?value":true|\.request_direction_config=.*"default_?value":false/i,
    SAME,
  ],
  [
    /\.(?:per_connection_buffer_limit_bytes|memory_level|window_bits|chunk_size|compression_strategy|encoder_mode|input_block_bits|dns_refresh_rate|dns_failure_refresh_rate|respect_dns_ttl|cache_duration|async_fetch|jwt_cache_config|remote_jwks\.retry_policy|max_dynamic_descriptors)=/,
    ["unused", "agents tune their own buffers, threads and caches", NO_ACTION],
  ],
  [/\.clear_route_cache=/, ["unused", "agents select the route after all filters", NO_ACTION]],
  [/\.envoy_grpc\.authority=/, ["unused", "checks name the service's host", NO_ACTION]],
  [
    /\.remove_accept_encoding_header=/,
    ["unused", "a response that the app has compressed passes unchanged", NO_ACTION],
  ],
  [
    /\.(?:ignore_case|case_sensitive)=/,
    [
      "opens",
      "policies compare paths and header values with their case",
      "check that the app does too",
    ],
  ],
  [/\.allow_missing_or_failed=/, ["refuses", "an invalid token gets 401", CHECK]],
  [
    /\.match\.proxy=/,
    [
      "differs",
      "the result applies regardless of the proxy's version and metadata",
      "import only the variant that is in use, without `match.proxy`",
    ],
  ],
  [
    /\.(?:typed_)?per_filter_config\..*(?:auth|rbac|limit|buffer).*=.*"disabled":true/,
    [
      "refuses",
      "the exemption is lost, because its filter is not among the translated ones",
      "import it together with the EnvoyFilter that adds the filter, or write the exemption into your policy's rules",
    ],
  ],
  [
    /\.(?:rate_limits|(?:typed_)?per_filter_config\..*(?:auth|limit|buffer|lua|proc|compress).*)=/,
    [
      "opens",
      "no translated filter of the same workloads uses this setting",
      "import it together with the EnvoyFilter that adds the filter, and give both the same selector",
    ],
  ],
];

type Equivalent = readonly [Effect, hint: string];
/** Each row has the names of filter types as `shortType` writes them, or of fields in snake case. */
const table = (rows: readonly (readonly [names: string, ...Equivalent])[]) =>
  new Map<string, Equivalent>(
    rows.flatMap(([names, ...equivalent]) => names.split(" ").map((name) => [name, equivalent])),
  );

const HEADERS = "write `headers` in a VirtualService, or a Lua script in a TrafficExtension";
const PROXY_PROTOCOL = "write `proxyProtocol` in the gateway's Workload";
const TELEMETRY = "write a Telemetry, and its provider in the MeshConfig";

/** By `applyTo` and the filter's type, or else by the type, or else by `applyTo`. */
export const PATCH_EQUIVALENTS = table([
  ["rbac extauthz NETWORK_FILTER/wasm", "opens", "write an AuthorizationPolicy"],
  ["HTTP_FILTER/extauthz", "opens", "change the provider of the CUSTOM policy in the MeshConfig"],
  ["jwtauthn", "opens", "write a RequestAuthentication"],
  ["oauth2", "opens", "write an OIDCAuthentication"],
  [
    "common.matching",
    "opens",
    "import the inner filter alone, and put the conditions into the rules of its result",
  ],
  [
    "NETWORK_FILTER/localratelimit NETWORK_FILTER/ratelimit connectionlimit",
    "opens",
    "write `maxConnections` in a Sidecar's `inboundConnectionPool`, or set a gateway's `--connections-max`",
  ],
  ["adaptiveconcurrency admissioncontrol", "opens", "write a ConcurrencyLimit"],
  ["dynamicmodules golang", "opens", "native code has no sandbox: build it for proxy-wasm"],
  ["gzip", "differs", "write a Compression"],
  ["cors", "differs", "write `corsPolicy` in a VirtualService"],
  ["fault", "differs", "write `fault` in a VirtualService"],
  ["headermutation headertometadata", "differs", HEADERS],
  ["grpcweb", "differs", "write `grpcWeb` in a ListenerPolicy"],
  ["statefulsession", "differs", "write `consistentHash` in a DestinationRule"],
  ["proxyprotocol", "differs", PROXY_PROTOCOL],
  ["telemetry grpcstats", "differs", TELEMETRY],
  ["tap", "differs", "run `meshctl tap`"],
  ["decompressor grpcjsontranscoder tlsinspector httpinspector", "differs", CHECK],
  ["HTTP_ROUTE VIRTUAL_HOST ROUTE_CONFIGURATION", "opens", "write the route in a VirtualService"],
  ["FILTER_CHAIN", "opens", "write TLS versions and cipher suites in the Gateway's `tls`"],
  [
    "BOOTSTRAP",
    "differs",
    "add a static cluster with a CLUSTER patch, and move a Wasm service's work into the filter's ticks",
  ],
]);

/** For the fields of a MERGE into Istio's own routes, listeners, clusters and network filters. */
export const FIELD_EQUIVALENTS = table([
  ["request_headers_to_add request_headers_to_remove", "opens", HEADERS],
  [
    "response_headers_to_add response_headers_to_remove server_name server_header_transformation",
    "differs",
    HEADERS,
  ],
  ["direct_response redirect", "opens", "write `directResponse` or `redirect` in a VirtualService"],
  [
    "route timeout retry_policy prefix_rewrite regex_rewrite request_mirror_policies",
    "differs",
    "write `timeout`, `retries`, `rewrite` or `mirrors` in a VirtualService",
  ],
  [
    "xff_num_trusted_hops use_remote_address",
    "opens",
    "write `numTrustedProxies` in the gateway's Workload",
  ],
  [
    "merge_slashes normalize_path path_with_escaped_slashes_action",
    "opens",
    "write `pathNormalization` in the MeshConfig",
  ],
  [
    "idle_timeout stream_idle_timeout request_timeout request_headers_timeout max_request_headers_kb common_http_protocol_options http2_protocol_options",
    "differs",
    "write a ListenerPolicy for clients, or `connectionPool` in a DestinationRule",
  ],
  ["local_reply_config", "differs", "write an ErrorPage"],
  ["access_log tracing", "differs", TELEMETRY],
  ["listener_filters", "differs", PROXY_PROTOCOL],
  ["socket_options", "differs", "write `tcpKeepalive` in the MeshConfig"],
  [
    "connect_timeout circuit_breakers outlier_detection lb_policy upstream_connection_options typed_extension_protocol_options transport_socket",
    "differs",
    "write `trafficPolicy` in a DestinationRule",
  ],
]);

export const UNKNOWN_PATCH: Equivalent = [
  "opens",
  "if it restricts access, replace it with an AuthorizationPolicy or a plug-in",
];
