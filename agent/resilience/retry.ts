// Decides whether a failed attempt may be retried, by Istio's retryOn conditions with Envoy's
// semantics (router_filter.html#x-envoy-retry-on, #x-envoy-retry-grpc-on). A gRPC status counts
// only in a trailers-only response, before any message.
import type { DialTarget } from "#agent/base/net/net.ts";
import {
  type ClusterLimits,
  type Endpoint,
  isIstioPeer,
  isWaypoint,
} from "#agent/policy/clusters.ts";
import type { RetryPolicy } from "#agent/policy/routing.ts";

/**
 * Maximum further endpoints for a request or connection whose destination could not reach its app.
 * These attempts add no load to any app, so they need neither a retry policy nor its budget.
 */
export const FAILOVERS_MAX = 7;

/**
 * True if a dial failed with `code` because the destination's agent ended the handshake. It does so
 * for a workload that its snapshot lacks, which is normal during a deployment. No TLS alert names
 * that cause, and Deno reports it as `tls_error`.
 */
export const isRejectedByAgent = (target: DialTarget | undefined, code: string): boolean =>
  target?.is === "mesh" && (code === "ECONNRESET" || code === "tls_error");

/**
 * True if another endpoint should get a dial that failed with `code`. A pod may be gone before its
 * endpoint is, and its address may have another identity by then. A denial would only repeat.
 */
export const isPodUnavailable = (endpoint: Endpoint | undefined, code: string): boolean =>
  endpoint !== undefined && isIstioPeer(endpoint) && !isDenial(code);

/** A denial concerns one client, so outlier detection must not eject the endpoint for all. */
export const isDenial = (code: string | undefined): boolean => code === "tunnel_denied";

/**
 * How long a dial to a pod may take while another endpoint is untried. No gossip reports a pod that
 * has vanished. The time doubles, because all handshakes are slow on an overloaded host. A
 * DestinationRule's connect timeout replaces it.
 */
export const podDialTimeoutMs = (failovers: number): number => 1_000 << failovers;

/** How long the agent and Istio's proxies may take to learn of the same change in a cluster. */
const PROPAGATION_MS = 2_000;
const REDIAL_PAUSE_MS = 200;

/**
 * The pause before another dial, if Istio's proxy may have refused this one only because its
 * configuration is newer or older than ours. Undefined: the failure is final. `elapsedMs` is the age
 * of the request or connection, of which nothing was sent.
 */
export function redialPauseMs(
  endpoint: Endpoint | undefined,
  code: string,
  elapsedMs: number,
  { connectTimeoutMs }: Pick<ClusterLimits, "connectTimeoutMs">,
): number | undefined {
  if (endpoint === undefined || !isUnexpectedDial(endpoint, code)) return undefined;
  const limitMs = Math.min(PROPAGATION_MS, connectTimeoutMs);
  return elapsedMs + REDIAL_PAUSE_MS <= limitMs ? REDIAL_PAUSE_MS : undefined;
}

function isUnexpectedDial(endpoint: Endpoint, code: string): boolean {
  // A waypoint does not know the service or port. From ztunnel it means that the app is down.
  if (code === "tunnel_unavailable") return isWaypoint(endpoint);
  // The pod is entering or leaving ambient mode.
  if (code === "ECONNREFUSED") return endpoint.mesh?.tunnelTo !== undefined;
  // The port does not expect mTLS.
  return isIstioPeer(endpoint) && (code === "ECONNRESET" || code === "tls_error");
}

/** Maximum concurrent retries for `active` requests, which include those being retried. */
export function retriesMax(
  { retryBudget, maxRetries }: Pick<ClusterLimits, "retryBudget" | "maxRetries">,
  active: number,
): number {
  if (retryBudget === undefined) return maxRetries;
  const share = Math.floor((active * retryBudget.percent) / 100);
  return Math.max(retryBudget.minConcurrency, share);
}

/** How an attempt failed without a response. */
export type AttemptFailure =
  /** The connect failed or timed out, so nothing was sent. */
  | "connect_failure"
  /** The connection ended before the response was complete. */
  | "reset"
  /** The upstream reported that it did not process the request (RFC 9113 8.7). */
  | "refused"
  | "per_try_timeout";

export function retriesFailure(policy: RetryPolicy, failure: AttemptFailure): boolean {
  for (const condition of policy.on) {
    if (condition === "5xx" || condition === "gateway-error") return true;
    if (condition === "reset") return true;
    if (condition === "connect-failure" && failure === "connect_failure") return true;
    if (condition === "reset-before-request" && failure === "connect_failure") return true;
    if (condition === "refused-stream" && failure === "refused") return true;
  }
  return false;
}

export function retriesStatus(policy: RetryPolicy, status: number): boolean {
  if (status < 400 && policy.statusCodes.length === 0) return false;
  for (const condition of policy.on) {
    if (condition === "5xx" && status >= 500) return true;
    if (condition === "gateway-error" && (status === 502 || status === 503 || status === 504)) {
      return true;
    }
    if (condition === "retriable-4xx" && status === 409) return true;
  }
  return policy.statusCodes.includes(status);
}

const GRPC_STATUS: { readonly [condition: string]: string } = {
  cancelled: "1",
  "deadline-exceeded": "4",
  "resource-exhausted": "8",
  internal: "13",
  unavailable: "14",
};

/** `status` is the gRPC status as decimal text, or "" if there is none. */
export function retriesGrpcStatus(policy: RetryPolicy, status: string): boolean {
  if (status === "") return false;
  for (const condition of policy.on) if (GRPC_STATUS[condition] === status) return true;
  return false;
}

/** Whether a method is idempotent (RFC 9110 9.2.2). */
export const isIdempotent = (method: string): boolean =>
  method === "GET" ||
  method === "HEAD" ||
  method === "OPTIONS" ||
  method === "PUT" ||
  method === "DELETE" ||
  method === "TRACE";
