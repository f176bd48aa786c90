// Schema of the match conditions of a VirtualService's HTTP route.

import * as z from "zod";
import { headerOrClaimName } from "#agent/api/schema/http-fields.ts";
import { MATCH_ANY } from "#agent/api/schema/policy-values.ts";
import { regexReason } from "#agent/api/schema/regex.ts";
import {
  across,
  asciiReason,
  dnsLabel,
  fields,
  isHostName,
  labels,
  list,
  nonEmpty,
  port,
} from "#agent/api/schema/schema-parts.ts";

const regexOrAnything = z.string().check(
  across((pattern, report) => {
    const reason = pattern === MATCH_ANY ? undefined : regexReason(pattern);
    if (reason !== undefined) report(reason);
  }),
);

const STAT_PREFIX_CHARS_MAX = 64;

const stringMatch = fields(
  {
    exact: z.string().optional().describe("Matches the whole value, byte for byte."),
    prefix: nonEmpty.optional().describe("Matches the beginning of the value."),
    regex: regexOrAnything
      .optional()
      .describe(
        "RE2 regex that the whole value must match (it is anchored at both ends). It matches bytes, so `.` is one byte of a UTF-8 character.",
      ),
  },
  { named: "StringMatch" },
);
export type StringMatchSpec = z.infer<typeof stringMatch>;

const kindsOf = (match: StringMatchSpec): number =>
  [match.exact, match.prefix, match.regex].filter((v) => v !== undefined).length;
export const singleStringMatch = stringMatch.check(
  across((match, report) => {
    if (kindsOf(match) !== 1) report("must have exactly one of exact, prefix, regex");
    if (match.regex === MATCH_ANY) report(`must be an RE2 regex, such as \`.*\``, "regex");
  }),
);
const asciiMatch = singleStringMatch.check(
  across((match, report) => {
    for (const kind of ["exact", "prefix"] as const) {
      const reason = asciiReason(match[kind] ?? "");
      if (reason !== undefined) report(reason, kind);
    }
  }),
);
/** `{}` only requires the field to be present. */
const oneOrPresent = stringMatch.check(
  across((match, report) => {
    if (kindsOf(match) > 1) report("must have at most one of exact, prefix, regex");
  }),
);

const headerMatches = z.record(headerOrClaimName, oneOrPresent);

function isGatewayName(text: string): boolean {
  const [name = "", namespace, more] = text.split("/").reverse();
  if (more !== undefined || name !== name.toLowerCase()) return false;
  if (namespace === undefined) return isHostName(name);
  return dnsLabel.safeParse(namespace).success && /^[a-z0-9][a-z0-9.-]{0,252}$/.test(name);
}

/** `mesh`, or Gateways by `NAME` or `NAMESPACE/NAME`. */
export const gateways = list(
  z.string().refine(isGatewayName, {
    error: "must be `mesh`, or a Gateway's NAME or NAMESPACE/NAME",
  }),
);

export const httpMatch = fields({
  name: z.string().optional().describe("Shown in logs next to the route's name."),
  uri: asciiMatch
    .optional()
    .describe("Path of the request, without its query. Case-sensitive unless ignoreUriCase."),
  ignoreUriCase: z
    .boolean()
    .optional()
    .describe("Makes `exact` and `prefix` matches of `uri` case-insensitive. Default false."),
  scheme: singleStringMatch.optional().describe("`http` or `https`."),
  method: singleStringMatch.optional().describe("Request method, in upper case."),
  authority: asciiMatch.optional().describe("Host header (or :authority) as the client sent it."),
  headers: headerMatches
    .optional()
    .describe(
      "Matches by case-insensitive header name. A repeated header matches if one of its lines does. `{}` only requires the header to be present. `@request.auth.claims.NAME` matches a claim of the end user's JWT, and `[A][B]` selects claim B inside A. Claims require a RequestAuthentication for the calling workload.",
    ),
  withoutHeaders: headerMatches
    .optional()
    .describe("Header conditions that must not match. `{}` requires the header to be absent."),
  queryParams: z
    .record(nonEmpty, oneOrPresent)
    .optional()
    .describe(
      "Matches by query parameter. `{}` only requires the parameter to be present. Values are not percent-decoded.",
    ),
  port: port
    .meta({ refersTo: "calledPort" })
    .optional()
    .describe("Port of the service that was called."),
  sourceLabels: labels
    .meta({ refersTo: "workloadLabel" })
    .optional()
    .describe(
      "Labels that the calling workload must have. Only the client's agent can evaluate them.",
    ),
  sourceNamespace: dnsLabel
    .meta({ refersTo: "namespace" })
    .optional()
    .describe("Namespace of the calling workload."),
  gateways: gateways
    .meta({ refersTo: "gateway" })
    .optional()
    .describe("Restricts this match to some of the resource's `gateways`. Default: all of them."),
  statPrefix: nonEmpty
    .max(STAT_PREFIX_CHARS_MAX, `must be at most ${STAT_PREFIX_CHARS_MAX} characters`)
    .optional()
    .describe(
      "Counts matching requests separately in `ironmesh_route_requests_total{stat_prefix}`.",
    ),
});
export type HttpMatchSpec = z.infer<typeof httpMatch>;
