// Schema of ironmesh.dev/v1 ConcurrencyLimit, which limits a workload's concurrent requests and
// queues the excess fairly. Istio has no such kind. Its users configure Envoy's adaptive
// concurrency filter in an EnvoyFilter, which rejects the latest arrivals.
import type * as z from "zod";
import {
  atLeast,
  duration,
  fields,
  nonEmpty,
  nonEmptyList,
} from "#agent/api/schema/schema-parts.ts";
import { selector } from "#agent/api/security/security.ts";

/** The limiter uses 32-bit arithmetic. */
const REQUESTS_MAX = 1_000_000;
const WEIGHT_MAX = 1_000;

const count = (max: number) => atLeast(1).max(max, { error: `must be at most ${max}` });

const queue = fields({
  maxRequests: count(REQUESTS_MAX)
    .optional()
    .describe("Maximum number of queued requests per client. Default 100."),
  timeout: duration
    .optional()
    .describe(
      "Maximum time in the queue. A request that would wait longer is rejected immediately. Default 1s.",
    ),
});

const share = fields({
  principals: nonEmptyList(nonEmpty)
    .meta({ refersTo: "principal" })
    .describe(
      "Source identities, as in an AuthorizationPolicy: `cluster.local/ns/default/sa/web`. `*` is allowed at one end.",
    ),
  weight: count(WEIGHT_MAX).describe(
    "Share of a matching client, relative to a client of weight 1.",
  ),
});

export const concurrencyLimitSpec = fields({
  selector,
  maxRequests: count(REQUESTS_MAX)
    .optional()
    .describe(
      "Maximum concurrent requests to the workload on each host. A request counts until its response begins. If most requests take longer than `queue.timeout` and the limit is at least three, one permit is reserved for new clients. Default: adaptive, based on measured latency.",
    ),
  queue: queue.optional().describe("Queue for requests over the limit."),
  weights: nonEmptyList(share)
    .max(64)
    .optional()
    .describe(
      "Client weights. The first matching entry applies. Default: every client has weight 1.",
    ),
});
export type ConcurrencyLimitSpec = z.infer<typeof concurrencyLimitSpec>;

export const concurrencyLimitSchema = {
  spec: concurrencyLimitSpec,
  description:
    "Limits a workload's concurrent requests and queues the excess fairly. The destination host's agent enforces it. Below the limit, every request is admitted. At the limit, requests wait, and the client with the fewest active requests for its weight goes next. A client that sends 50 times its share only lengthens its own queue. A request that cannot be served in time gets 429 with `retry-after` and the flag RL. Clients are distinguished by identity, or by address if they have none. This limit is checked last, so requests that policies or RateLimits reject do not count. Opaque TCP is not limited. The most specific resource applies: selector, then namespace, then the root namespace `istio-system`.",
  example: "concurrency-limit.yaml",
};
