// Schema of ironmesh.dev/v1 RateLimit, a token-bucket limit on a workload's request rate, in total
// or per client. Istio has no such kind. Its users configure Envoy's local rate limit filter in an
// EnvoyFilter. Fields follow AuthorizationPolicy where the meaning is the same.
import * as z from "zod";
import { parseDuration } from "../schema/duration.ts";
import {
  across,
  atLeast,
  dnsLabel,
  duration,
  fields,
  nonEmptyList,
} from "../schema/schema-parts.ts";
import { operation, selector } from "../security/security.ts";

/** Maximum bucket size in tokens, because buckets use 32-bit arithmetic. */
const BURST_MAX = 1_000_000;
/** Maximum time to refill an empty bucket, which bounds how long a client is tracked. */
const REFILL_MS_MAX = 86_400_000;
const HEADER_NAME = /^[!#$%&'*+\-.^_`|~0-9A-Za-z]{1,128}$/;

const by = fields({
  identity: z
    .literal(true, { error: "must be true, or left out" })
    .optional()
    .describe("One bucket per source identity (SPIFFE ID). Plaintext clients share one bucket."),
  address: z
    .literal(true, { error: "must be true, or left out" })
    .optional()
    .describe(
      "One bucket per client address, or per /64 for IPv6. If the Workload has `numTrustedProxies`, the address comes from those proxies. Useful for gateways, whose clients have no identity.",
    ),
  header: z
    .string()
    .regex(HEADER_NAME, { error: "must be the name of a header" })
    .optional()
    .describe(
      "One bucket per value of this request header. Requests that lack or repeat the header share one bucket, as do datagrams. Clients control the header, so combine it with `identity` if they are not trusted.",
    ),
}).check(
  across((given, report) => {
    if (Object.values(given).every((one) => one === undefined))
      report("must name identity, address or header; omit `by` for one shared bucket");
  }),
);

const limit = fields({
  name: dnsLabel.describe(
    "Name of the limit in responses, logs and `ironmesh_rate_limited_total`.",
  ),
  to: nonEmptyList(
    fields({ operation: operation.describe("All specified conditions must match.") }),
  )
    .optional()
    .describe(
      "Requests that count against the limit. Any entry may match. An operation with only ports also counts datagrams. Default: every request, and every datagram on UDP ports.",
    ),
  by: by
    .optional()
    .describe(
      "Counts each client separately. With several keys, each combination has its own bucket. Default: one bucket for all.",
    ),
  requests: atLeast(1).describe(
    "Number of requests, or datagrams on a UDP port, allowed in each `per` period.",
  ),
  per: duration
    .optional()
    .describe(
      "Period over which `requests` are spread evenly: 60 in `1m` is one per second. Default 1s.",
    ),
  burst: atLeast(1)
    .optional()
    .describe(
      "Maximum burst of requests after an idle period. A lower value smooths traffic, and a higher one tolerates spikes. Default: `requests`.",
    ),
}).check(
  across((given, report) => {
    const per = parseDuration(given.per ?? "1s");
    const burst = given.burst ?? given.requests;
    if (burst > BURST_MAX)
      report(`must be at most ${BURST_MAX}`, given.burst === undefined ? "requests" : "burst");
    if (per.ok && (burst / given.requests) * per.value > REFILL_MS_MAX)
      report("must refill within 24h: raise requests, or lower per or burst");
  }),
);

export const rateLimitSpec = fields({
  selector,
  limits: nonEmptyList(limit)
    .max(64)
    .check(
      across((limits, report) => {
        const names = limits.map(({ name }) => name);
        names.forEach((name, i) => {
          if (names.indexOf(name) !== i) report(`is named twice: \`${name}\``, i, "name");
        });
      }),
    )
    .describe("A request passes only if every limit that applies to it has capacity left."),
});
export type RateLimitSpec = z.infer<typeof rateLimitSpec>;

export const rateLimitSchema = {
  spec: rateLimitSpec,
  description:
    "Limits a workload's request rate. The destination host's agent enforces it, across all its threads and for that host only: a service on three hosts accepts three times the rate. An excess request gets 429 with `retry-after` and `x-ratelimit-limit`, `-remaining` and `-reset`. Logs and metrics show the flag RL. Limits are checked after authorization, so denied requests do not count. Opaque TCP is not limited. A resource in the root namespace `istio-system` applies to all namespaces.",
  example: "rate-limit.yaml",
};
