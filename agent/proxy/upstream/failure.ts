// The table of request failures. Each has the status for the client, Envoy's response flag and
// details for logs and metrics, and the side at fault. The data plane only names a failure; this
// table defines its effects.
import { type CloseReason, UNPROCESSED } from "#agent/base/net/net.ts";
import { refusalOf } from "#agent/protocol/http1/parse-error.ts";

export interface Failure {
  /** 0 if no response can be sent. */
  readonly status: number;
  /** Envoy's response flag (RESPONSE_FLAGS in its access log), or "-" for none. */
  readonly flag: string;
  /** Envoy's response code details. */
  readonly details: string;
  /** The side at fault. Only `upstream` failures may be retried. */
  readonly side: "downstream" | "upstream" | "policy" | "agent";
  /** The response body. */
  readonly body: string;
}

const BEFORE = "upstream connect error or disconnect/reset before headers. reset reason: ";

export const FAILURES = {
  no_route: {
    status: 404,
    flag: "NR",
    details: "route_not_found",
    side: "policy",
    body: "no route matches this request",
  },
  /** RFC 9110 15.5.20. */
  misdirected: {
    status: 421,
    flag: "NR",
    details: "misdirected_request",
    side: "policy",
    body: "misdirected request: open a new connection for this host",
  },
  no_cluster: {
    status: 503,
    flag: "NC",
    details: "cluster_not_found",
    side: "policy",
    body: "the route names a service or subset that does not exist",
  },
  /** Not a 404, which a client would take for the app's response and never retry. */
  port_changed: {
    status: 503,
    flag: "NC",
    details: "port_changed",
    side: "policy",
    body: "the destination's port or identity has changed: open a new connection",
  },
  no_healthy_upstream: {
    status: 503,
    flag: "UH",
    details: "no_healthy_upstream",
    side: "upstream",
    body: "no healthy upstream",
  },
  body_too_large: {
    status: 413,
    flag: "-",
    details: "request_payload_too_large",
    side: "policy",
    body: "the request body is too large",
  },
  ext_authz_denied: {
    status: 403,
    flag: "UAEX",
    details: "ext_authz_denied",
    side: "policy",
    body: "",
  },
  ext_authz_failed: {
    status: 403,
    flag: "UAEX",
    details: "ext_authz_error",
    side: "policy",
    body: "the external authorization check failed",
  },
  ext_authz_too_long: {
    status: 413,
    flag: "-",
    details: "request_payload_too_large",
    side: "policy",
    body: "the request body is too large for external authorization",
  },
  plugin_response: {
    status: 403,
    flag: "-",
    details: "plugin_response",
    side: "policy",
    body: "",
  },
  plugin_failed: {
    status: 503,
    flag: "-",
    details: "plugin_failed",
    side: "policy",
    body: "a plug-in failed",
  },
  plugin_reset: {
    status: 0,
    flag: "LR",
    details: "plugin_reset",
    side: "policy",
    body: "",
  },
  plugin_invalid_message: {
    status: 500,
    flag: "-",
    details: "plugin_invalid_message",
    side: "policy",
    body: "a plug-in produced an invalid message",
  },
  plugin_request_too_large: {
    status: 413,
    flag: "-",
    details: "plugin_request_too_large",
    side: "policy",
    body: "the request body is too large for a plug-in",
  },
  plugin_response_too_large: {
    status: 500,
    flag: "-",
    details: "plugin_response_too_large",
    side: "policy",
    body: "the response body is too large for a plug-in",
  },
  connect_failure: {
    status: 503,
    flag: "UF",
    details: "upstream_reset_before_response_started{remote_connection_failure}",
    side: "upstream",
    body: `${BEFORE}remote connection failure`,
  },
  /** The status is that of a sidecar, a waypoint or an agent for the same policy. */
  tunnel_denied: {
    status: 403,
    flag: "-",
    details: "tunnel_denied",
    side: "policy",
    body: "RBAC: access denied by the destination's proxy: check the cluster's AuthorizationPolicies",
  },
  connect_timeout: {
    status: 503,
    flag: "UF",
    details: "upstream_reset_before_response_started{connection_timeout}",
    side: "upstream",
    body: `${BEFORE}connection timeout`,
  },
  overflow: {
    status: 503,
    flag: "UO",
    details: "upstream_reset_before_response_started{overflow}",
    side: "policy",
    body: `${BEFORE}overflow`,
  },
  too_many_paused: {
    status: 503,
    flag: "UO",
    details: "too_many_held_requests",
    side: "policy",
    body: "too many requests are waiting for an authentication or authorization check",
  },
  routing_overloaded: {
    status: 503,
    flag: "UO",
    details: "routing_overloaded",
    side: "policy",
    body: "too many requests are waiting for their routes and policies to be matched",
  },
  too_many_connections: {
    status: 503,
    flag: "UO",
    details: "too_many_connections",
    side: "policy",
    body: "this client has too many connections",
  },
  certificate_expired: {
    status: 503,
    flag: "-",
    details: "peer_certificate_expired",
    side: "policy",
    body: "the client certificate of this connection has expired: reconnect with a valid one",
  },
  upstream_reset: {
    status: 503,
    flag: "UC",
    details: "upstream_reset_before_response_started{connection_termination}",
    side: "upstream",
    body: `${BEFORE}connection termination`,
  },
  upstream_refused: {
    status: 503,
    flag: "UR",
    details: "upstream_reset_before_response_started{remote_refused_stream_reset}",
    side: "upstream",
    body: `${BEFORE}remote refused stream reset`,
  },
  upstream_cut: {
    status: 0,
    flag: "UC",
    details: "upstream_reset_after_response_started{connection_termination}",
    side: "upstream",
    body: "",
  },
  upstream_protocol_error: {
    status: 502,
    flag: "UPE",
    details: "upstream_reset_before_response_started{protocol_error}",
    side: "upstream",
    body: `${BEFORE}protocol error`,
  },
  request_timeout: {
    status: 504,
    flag: "UT",
    details: "response_timeout",
    side: "upstream",
    body: "upstream request timeout",
  },
  per_try_timeout: {
    status: 504,
    flag: "UT",
    details: "upstream_per_try_timeout",
    side: "upstream",
    body: "upstream request timeout",
  },
  stream_idle: {
    status: 408,
    flag: "SI",
    details: "stream_idle_timeout",
    side: "upstream",
    body: "stream timeout",
  },
  header_timeout: {
    status: 408,
    flag: "DPE",
    details: "request_header_timeout",
    side: "downstream",
    body: "request header timeout",
  },
  body_timeout: {
    status: 408,
    flag: "DPE",
    details: "request_body_timeout",
    side: "downstream",
    body: "request body timeout",
  },
  downstream_gone: {
    status: 0,
    flag: "DC",
    details: "downstream_remote_disconnect",
    side: "downstream",
    body: "",
  },
  /** A malformed gRPC-Web text body. */
  no_base64: {
    status: 400,
    flag: "DPE",
    details: "grpc_base_64_decode_failed",
    side: "downstream",
    body: "the request body is not valid base64",
  },
  downstream_protocol_error: {
    status: 400,
    flag: "DPE",
    details: "http1.codec_error",
    side: "downstream",
    body: "",
  },
  head_too_long: {
    status: 431,
    flag: "DPE",
    details: "request_headers_too_large",
    side: "downstream",
    body: "request head is too long",
  },
  fault_abort: {
    status: 0,
    flag: "FI",
    details: "fault_filter_abort",
    side: "policy",
    body: "fault filter abort",
  },
  denied: {
    status: 403,
    flag: "-",
    details: "rbac_access_denied",
    side: "policy",
    body: "RBAC: access denied",
  },
  oidc_login_required: {
    status: 401,
    flag: "-",
    details: "oidc_login_required",
    side: "policy",
    body: "login required: open or reload the page in a browser",
  },
  oidc_ambiguous: {
    status: 403,
    flag: "-",
    details: "oidc_ambiguous",
    side: "policy",
    body: "this URL may lead to a page that requires a login: use that page's own URL",
  },
  oidc_login_failed: {
    status: 403,
    flag: "-",
    details: "oidc_login_failed",
    side: "policy",
    body: "the login failed or expired: allow cookies, and open the site's start page again",
  },
  oidc_unverified_email: {
    status: 403,
    flag: "-",
    details: "oidc_unverified_email",
    side: "policy",
    body: "your email address is not verified: verify it in your account, and try again in a few minutes",
  },
  oidc_logout_denied: {
    status: 403,
    flag: "-",
    details: "oidc_logout_denied",
    side: "policy",
    body: "only a link or a form of this site can log you out",
  },
  oidc_rate_limited: {
    status: 429,
    flag: "RL",
    details: "oidc_rate_limited",
    side: "policy",
    body: "too many logins: reload this page in a moment",
  },
  oidc_unavailable: {
    status: 503,
    flag: "UAEX",
    details: "oidc_unavailable",
    side: "policy",
    body: "the login is unavailable: try again later",
  },
  unauthenticated: {
    status: 401,
    flag: "-",
    details: "jwt_authn_access_denied",
    side: "policy",
    body: "",
  },
  rate_limited: {
    status: 429,
    flag: "RL",
    details: "local_rate_limited",
    side: "policy",
    body: "local_rate_limited",
  },
  rls_limited: {
    status: 429,
    flag: "RL",
    details: "request_rate_limited",
    side: "policy",
    body: "request_rate_limited",
  },
  rls_failed: {
    status: 500,
    flag: "RLSE",
    details: "rate_limiter_error",
    side: "policy",
    body: "the rate limit service failed",
  },
  quota_unavailable: {
    status: 503,
    flag: "RLSE",
    details: "quota_unavailable",
    side: "policy",
    body: "no config server grants tokens for a mesh-wide rate limit",
  },
  no_share: {
    status: 429,
    flag: "RL",
    details: "concurrency_limited",
    side: "policy",
    body: "this caller's share of the app's capacity is used up",
  },
  upgrade_unsupported: {
    status: 501,
    flag: "UPE",
    details: "upstream_offers_no_extended_connect",
    side: "upstream",
    body: "the app does not support WebSockets over HTTP/2 (RFC 8441: SETTINGS_ENABLE_CONNECT_PROTOCOL)",
  },
  websocket_invalid: {
    status: 400,
    flag: "DPE",
    details: "http1.codec_error",
    side: "downstream",
    body: "invalid WebSocket handshake: it must be a GET without a body, with one Sec-WebSocket-Key of 16 bytes",
  },
  not_mesh: {
    status: 502,
    flag: "NR",
    details: "direct_response",
    side: "policy",
    body: "",
  },
} as const satisfies Record<string, Failure>;

/**
 * Returns the failure if an HTTP/2 upstream cannot serve the requested upgrade. The codes come from
 * agent/protocol/http2/client-virtual-connection.ts.
 */
export function upgradeFailureOf(closed: CloseReason): Failure | undefined {
  if (closed.is !== "failed") return undefined;
  if (closed.code === "no_tunnels") return FAILURES.upgrade_unsupported;
  return closed.code === "no_websocket" ? FAILURES.websocket_invalid : undefined;
}

/** True if the upstream has not started processing the request. */
export const isUnprocessed = (closed: CloseReason): boolean =>
  closed.is === "failed" && closed.code === UNPROCESSED;

/**
 * Returns the failure for a malformed request, from its parse error code
 * (agent/protocol/http1/parse-error.ts).
 */
export function parseFailure(code: number): Failure {
  const { status, reason } = refusalOf(code);
  return { ...FAILURES.downstream_protocol_error, status, body: `${reason}\n` };
}

/** Adds the flag for exhausted retries. Envoy also reports both flags. */
export const withRetriesExhausted = (flag: string): string => (flag === "-" ? flag : `${flag},URX`);
