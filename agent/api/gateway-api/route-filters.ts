// Schemas of Gateway API route filters: header modification, redirect, URL rewrite, mirroring,
// CORS and external authorization.
// https://gateway-api.sigs.k8s.io/reference/spec/#httproutefilter

import * as z from "zod";
import { CORS_FIELDS } from "#agent/api/networking/cors-policy.ts";
import { plainHeaderValue } from "#agent/api/schema/header-text.ts";
import {
  bytesOfEdits,
  EDITS_BYTES_MAX,
  editableHeader,
  headerName,
  redirectStatus,
} from "#agent/api/schema/http-fields.ts";
import { backend, hostname } from "#agent/api/schema/route-refs.ts";
import {
  across,
  atLeast,
  choice,
  fields,
  list,
  nonEmptyList,
  port,
  type Report,
  wholePercent,
} from "#agent/api/schema/schema-parts.ts";
import { externalAuth } from "./external-auth.ts";

const headerField = fields(
  {
    name: editableHeader.describe("Header name."),
    value: plainHeaderValue.describe("Header value."),
  },
  { named: "HeaderField" },
);
const headerModifier = fields(
  {
    set: list(headerField).optional().describe("Headers to set, replacing existing values."),
    add: list(headerField).optional().describe("Headers to append to existing values."),
    remove: list(editableHeader).optional().describe("Headers to remove."),
  },
  { named: "HeaderModifier" },
).check(
  across(({ set = [], add = [] }, report) => {
    const all = [...set, ...add].map(({ name, value }) => bytesOfEdits({ [name]: value }));
    const bytes = all.reduce((sum, one) => sum + one, 0);
    if (bytes > EDITS_BYTES_MAX)
      report(`set and add ${bytes} bytes of headers together; at most ${EDITS_BYTES_MAX}`);
  }),
);

const path = z
  .string()
  .max(1_024, "must be at most 1024 characters")
  .regex(/^[^?#\s]*$/, { error: "must be a path: without query, fragment and spaces" });
const pathModifier = fields(
  {
    type: z
      .enum(["ReplaceFullPath", "ReplacePrefixMatch"])
      .describe("Which of the two replacements is set."),
    replaceFullPath: path.optional().describe("Replaces the whole path."),
    replacePrefixMatch: path.optional().describe("Replaces the prefix that the rule matched."),
  },
  { named: "PathModifier" },
).check(
  across((given, report) => {
    const isFull = given.type === "ReplaceFullPath";
    const [wanted, other] = isFull
      ? (["replaceFullPath", "replacePrefixMatch"] as const)
      : (["replacePrefixMatch", "replaceFullPath"] as const);
    if (given[wanted] === undefined) report(`is missing: the type is ${given.type}`, wanted);
    if (given[other] !== undefined) report(`is not used: the type is ${given.type}`, other);
  }),
);
export type PathModifierSpec = z.infer<typeof pathModifier>;

const redirect = fields({
  scheme: z.enum(["http", "https"]).optional().describe("Default: the request's scheme."),
  hostname: hostname.optional().describe("Default: the request's host."),
  path: pathModifier.optional().describe("Default: the request's path."),
  port: port
    .optional()
    .describe(
      "Default: the standard port of `scheme`, or without a scheme, the port that the client called.",
    ),
  statusCode: redirectStatus.optional().describe("Default 302."),
});
export type RedirectFilterSpec = z.infer<typeof redirect>;

const urlRewrite = fields({
  hostname: hostname.optional().describe("Replaces the Host header towards the backend."),
  path: pathModifier.optional().describe("Replaces the path, or the part that matched."),
});

const mirror = fields({
  backendRef: fields(backend).describe(
    "Backend that receives the mirrored requests. Its responses are discarded.",
  ),
  percent: wholePercent.optional().describe("Percentage of requests to mirror. Default 100."),
  fraction: fields({
    numerator: atLeast(0).describe("Numerator of the fraction."),
    denominator: atLeast(1).optional().describe("Denominator of the fraction. Default 100."),
  })
    .optional()
    .describe("Fraction of requests to mirror, as an alternative to `percent`."),
}).check(
  across(({ percent, fraction: { numerator, denominator = 100 } = { numerator: 0 } }, report) => {
    if (numerator > denominator) report("must be at most 1", "fraction");
    if (percent !== undefined && numerator > 0) report("must have percent or fraction, not both");
  }),
);
export type MirrorFilterSpec = z.infer<typeof mirror>;

const cors = fields({
  allowOrigins: list(
    z.string().regex(/^(?:\*|https?:\/\/(?:\*|(?:\*\.)?[a-zA-Z0-9.-]+)(?::[0-9]{1,5})?)$/, {
      error: "must be `*`, or an origin such as `https://a.example` or `https://*.example`",
    }),
  )
    .optional()
    .describe("Origins that may send cross-origin requests. Any entry may match."),
  allowMethods: CORS_FIELDS.allowMethods,
  allowHeaders: CORS_FIELDS.allowHeaders,
  exposeHeaders: list(headerName).optional().describe("Response headers that scripts may read."),
  maxAge: atLeast(1)
    .optional()
    .describe("Seconds for which browsers may cache the preflight response. Default 5."),
  allowCredentials: CORS_FIELDS.allowCredentials,
});
export type CorsFilterSpec = z.infer<typeof cors>;

const FIELD_OF = {
  RequestHeaderModifier: "requestHeaderModifier",
  ResponseHeaderModifier: "responseHeaderModifier",
  RequestRedirect: "requestRedirect",
  URLRewrite: "urlRewrite",
  RequestMirror: "requestMirror",
  CORS: "cors",
  ExternalAuth: "externalAuth",
} as const;

const AS_PLUGIN = "write a TrafficExtension";
const FOR_RULE = "write it for the whole rule";

const headerFilters = {
  requestHeaderModifier: headerModifier.optional().describe("Edits headers of the request."),
  responseHeaderModifier: headerModifier.optional().describe("Edits headers of the response."),
};

/** Checks that each filter sets the field that its type names, and no other. */
function checkFilters(
  filters: readonly ({ type: keyof typeof FIELD_OF } & { readonly [field: string]: unknown })[],
  report: Report,
): void {
  filters.forEach((filter, i) => {
    const { type } = filter;
    for (const field of Object.values(FIELD_OF))
      if (field === FIELD_OF[type] && filter[field] === undefined)
        report(`is missing: the type is ${type}`, i, field);
      else if (field !== FIELD_OF[type] && filter[field] !== undefined)
        report(`is not used: the type is ${type}`, i, field);
    if (type !== "RequestMirror" && filters.findIndex((one) => one.type === type) < i)
      report(`is listed twice: ${type}`, i, "type");
  });
  const types = filters.map(({ type }) => type);
  if (types.includes("RequestRedirect") && types.includes("URLRewrite"))
    report("must have RequestRedirect or URLRewrite, not both");
}

export const filters = list(
  fields(
    {
      type: choice(Object.keys(FIELD_OF) as (keyof typeof FIELD_OF)[], {
        ExtensionRef: AS_PLUGIN,
      }).describe("Filter type."),
      ...headerFilters,
      requestRedirect: redirect.optional().describe("Responds with a redirect to another URL."),
      urlRewrite: urlRewrite
        .optional()
        .describe("Rewrites the host or path that is sent to the backend."),
      requestMirror: mirror
        .optional()
        .describe("Mirrors requests to another backend. May be repeated."),
      cors: cors.optional().describe("CORS policy for browser requests from other origins."),
      externalAuth: externalAuth
        .optional()
        .describe(
          "Asks an [external authorizer](../tasks/end-users.md#authorize-one-route) before the rule's other filters. If it fails or takes 10s, the client gets 403. Only for routes of a Gateway.",
        ),
    },
    { notYet: { extensionRef: AS_PLUGIN } },
  ),
).check(across(checkFilters));
export type FilterSpec = z.infer<typeof filters>[number];

export const grpcFilters = list(
  fields(
    {
      type: choice(["RequestHeaderModifier", "ResponseHeaderModifier", "RequestMirror"], {
        ExtensionRef: AS_PLUGIN,
      }).describe("Filter type."),
      ...headerFilters,
      requestMirror: mirror
        .optional()
        .describe("Mirrors requests to another backend. May be repeated."),
    },
    { notYet: { extensionRef: AS_PLUGIN } },
  ),
).check(across(checkFilters));

/**
 * Per-backend filters. Redirects and rewrites are allowed only if the rule has a single backend.
 */
export const backendFilters = nonEmptyList(
  fields(
    {
      type: choice(
        ["RequestHeaderModifier", "ResponseHeaderModifier", "RequestRedirect", "URLRewrite"],
        {
          RequestMirror: FOR_RULE,
          CORS: FOR_RULE,
          ExternalAuth: FOR_RULE,
          ExtensionRef: AS_PLUGIN,
        },
      ).describe("Filter type."),
      ...headerFilters,
      requestRedirect: redirect
        .optional()
        .describe("Same as the rule's filter. Allowed only if the rule has a single backend."),
      urlRewrite: urlRewrite
        .optional()
        .describe("Same as the rule's filter. Allowed only if the rule has a single backend."),
    },
    {
      notYet: {
        requestMirror: FOR_RULE,
        cors: FOR_RULE,
        externalAuth: FOR_RULE,
        extensionRef: AS_PLUGIN,
      },
    },
  ),
).check(across(checkFilters));
