// Decides whether a failed attempt may be retried, by Istio's retryOn conditions with Envoy's
// semantics (router_filter.html#x-envoy-retry-on, #x-envoy-retry-grpc-on). A gRPC status counts
// only in a trailers-only response, before any message.
import type { DialTarget } from "#agent/base/net/net.ts";
import type { ClusterLimits } from "#agent/policy/clusters.ts";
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

/** A response that a policy may retry. */
export interface FailedResponse {
  readonly status: number;
  /** Decimal text, or "" if the head has none. */
  readonly grpcStatus: string;
  /** A rate limit has sent it. */
  readonly isLimited: boolean;
  /** Set if the destination's agent has sent it, because its app refused or reset the connection. */
  readonly appFailure: "refused" | "reset" | undefined;
}

export type RetryRules = Pick<
  RetryPolicy,
  "attempts" | "on" | "statusCodes" | "countsResends" | "retriesAppRefusals"
>;

export function retriesFault(policy: RetryRules, cause: AttemptFailure | FailedResponse): boolean {
  if (typeof cause === "string") return retriesFailure(policy, cause);
  const { status, grpcStatus, isLimited, appFailure } = cause;
  if (isLimited) return policy.on.includes("envoy-ratelimited");
  if (appFailure !== undefined && policy.retriesAppRefusals) return appFailure === "refused";
  // The default policy must not repeat a call that an app may have run before it crashed.
  if (appFailure === "reset" && policy.countsResends !== true) return false;
  return retriesStatus(policy, status) || retriesGrpcStatus(policy, grpcStatus);
}

export function retriesFailure({ on }: RetryRules, failure: AttemptFailure): boolean {
  if (on.includes("5xx") || on.includes("gateway-error") || on.includes("reset")) return true;
  if (failure === "refused") return on.includes("refused-stream");
  if (failure === "per_try_timeout") return on.includes("per-try-timeout");
  if (failure === "reset") return false;
  return on.includes("connect-failure") || on.includes("reset-before-request");
}

export function retriesStatus(policy: RetryRules, status: number): boolean {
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
export function retriesGrpcStatus(policy: RetryRules, status: string): boolean {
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
