// The names of Istio's metrics, and the constant values of their tags. Agents load this file, so it
// imports neither a schema nor the expression parser.

/** Istio's standard metrics, keyed by their names in `match.metric`. */
export const ISTIO_METRICS = {
  REQUEST_COUNT: "istio_requests_total",
  REQUEST_DURATION: "istio_request_duration_milliseconds",
  REQUEST_SIZE: "istio_request_bytes",
  RESPONSE_SIZE: "istio_response_bytes",
  TCP_OPENED_CONNECTIONS: "istio_tcp_connections_opened_total",
  TCP_CLOSED_CONNECTIONS: "istio_tcp_connections_closed_total",
  TCP_SENT_BYTES: "istio_tcp_sent_bytes_total",
  TCP_RECEIVED_BYTES: "istio_tcp_received_bytes_total",
  GRPC_REQUEST_MESSAGES: "istio_request_messages_total",
  GRPC_RESPONSE_MESSAGES: "istio_response_messages_total",
} as const;

/**
 * Returns the text of a CEL string literal without escapes, or undefined for any other expression.
 */
export const literalOf = (expression: string): string | undefined =>
  /^(['"])((?:(?!\1)[ -[\]-~]){1,128})\1$/.exec(expression.trim())?.[2];
