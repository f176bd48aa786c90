// Schemas for Envoy's rate limit service (RLS): the provider `envoyRateLimit` in the MeshConfig, and
// `external` in a RateLimit.
// https://www.envoyproxy.io/docs/envoy/latest/configuration/http/http_filters/rate_limit_filter
import * as z from "zod";
import {
  across,
  duration,
  fields,
  nonEmpty,
  nonEmptyList,
} from "#agent/api/schema/schema-parts.ts";
import { condition, operation } from "#agent/api/security/security.ts";
import { providerService } from "#agent/api/telemetry/provider-service.ts";

const HEADER = /^(?:[!#$%&'*+\-.^_`|~0-9A-Za-z]{1,128}|:(?:path|method|authority|scheme))$/;
const CLAIM = /^(?:[^[\]\s]{1,128}|(?:\[[^[\]\s]{1,128}\]){1,8})$/;

export const claimName = z
  .string()
  .regex(CLAIM, { error: "must be the name of a claim, or `[A][B]` for claim B inside A" });
export const limitConditions = nonEmptyList(
  condition.check(
    across(({ key }, report) => {
      if (key === "connection.sni")
        report("is not available in a RateLimit: match `hosts` in `to`", "key");
    }),
  ),
)
  .max(64)
  .optional()
  .describe(
    "Further conditions on HTTP requests, as in a DENY AuthorizationPolicy, but without `connection.sni`. All must match. Default: none.",
  );
const text = z.string().min(1).max(256);
const flag = z.literal(true, { error: "must be true, or left out" }).optional();

export const rateLimitProvider = fields({
  ...providerService("rate limit server"),
  timeout: duration
    .optional()
    .describe("Time limit of one check. Default 1s. Envoy's default is 20ms."),
  failOpen: z
    .boolean()
    .optional()
    .describe(
      "Admits requests while the service fails, as Envoy does by default. Default false: they get 500.",
    ),
});

const entry = fields({
  key: text.describe("The entry's key in the service's configuration."),
  value: text.optional().describe("A fixed value, like Envoy's `generic_key`."),
  header: z
    .string()
    .regex(HEADER, { error: "must be the name of a header, :path, :method, :authority or :scheme" })
    .optional()
    .describe(
      "The value of this request header, or of `:path`, `:method`, `:authority` or `:scheme`.",
    ),
  claim: claimName.optional().describe("The value of this claim of the verified JWT."),
  address: flag.describe("The client's address, like Envoy's `remote_address`."),
  identity: flag.describe("The client's SPIFFE ID."),
}).check(
  across(({ key: _, ...sources }, report) => {
    if (Object.keys(sources).length !== 1)
      report("must have exactly one of value, header, claim, address and identity");
  }),
);

const descriptor = fields({
  to: nonEmptyList(
    fields({ operation: operation.describe("All specified conditions must match.") }),
  )
    .optional()
    .describe("Requests that have this descriptor. Any entry may match. Default: every request."),
  when: limitConditions,
  entries: nonEmptyList(entry)
    .max(8)
    .describe(
      "A request that lacks the value of an entry omits the whole descriptor, as in Envoy.",
    ),
});

export const externalRateLimit = fields({
  provider: fields({
    name: nonEmpty.describe(
      "Name of an `envoyRateLimit` entry in the MeshConfig's `extensionProviders`. If it does not exist, matching requests get 500.",
    ),
  }).describe("The rate limit service."),
  domain: text.describe("The domain in the service's configuration."),
  descriptors: nonEmptyList(descriptor)
    .max(16)
    .describe(
      "One check sends all descriptors of a request. A request without any is not checked.",
    ),
  dryRun: z
    .boolean()
    .optional()
    .describe(
      "Admits all requests unchanged, and counts the excess in `ironmesh_rate_limit_dry_run_total`. Default false.",
    ),
  responseHeaders: z
    .boolean()
    .optional()
    .describe(
      "Sets `x-ratelimit-limit`, `-remaining` and `-reset` on every checked response. Default false.",
    ),
});
export type ExternalRateLimitSpec = z.infer<typeof externalRateLimit>;
