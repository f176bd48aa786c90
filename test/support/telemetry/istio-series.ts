// The series that Istio's mesh, service, workload and control plane dashboards read, as PromQL selectors. Each must match something.
const SOURCE = ["workload", "workload_namespace", "principal"].map((name) => `source_${name}`);
const DESTINATION = ["workload", "workload_namespace", "principal", "service"].map(
  (name) => `destination_${name}`,
);
const HTTP = [
  "istio_requests_total",
  "istio_request_duration_milliseconds_bucket",
  "istio_request_bytes_bucket",
  "istio_response_bytes_bucket",
];
const TCP = ["istio_tcp_sent_bytes_total", "istio_tcp_received_bytes_total"];

const ofBothSides = (metric: string, ...labels: string[]): string[] =>
  ["source", "destination"].map((reporter) => {
    const known = [...SOURCE, ...DESTINATION, ...labels].map((name) => `${name}!~"|unknown"`);
    return `${metric}{reporter="${reporter}", connection_security_policy!="", ${known.join(", ")}}`;
  });

export const ISTIO_SERIES: readonly string[] = [
  ...HTTP.flatMap((metric) => ofBothSides(metric, "response_code")),
  ...TCP.flatMap((metric) => ofBothSides(metric)),
  'istio_requests_total{reporter="destination", connection_security_policy="mutual_tls"}',
  'istio_build{component="proxy", tag!=""}',
  'istio_build{component="pilot", tag!=""}',
  'container_cpu_usage_seconds_total{container="discovery", pod=~"istiod-.+"}',
  'container_memory_working_set_bytes{container="discovery", pod=~"istiod-.+"}',
  "pilot_xds",
  "pilot_xds_pushes",
  "pilot_push_triggers",
  "pilot_total_xds_internal_errors",
  "pilot_xds_push_time_bucket",
  "pilot_xds_config_size_bytes_bucket",
  "galley_validation_passed",
];
