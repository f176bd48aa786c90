// Schema of ironmesh.dev/v1 RateLimit, a token-bucket limit on a workload's request rate, in total
// or per client. Istio has no such kind. Its users configure Envoy's local rate limit filter in an
// EnvoyFilter. Fields follow AuthorizationPolicy where the meaning is the same.

import * as z from "zod";
import { milliseconds, parsePeriod } from "#agent/api/schema/duration.ts";
import { editableHeader } from "#agent/api/schema/http-fields.ts";
import {
  across,
  atLeast,
  dnsLabel,
  duration,
  fields,
  nonEmptyList,
  period,
  type Report,
  uniqueNames,
} from "#agent/api/schema/schema-parts.ts";
import { operation, selector } from "#agent/api/security/security.ts";
import { claimName, externalRateLimit, limitConditions } from "./external-rate-limit.ts";
import { timeoutOf } from "./rate-limit-defaults.ts";

/** Maximum bucket size in tokens, because buckets use 32-bit arithmetic. */
export const BURST_MAX = 1_000_000;
/** Maximum time to refill an empty bucket, which bounds how long a client is tracked. */
const REFILL_MS_MAX = 86_400_000;
const HEADER_NAME = /^[!#$%&'*+\-.^_`|~0-9A-Za-z]{1,128}$/;

/** Agents fetch tokens in batches, so a mesh-wide bucket must hold the refill of this time. */
const MESH_REFILL_MS_MIN = 100;
const MESH_REFILL_MS_MAX = 31 * 86_400_000;
const TIMEOUT_MS_MAX = 10_000;
const SERVICE_HOST = /^(?:\*\.)?[a-z0-9][a-z0-9.-]{0,252}$/;

const headerName = z.string().regex(HEADER_NAME, { error: "must be the name of a header" });

const outbound = fields({
  hosts: nonEmptyList(
    z.string().regex(SERVICE_HOST, { error: "must be the host of a service, in lower case" }),
  )
    .max(64)
    .describe(
      "The called services: a host of a ServiceEntry as it is written there, or a mesh service. A name without a dot is a service in this resource's namespace.",
    ),
});

const cost = fields({
  responseHeader: headerName.describe(
    "Response header with the request's cost in tokens, as a whole number. A request takes one token at its start, and the rest with its response. Without a valid value it costs 1.",
  ),
});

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
  claim: claimName
    .optional()
    .describe(
      "One bucket per issuer and value of this JWT claim, such as `sub`, or `[A][B]` for claim B inside A. It needs a RequestAuthentication or an OIDCAuthentication. Requests without a string or number there share one bucket, as do datagrams.",
    ),
  header: headerName
    .optional()
    .describe(
      "One bucket per value of this request header. Requests that lack or repeat the header share one bucket, as do datagrams. Clients control the header, so combine it with `identity` if they are not trusted.",
    ),
}).check(
  across((given, report) => {
    if (Object.values(given).every((one) => one === undefined))
      report("must name identity, address, claim or header; omit `by` for one shared bucket");
  }),
);

export const denialHeader = fields({
  name: editableHeader
    .refine(
      (name) => name.length <= 128 && !/^(?:content-|grpc-|x-ironmesh-|x-envoy-)/i.test(name),
      { error: "is too long, or is reserved for the agent: choose another name" },
    )
    .describe("Name of the header."),
  value: z
    .string()
    .regex(/^[!-~](?:[ -~]{0,254}[!-~])?$/, {
      error: "must be 1 to 256 printable ASCII characters",
    })
    .describe("A fixed text."),
});

const limitFields = fields({
  name: dnsLabel.describe(
    "Name of the limit in responses, logs and `ironmesh_rate_limited_total`.",
  ),
  scope: z
    .enum(["HOST", "MESH"])
    .optional()
    .describe(
      "HOST counts each workload on each host separately. MESH counts the HTTP requests of all selected workloads on all hosts together, with tokens from the config servers. Default HOST.",
    ),
  outbound: outbound
    .optional()
    .describe(
      "Counts the HTTP requests that the selected workloads send to these services. Default: the requests that they receive.",
    ),
  to: nonEmptyList(
    fields({ operation: operation.describe("All specified conditions must match.") }),
  )
    .optional()
    .describe(
      "Requests that count against the limit. Any entry may match. An operation with only ports also counts datagrams. Default: every request, and every datagram on UDP ports.",
    ),
  when: limitConditions,
  by: by
    .optional()
    .describe(
      "Counts each client separately. With several keys, each combination has its own bucket. Default: one bucket for all.",
    ),
  requests: atLeast(1).describe(
    "Number of requests, or datagrams on a UDP port, allowed in each `per` period.",
  ),
  per: period
    .optional()
    .describe(
      "Period over which `requests` are spread evenly: 60 in `1m` is one per second. Whole days are written as `30d`. At most 31 days. Default 1s.",
    ),
  burst: atLeast(1)
    .optional()
    .describe(
      "Maximum burst of requests after an idle period. A lower value smooths traffic, and a higher one tolerates spikes. Default: `requests`.",
    ),
  cost: cost
    .optional()
    .describe("Takes a request's cost from its response. Needs `scope: MESH`. Default: 1 token."),
  dryRun: z
    .boolean()
    .optional()
    .describe(
      "Admits excess requests and datagrams, and counts them in `ironmesh_rate_limit_dry_run_total`. Default false.",
    ),
  responseHeaders: z
    .boolean()
    .optional()
    .describe(
      "Sets `x-ratelimit-limit`, `-remaining` and `-reset` on every response. Of several limits, the one with the fewest remaining tokens is reported. Default: only on a 429.",
    ),
  denialHeaders: nonEmptyList(denialHeader)
    .max(8)
    .optional()
    .describe(
      "Headers of this limit's 429. They replace `retry-after` or an `x-ratelimit-*` header of the same name. Default: none.",
    ),
  failureMode: z
    .enum(["DENY", "ALLOW"])
    .optional()
    .describe(
      "Applies when the host has no tokens and no config server responds. DENY responds with 503, so the limit always holds. ALLOW admits the request. Needs `scope: MESH`. Default DENY.",
    ),
  timeout: duration
    .optional()
    .describe(
      "Time that a request may wait for a config server before `failureMode` applies. At most 10s. Needs `scope: MESH`. Default 10s, which outlasts a restart or failover of the servers; 1s with ALLOW or `dryRun`.",
    ),
});

export type LimitSpec = z.infer<typeof limitFields>;

const limit = limitFields.check(
  across((given, report) => {
    for (const key of ["address", "claim"] as const)
      if (given.outbound !== undefined && given.by?.[key] !== undefined)
        report("is not available with `outbound`: use identity or header", "by", key);
    if (given.outbound && given.when?.some(({ key }) => !key.startsWith("request.headers[")))
      report("can test only `request.headers` with `outbound`", "when");
    const per = parsePeriod(given.per ?? "1s");
    if (per.ok)
      (given.scope === "MESH" ? checkMeshScope : checkHostScope)(given, per.value, report);
  }),
);

function checkMeshScope(given: LimitSpec, perMs: number, report: Report): void {
  const { requests, burst = requests } = given;
  const burstMin = Math.ceil((requests * MESH_REFILL_MS_MIN) / perMs);
  if (burst < burstMin)
    report(`must be at least ${burstMin} with \`scope: MESH\`: the requests of 100ms`, "burst");
  if ((burst / requests) * perMs > MESH_REFILL_MS_MAX)
    report("must refill within 31 days: raise requests, or lower per or burst");
  if (milliseconds(timeoutOf(given), 0) > TIMEOUT_MS_MAX) report("must be at most 10s", "timeout");
}

function checkHostScope(given: LimitSpec, perMs: number, report: Report): void {
  const { requests, burst = requests } = given;
  for (const field of ["cost", "failureMode", "timeout"] as const)
    if (given[field] !== undefined) report("needs `scope: MESH`", field);
  if (burst > BURST_MAX)
    report(`must be at most ${BURST_MAX}`, given.burst === undefined ? "requests" : "burst");
  if ((burst / requests) * perMs > REFILL_MS_MAX)
    report("must refill within 24h: raise requests, lower per or burst, or set `scope: MESH`");
}

export const rateLimitSpec = fields({
  selector,
  limits: nonEmptyList(limit)
    .max(64)
    .check(uniqueNames)
    .optional()
    .describe("A request passes only if every limit that applies to it has capacity left."),
  external: externalRateLimit
    .optional()
    .describe(
      "Checks inbound HTTP requests with Envoy's rate limit service (RLS). Needs the role `admin`.",
    ),
}).check(
  across(({ limits, external }, report) => {
    if ((limits ?? external) === undefined)
      report("is required, unless `external` is set", "limits");
  }),
);
export type RateLimitSpec = z.infer<typeof rateLimitSpec>;

export const rateLimitSchema = {
  spec: rateLimitSpec,
  description:
    "Limits a workload's request rate. The workload's agent enforces it, across all its threads. By default each host counts separately, and with `scope: MESH` all hosts count together. An excess request gets 429 with `retry-after` and `x-ratelimit-limit`, `-remaining` and `-reset`. Logs and metrics show the flag RL. Limits are checked after authorization, so denied requests do not count. Opaque TCP is not limited. A resource in the root namespace `istio-system` applies to all namespaces.",
  example: "rate-limit.yaml",
};
