// ironmesh.dev/v1 ConcurrencyLimit: how many requests a workload works on at once, and whose are next when there are more. Ours, since Istio has none: its users write Envoy's
// adaptive concurrency filter into an EnvoyFilter, which refuses whoever comes last.
import type * as z from "zod";
import { atLeast, duration, fields, nonEmpty, nonEmptyList } from "../schema/schema-parts.ts";
import { selector } from "../security/security.ts";

/** Arithmetic is done in 32 bits. */
const REQUESTS_MAX = 1_000_000;
const WEIGHT_MAX = 1_000;

const count = (max: number) => atLeast(1).max(max, { error: `must be at most ${max}` });

const queue = fields({
  maxRequests: count(REQUESTS_MAX)
    .optional()
    .describe("Requests of one caller that may wait. Default 100."),
  timeout: duration
    .optional()
    .describe(
      "How long a request may wait. One that would wait for longer is refused at once. Default 1s.",
    ),
});

const share = fields({
  principals: nonEmptyList(nonEmpty).describe(
    "Source identities, as in an AuthorizationPolicy: `cluster.local/ns/default/sa/web`, `*` at one end.",
  ),
  weight: count(WEIGHT_MAX).describe(
    "Such a caller gets so many times the share of one of weight 1.",
  ),
});

export const concurrencyLimitSpec = fields({
  selector,
  maxRequests: count(REQUESTS_MAX)
    .optional()
    .describe(
      "Requests that the workload answers at once on a host, until its answer begins. Where most keep their place for longer than `queue.timeout`, one place of three or more stays free for callers that come anew. Default: measured, by how long answers take.",
    ),
  queue: queue.optional().describe("For requests beyond it."),
  weights: nonEmptyList(share)
    .max(64)
    .optional()
    .describe("The first that names a caller holds. Default: everybody has weight 1."),
});
export type ConcurrencyLimitSpec = z.infer<typeof concurrencyLimitSpec>;
