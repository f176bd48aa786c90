// gateway.networking.k8s.io HTTPRoute: where requests go that come to a Gateway, or to a Service from within the mesh.
// https://gateway-api.sigs.k8s.io/reference/spec/#httproute
import * as z from "zod";
import { parseDuration } from "../schema/duration.ts";
import { headerName } from "../schema/http-fields.ts";
import { backend, hostname, parentRefs, resourceName, weight } from "../schema/route-refs.ts";
import {
  across,
  atLeast,
  duration,
  durationOrZero,
  fields,
  list,
  nonEmpty,
  type Report,
  regexReason,
} from "../schema/schema-parts.ts";
import { backendFilters, type FilterSpec, filters } from "./route-filters.ts";

const TYPES = ["Exact", "RegularExpression"] as const;
const matchType = z
  .enum(TYPES)
  .optional()
  .describe("Exact, the default, or RegularExpression: RE2, for the whole value.");

interface Compared {
  readonly type?: string | undefined;
  readonly value?: string | undefined;
}
function checkRegex({ type, value = "" }: Compared, report: Report): void {
  const reason = type === "RegularExpression" ? regexReason(value) : undefined;
  if (reason !== undefined) report(reason, "value");
}

/** What no request has: the path of each is normalised before anybody reads it. */
const UNNORMALIZED_PATH = /\/\/|\/\.{1,2}(?:\/|$)|%2f|[#?\s]/i;
const pathMatch = fields({
  type: z
    .enum(["PathPrefix", "Exact", "RegularExpression"])
    .optional()
    .describe(
      "PathPrefix, the default: by whole segments, so `/a` is for `/a` and `/a/b`, not for `/ab`. Exact. RegularExpression: RE2, for the whole path.",
    ),
  value: z
    .string()
    .max(1_024, "must be at most 1024 characters")
    .optional()
    .describe("Without query. Default `/`."),
}).check(
  across((given, report) => {
    checkRegex(given, report);
    const { type, value = "/" } = given;
    if (type !== "RegularExpression" && (!value.startsWith("/") || UNNORMALIZED_PATH.test(value)))
      report("must be a path from `/` on, without `//`, `/../`, query and fragment", "value");
  }),
);

export const headersMatched = list(
  fields({
    type: matchType,
    name: headerName.describe("Header, in any case."),
    value: z.string().describe("Its value."),
  }).check(across(checkRegex)),
);

const match = fields({
  path: pathMatch.optional().describe("Path of the request."),
  method: z
    .enum(["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "CONNECT", "OPTIONS", "TRACE"])
    .optional()
    .describe("Its method."),
  headers: headersMatched.optional().describe("Its headers, all of these."),
  queryParams: list(
    fields({
      type: matchType,
      name: nonEmpty.describe("Parameter."),
      value: z.string().describe("Its value, not percent-decoded."),
    }).check(across(checkRegex)),
  )
    .optional()
    .describe("Parameters of its query, all of these."),
});
export type HttpRouteMatchSpec = z.infer<typeof match>;

const timeouts = fields({
  request: durationOrZero
    .optional()
    .describe("For the whole request, retries included. Default, and `0s`: none."),
  backendRequest: durationOrZero.optional().describe("For each try. Default, and `0s`: none."),
}).check(
  across(({ request = "0s", backendRequest = "0s" }, report) => {
    const [whole, each] = [request, backendRequest].map((text) => {
      const parsed = parseDuration(text);
      return parsed.ok ? parsed.value : 0;
    });
    if (whole && each && each > whole) report("must not be longer than request", "backendRequest");
  }),
);

const retry = fields({
  attempts: atLeast(0).optional().describe("How often, at most. Default 2."),
  codes: list(
    z.int().refine((code) => code >= 400 && code <= 599, { error: "must be from 400 to 599" }),
  )
    .optional()
    .describe("Also after responses with these statuses."),
  backoff: duration
    .optional()
    .describe("Base of the jittered, doubling wait between tries. Default 25ms."),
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
      report("needs matches of type PathPrefix alone", ...fieldPath, field, "path", "type");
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
          "holds only for the only backend of a rule: write it for the whole rule",
          ...fieldPath,
        );
      else if (ofRule.some((one) => (one.requestRedirect ?? one.urlRewrite) !== undefined))
        report("must not be there besides that of the rule", ...fieldPath);
    });
  });
}
type UrlFilters = Pick<FilterSpec, "requestRedirect" | "urlRewrite">;

const rule = fields(
  {
    name: resourceName.optional().describe("Shown in logs. Default: its number, from 0."),
    matches: list(match)
      .optional()
      .describe(
        "Any of these; within one, all that is given must hold. Default: every request. Of all rules that match, also of other HTTPRoutes, one holds: that with an exact path, else with the longest prefix; then one with a method, with more headers, with more parameters; then the older HTTPRoute, and the first rule.",
      ),
    filters: filters.optional().describe("What is done with the request beside."),
    backendRefs: list(
      fields({
        ...backend,
        weight,
        filters: backendFilters.optional().describe("For requests to this backend alone."),
      }),
    )
      .optional()
      .describe(
        "Where the requests go. One that does not exist, or that is not allowed, answers its share with 500. Default: the Service that was called; at a Gateway 500.",
      ),
    timeouts: timeouts.optional().describe("How long requests may take."),
    retry: retry
      .optional()
      .describe(
        "When failed requests are repeated. Default: twice, where no app can have seen them.",
      ),
  },
  {
    notYet: {
      sessionPersistence:
        "a DestinationRule can keep clients at one endpoint by a cookie (`consistentHash`)",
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
        "Hosts that it is for, as far as the listener has them too. Default: all of the listener's. Not used within the mesh.",
      ),
    rules: list(rule.check(across(checkRule)))
      .optional()
      .describe("What happens to the requests. Default: one rule for all, without a backend."),
  },
  { notYet: { useDefaultGateways: "" } },
);
export type HttpRouteSpec = z.infer<typeof httpRouteSpec>;
