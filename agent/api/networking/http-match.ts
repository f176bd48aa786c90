// What a VirtualService's HTTP route matches requests by.
import * as z from "zod";
import { headerOrClaimName } from "../schema/http-fields.ts";
import { MATCH_ANY } from "../schema/policy-values.ts";
import {
  across,
  fields,
  labels,
  list,
  nonEmpty,
  port,
  regexReason,
} from "../schema/schema-parts.ts";

const regexOrAnything = z.string().check(
  across((pattern, report) => {
    const reason = pattern === MATCH_ANY ? undefined : regexReason(pattern);
    if (reason !== undefined) report(reason);
  }),
);

const STAT_PREFIX_CHARS_MAX = 64;

const stringMatch = fields(
  {
    exact: z.string().optional().describe("The whole value, byte for byte."),
    prefix: nonEmpty.optional().describe("How the value begins."),
    regex: regexOrAnything
      .optional()
      .describe("RE2 regex that the whole value must match (it is anchored at both ends)."),
  },
  { named: "StringMatch" },
);
export type StringMatchSpec = z.infer<typeof stringMatch>;

const kindsOf = (match: StringMatchSpec): number =>
  [match.exact, match.prefix, match.regex].filter((v) => v !== undefined).length;
export const singleStringMatch = stringMatch.check(
  across((match, report) => {
    if (kindsOf(match) !== 1) report("must have exactly one of exact, prefix, regex");
    if (match.regex === MATCH_ANY) report(`must be a regex of RE2, such as \`.*\``, "regex");
  }),
);
/** `{}` asks only that the field is there. */
const oneOrPresent = stringMatch.check(
  across((match, report) => {
    if (kindsOf(match) > 1) report("must have at most one of exact, prefix, regex");
  }),
);

const headerMatches = z.record(headerOrClaimName, oneOrPresent);
/** `mesh`, or Gateways by `NAME` or `NAMESPACE/NAME`. */
export const gateways = list(
  z.string().regex(/^(?:[a-z0-9][a-z0-9.-]{0,252}\/)?[a-z0-9][a-z0-9.-]{0,252}$/, {
    error: "must be `mesh`, or a Gateway's NAME or NAMESPACE/NAME",
  }),
);

export const httpMatch = fields({
  name: z.string().optional().describe("Shown in logs next to the route's name."),
  uri: singleStringMatch
    .optional()
    .describe("Path of the request, without its query. Case-sensitive unless ignoreUriCase."),
  ignoreUriCase: z
    .boolean()
    .optional()
    .describe("Compares `uri` exact and prefix without regard to case. Default false."),
  scheme: singleStringMatch.optional().describe("`http` or `https`."),
  method: singleStringMatch.optional().describe("Method, upper case as HTTP writes it."),
  authority: singleStringMatch
    .optional()
    .describe("Host header (or :authority) as the client sent it."),
  headers: headerMatches
    .optional()
    .describe(
      "Header name to match; `{}` asks only that it is there. Names in any case. `@request.auth.claims.NAME`, or `[A][B]` for claim B inside A: of the end user's token, where a RequestAuthentication holds for the workload that calls.",
    ),
  withoutHeaders: headerMatches
    .optional()
    .describe("Header name to match that must NOT hold; `{}`: the header must be absent."),
  queryParams: z
    .record(nonEmpty, oneOrPresent)
    .optional()
    .describe("Query parameter to match; `{}` asks only that it is there. Not percent-decoded."),
  port: port.optional().describe("Port of the service that was called."),
  sourceLabels: labels
    .optional()
    .describe("Labels the calling workload must have. Known at the caller's agent only."),
  sourceNamespace: z.string().optional().describe("Namespace of the calling workload."),
  gateways: gateways
    .optional()
    .describe(
      "Where this match holds, among the `gateways` of the resource. Default: all of them.",
    ),
  statPrefix: nonEmpty
    .max(STAT_PREFIX_CHARS_MAX, `must be at most ${STAT_PREFIX_CHARS_MAX} characters`)
    .optional()
    .describe("Counts these requests by themselves: `ironmesh_route_requests_total{stat_prefix}`."),
});
export type HttpMatchSpec = z.infer<typeof httpMatch>;
