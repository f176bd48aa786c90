// HELP texts of the series that data threads count. Only the export loads this file.

const HELP: { readonly [name: string]: string } = {
  istio_requests_total: "HTTP and gRPC requests.",
  istio_request_duration_milliseconds:
    "Time from the start of a request to the end of its response.",
  istio_request_bytes: "Sizes of requests.",
  istio_response_bytes: "Sizes of responses.",
  istio_request_messages_total: "gRPC messages from clients.",
  istio_response_messages_total: "gRPC messages from servers.",
  istio_tcp_connections_opened_total: "Opened TCP connections.",
  istio_tcp_connections_closed_total: "TCP connections that ended or failed to open.",
  istio_tcp_received_bytes_total: "TCP payload from clients.",
  istio_tcp_sent_bytes_total: "TCP payload to clients.",
  ironmesh_audited_total: "Calls that an AUDIT policy matched.",
  ironmesh_gateway_connections_total:
    "TCP connections and UDP flows of a gateway's external clients.",
  ironmesh_gateway_requests_total: "Requests of a gateway's external clients.",
  ironmesh_gateway_received_bytes_total: "TCP and UDP payload from a gateway's external clients.",
  ironmesh_gateway_sent_bytes_total: "TCP and UDP payload to a gateway's external clients.",
  ironmesh_gateway_handshakes_total: "TLS handshakes at a gateway, by result.",
  ironmesh_gateway_resumed_total: "TLS handshakes at a gateway that resumed a session.",
  ironmesh_data_threads_busy_seconds_total: "Time in which the data threads were not asleep.",
  ironmesh_workload_busy_seconds_total:
    "The part of the data threads' busy time that a workload caused.",
  ironmesh_internal_errors_total: "Internal errors of the agent. Must stay 0.",
  ironmesh_body_limited_total: "Requests whose body exceeded a BodyLimit.",
  ironmesh_compression_input_bytes_total: "Response bytes before compression.",
  ironmesh_compression_output_bytes_total: "Response bytes after compression.",
  ironmesh_compression_responses_total: "Responses that qualified for compression, by result.",
  ironmesh_concurrency_limited_total: "Requests that a ConcurrencyLimit rejected.",
  ironmesh_connections_dropped_total: "Silent connections dropped at --connections-max.",
  ironmesh_connections_lost_total: "TCP connections that could not be resumed.",
  ironmesh_connections_refused_total: "Refused connections.",
  ironmesh_connections_resumed_total:
    "TCP connections that continued after an upgrade, a restart or the move of a bulk transfer.",
  ironmesh_connect_failures_total: "Calls of local programs whose connect() failed.",
  ironmesh_plugin_cpu_seconds_total: "CPU time of plug-ins.",
  ironmesh_plugin_custom_gauge: "Gauges that Wasm plug-ins define.",
  ironmesh_plugin_custom_histogram: "Histograms that Wasm plug-ins define.",
  ironmesh_plugin_custom_total: "Counters that Wasm plug-ins define.",
  ironmesh_plugin_failures_total: "Failures of plug-ins, and requests that they could not accept.",
  ironmesh_plugin_memory_bytes: "Memory that counts against the limits of plug-ins.",
  ironmesh_dry_run_total: "Calls that a dry-run policy matched.",
  ironmesh_endpoint_ejections_total: "Endpoints that outlier detection ejected.",
  ironmesh_http2_refused_total: "HTTP/2 streams and connections that broke a rule or limit.",
  ironmesh_listener_direct_connections_total: "Direct connections to the agent's own listeners.",
  ironmesh_log_lines_dropped_total: "Log lines that a slow or failed output lost.",
  ironmesh_dns_lookups_total: "DNS lookups of endpoints' host names.",
  ironmesh_mesh_handshakes_total: "Accepted mesh handshakes.",
  ironmesh_mesh_tcp_truncated_total:
    "Opaque connections between agents that ended without a close.",
  ironmesh_mesh_refused_total: "Refused mesh handshakes.",
  ironmesh_mesh_resumed_total: "Mesh handshakes that resumed a session.",
  ironmesh_mirror_dropped_total: "Dropped copies of mirrored requests.",
  ironmesh_otlp_dropped_total: "Spans, data points and log records that the OTLP export lost.",
  ironmesh_otlp_sent_total: "Spans, data points and log records that a collector accepted.",
  ironmesh_plugin_replies_total: "Requests that a plug-in responded to, or made fail.",
  ironmesh_plugin_skipped_total: "Requests that skipped a failed plug-in, because it fails open.",
  ironmesh_ext_authz_checks_total: "Checks by external authorization services.",
  ironmesh_oidc_responses_total: "Responses that an OIDCAuthentication sent instead of the app.",
  ironmesh_quota_unavailable_total: "Requests that followed a mesh-wide limit's failureMode.",
  ironmesh_quota_waits_total: "Requests that waited for a token of a mesh-wide limit.",
  ironmesh_rate_limit_dry_run_total: "Requests that a RateLimit in dry run would have rejected.",
  ironmesh_rate_limit_shared_total: "Callers that had to share a rate limit bucket.",
  ironmesh_rate_limited_total: "Requests that a RateLimit rejected.",
  ironmesh_rls_checks_total: "Checks by external rate limit services.",
  ironmesh_late_responses_total: "Successful responses to abandoned requests.",
  ironmesh_requests_abandoned_total:
    "Requests that still waited for the app after their client had closed.",
  ironmesh_request_stalls_total:
    "Half seconds that requests waited for a response, from 1 s to 10 s.",
  ironmesh_requests_denied_total: "Requests that an AuthorizationPolicy denied.",
  ironmesh_response_wait_seconds_total:
    "Seconds that requests and TCP clients waited for responses that took over 1 s.",
  ironmesh_path_failures_total: "Failed requests on a path that always fails while others succeed.",
  ironmesh_retries_refused_total: "Retries beyond the retry budget.",
  ironmesh_route_requests_total: "Requests on routes with a statPrefix.",
  ironmesh_tcp_connections_retried_total:
    "Closed TCP connections that failed over to another endpoint.",
  ironmesh_tcp_connections_denied_total: "TCP connections that a policy denied.",
  ironmesh_tcp_connections_reset_total:
    "Open TCP connections that the server or the network reset.",
  ironmesh_tcp_blocking_reads_total:
    "Slow TCP responses that ended a blocking read or belong to a stream.",
  ironmesh_tcp_initial_responses_total: "The first six responses of each TCP connection.",
  ironmesh_tcp_response_duration_milliseconds:
    "Time from a TCP client's last byte to the server's next.",
  ironmesh_tcp_response_stalls_total:
    "Seconds that TCP clients waited for a server that had stopped.",
  ironmesh_traces_restarted_total:
    "Sampled traces of external clients beyond externalTracesPerSecond.",
  ironmesh_udp_dropped_total: "Dropped datagrams.",
  ironmesh_udp_flows_closed_total: "UDP flows that ended.",
  ironmesh_udp_flows_opened_total: "Opened UDP flows.",
  ironmesh_udp_received_bytes_total: "UDP payload from clients.",
  ironmesh_udp_received_datagrams_total: "Datagrams from clients.",
  ironmesh_udp_sent_bytes_total: "UDP payload to clients.",
  ironmesh_udp_sent_datagrams_total: "Datagrams to clients.",
  ironmesh_upstream_connect_failures_total: "Failed connection attempts to endpoints.",
};

/** An old process of another build may report a name that this build lacks. */
export const helpOf = (name: string): string =>
  HELP[name] ?? "See /usr/share/doc/ironmesh/docs/reference/metrics.md.";
