// Schema of gateway.networking.k8s.io HTTPRoute, which routes requests to a Gateway, or to a
// Service from within the mesh.
// https://gateway-api.sigs.k8s.io/reference/spec/#httproute

import * as z from "zod";
import { milliseconds } from "#agent/api/schema/duration.ts";
import { headerName } from "#agent/api/schema/http-fields.ts";
import { regexReason } from "#agent/api/schema/regex.ts";
import {
  backend,
  hostname,
  parentRefs,
  resourceName,
  weight,
} from "#agent/api/schema/route-refs.ts";
import {
  across,
  asciiReason,
  atLeast,
  duration,
  durationOrZero,
  fields,
  list,
  nonEmpty,
  type Report,
} from "#agent/api/schema/schema-parts.ts";
import { backendFilters, type FilterSpec, filters } from "./route-filters.ts";

const TYPES = ["Exact", "RegularExpression"] as const;
const matchType = z
  .enum(TYPES)
  .optional()
  .describe("Exact (default) or RegularExpression. An RE2 expression must match the whole value.");

interface Compared {
  readonly type?: string | undefined;
  readonly value?: string | undefined;
}
function checkRegex({ type, value = "" }: Compared, report: Report): void {
  const reason = type === "RegularExpression" ? regexReason(value) : undefined;
  if (reason !== undefined) report(reason, "value");
}

/** Patterns that can never match, because request paths are normalised before routing. */
const UNNORMALIZED_PATH = /\/\/|\/\.{1,2}(?:[/;]|$)|%2f|[#?\s]/i;
const pathMatch = fields({
  type: z
    .enum(["PathPrefix", "Exact", "RegularExpression"])
    .optional()
    .describe(
      "PathPrefix (default), Exact or RegularExpression. PathPrefix matches whole segments: `/a` matches `/a` and `/a/b`, but not `/ab`. An RE2 expression must match the whole path.",
    ),
  value: z
    .string()
    .max(1_024, "must be at most 1024 characters")
    .optional()
    .describe("Path without the query. Default `/`."),
}).check(
  across((given, report) => {
    checkRegex(given, report);
    const { type, value = "/" } = given;
    const reason = type === "RegularExpression" ? undefined : asciiReason(value);
    if (reason !== undefined) report(reason, "value");
    if (type !== "RegularExpression" && (!value.startsWith("/") || UNNORMALIZED_PATH.test(value)))
      report(
        "must be a path that starts with `/`, without `//`, `/../`, query or fragment",
        "value",
      );
  }),
);

export const headersMatched = list(
  fields({
    type: matchType,
    name: headerName.describe("Header name, case-insensitive."),
    value: z.string().describe("Header value."),
  }).check(across(checkRegex)),
);

const match = fields({
  path: pathMatch.optional().describe("Path of the request."),
  method: z
    .enum(["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "CONNECT", "OPTIONS", "TRACE"])
    .optional()
    .describe("Request method."),
  headers: headersMatched.optional().describe("Request headers. All entries must match."),
  queryParams: list(
    fields({
      type: matchType,
      name: nonEmpty.describe("Parameter name."),
      value: z.string().describe("Parameter value, not percent-decoded."),
    }).check(across(checkRegex)),
  )
    .optional()
    .describe("Query parameters. All entries must match."),
});
export type HttpRouteMatchSpec = z.infer<typeof match>;

const timeouts = fields({
  request: durationOrZero
    .optional()
    .describe("Timeout for the whole request, including retries. `0s` (default) disables it."),
  backendRequest: durationOrZero
    .optional()
    .describe(
      "Timeout for each attempt, until its response is complete. `0s` (default) disables it.",
    ),
}).check(
  across(({ request = "0s", backendRequest = "0s" }, report) => {
    const [whole, each] = [request, backendRequest].map((text) => milliseconds(text, 0));
    if (whole && each && each > whole) report("must not be longer than request", "backendRequest");
  }),
);

const retry = fields({
  attempts: atLeast(0).optional().describe("Maximum number of retries. Default 1."),
  codes: list(
    z.int().refine((code) => code >= 400 && code <= 599, { error: "must be from 400 to 599" }),
  )
    .optional()
    .describe("Response statuses that also trigger a retry."),
  backoff: duration
    .optional()
    .describe(
      "Minimum wait before a retry. The wait has jitter, and doubles with each retry up to 20 times this value. Default 12.5ms.",
    ),
});

function checkRule(rule: RuleSpec, report: Report): void {
  const { matches = [], backendRefs = [] } = rule;
  const check = (
    { requestRedirect, urlRewrite }: UrlFilters,
    ...fieldPath: readonly (string | number)[]
  ): void => {
    const field = requestRedirect === undefined ? "urlRewrite" : "requestRedirect";
    const replaces = (requestRedirect ?? urlRewrite)?.path?.replacePrefixMatch !== undefined;
    if (replaces && matches.some(({ path }) => (path?.type ?? "PathPrefix") !== "PathPrefix"))
      report("requires every match to be of type PathPrefix", ...fieldPath, field, "path", "type");
  };
  const ofRule = rule.filters ?? [];
  ofRule.forEach((filter, i) => {
    check(filter, "filters", i);
  });
  backendRefs.forEach(({ filters: own = [] }, i) => {
    own.forEach((filter, j) => {
      const fieldPath = ["backendRefs", i, "filters", j] as const;
      check(filter, ...fieldPath);
      if (filter.requestRedirect === undefined && filter.urlRewrite === undefined) return;
      if (backendRefs.length > 1)
        report(
          "is allowed only if the rule has a single backend: write it for the whole rule",
          ...fieldPath,
        );
      else if (ofRule.some((one) => (one.requestRedirect ?? one.urlRewrite) !== undefined))
        report("must not be set together with the rule's own redirect or rewrite", ...fieldPath);
    });
  });
}
type UrlFilters = Pick<FilterSpec, "requestRedirect" | "urlRewrite">;

const rule = fields(
  {
    name: resourceName.optional().describe("Name in logs. Default: the rule's index, from 0."),
    matches: list(match)
      .optional()
      .describe(
        "Any entry may match, and all conditions within an entry must match. Default: every request. If several rules match, even across HTTPRoutes, an exact path wins, then the longest prefix. Next come a method match, more headers, more parameters, the older HTTPRoute, and the first rule.",
      ),
    filters: filters.optional().describe("Filters to apply to the request."),
    backendRefs: list(
      fields({
        ...backend,
        weight,
        filters: backendFilters.optional().describe("Filters for requests to this backend only."),
      }),
    )
      .optional()
      .describe(
        "Backends for the requests. If a backend does not exist or is not permitted, its share gets 500. Default: the Service that was called, or 500 at a Gateway.",
      ),
    timeouts: timeouts.optional().describe("Request timeouts."),
    retry: retry
      .optional()
      .describe(
        "Retries a request of any method after a failed connect, an expired `timeouts.backendRequest` or one of `codes`, but not after a reset. Default: two retries, only for requests that cannot have reached an app.",
      ),
  },
  {
    notYet: {
      sessionPersistence:
        "for session affinity by cookie, use `consistentHash` in a DestinationRule",
    },
  },
);
type RuleSpec = z.infer<typeof rule>;
export type HttpRouteRuleSpec = RuleSpec;

export const httpRouteSpec = fields(
  {
    parentRefs,
    hostnames: list(hostname)
      .optional()
      .describe(
        "Hosts to match, intersected with the listener's. Default: all of the listener's. Not used within the mesh.",
      ),
    rules: list(rule.check(across(checkRule)))
      .optional()
      .describe("Routing rules. Default: one rule that matches every request and has no backend."),
  },
  { notYet: { useDefaultGateways: "" } },
).check(
  // A Service's routes run in the client's agent, so a check there would protect nothing.
  across(({ parentRefs = [], rules = [] }, report) => {
    if (!rules.some(({ filters }) => filters?.some(({ externalAuth }) => externalAuth))) return;
    const reason = "cannot have ExternalAuth: write an AuthorizationPolicy with `action: CUSTOM`";
    for (const [i, { kind }] of parentRefs.entries())
      if (kind === "Service" || kind === "ServiceEntry")
        report(`is a ${kind}, whose routes ${reason}`, "parentRefs", i);
  }),
);
export type HttpRouteSpec = z.infer<typeof httpRouteSpec>;

export const httpRouteSchema = {
  spec: httpRouteSpec,
  description:
    "Routes requests that arrive at a Gateway API Gateway, or at a Service from within the mesh. A VirtualService for the same Service takes precedence. Applying a route that attaches to nothing gives a warning.",
  example: "gateway-api.yaml",
};
