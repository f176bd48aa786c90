// What a route of the Gateway API does with a request beside sending it on.
// https://gateway-api.sigs.k8s.io/reference/spec/#httproutefilter
import * as z from "zod";
import { plainHeaderValue } from "../schema/header-text.ts";
import {
  bytesOfEdits,
  EDITS_BYTES_MAX,
  editableHeader,
  headerName,
} from "../schema/http-fields.ts";
import { backend, hostname } from "../schema/route-refs.ts";
import {
  across,
  atLeast,
  fields,
  list,
  nonEmptyList,
  port,
  type Report,
  wholePercent,
} from "../schema/schema-parts.ts";

const headerField = fields(
  { name: editableHeader.describe("Header."), value: plainHeaderValue.describe("Its value.") },
  { named: "HeaderField" },
);
const headerModifier = fields(
  {
    set: list(headerField).optional().describe("Replaces what is there."),
    add: list(headerField).optional().describe("Appended to what is there."),
    remove: list(editableHeader).optional().describe("Taken out."),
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
    type: z.enum(["ReplaceFullPath", "ReplacePrefixMatch"]).describe("Which of the two is given."),
    replaceFullPath: path.optional().describe("Stands in the place of the path."),
    replacePrefixMatch: path
      .optional()
      .describe("Stands in the place of the prefix that the rule matched."),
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
  scheme: z.enum(["http", "https"]).optional().describe("Default: the request's own."),
  hostname: hostname.optional().describe("Default: the request's own."),
  path: pathModifier.optional().describe("Default: the request's own."),
  port: port
    .optional()
    .describe("Default: that of `scheme`; without a scheme, the port that the client called."),
  statusCode: z
    .int()
    .refine((v) => [301, 302, 303, 307, 308].includes(v), {
      error: "must be 301, 302, 303, 307 or 308",
    })
    .optional()
    .describe("Default 302."),
});
export type RedirectFilterSpec = z.infer<typeof redirect>;

const urlRewrite = fields({
  hostname: hostname.optional().describe("Replaces the Host header towards the backend."),
  path: pathModifier.optional().describe("Replaces the path, or the part that matched."),
});

const mirror = fields({
  backendRef: fields(backend).describe("Where the copies go. Answers to them are dropped."),
  percent: wholePercent.optional().describe("How many requests are copied. Default 100."),
  fraction: fields({
    numerator: atLeast(0).describe("So many"),
    denominator: atLeast(1).optional().describe("of so many. Default 100."),
  })
    .optional()
    .describe("The same as a fraction."),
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
    .describe("Origins whose pages may call, any of these."),
  allowMethods: list(
    z.enum(["*", "GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "CONNECT", "OPTIONS", "TRACE"]),
  )
    .optional()
    .describe("Methods that a preflight request is told; `*`: the one that it asks for."),
  allowHeaders: list(headerName)
    .optional()
    .describe("Request headers that a preflight request is told; `*`: those that it asks for."),
  exposeHeaders: list(headerName).optional().describe("Response headers that scripts may read."),
  maxAge: atLeast(1)
    .optional()
    .describe("Seconds for which browsers may remember the answer. Default 5."),
  allowCredentials: z
    .boolean()
    .optional()
    .describe("Whether pages may use their visitors' cookies and logins. Default false."),
});
export type CorsFilterSpec = z.infer<typeof cors>;

const FIELD_OF = {
  RequestHeaderModifier: "requestHeaderModifier",
  ResponseHeaderModifier: "responseHeaderModifier",
  RequestRedirect: "requestRedirect",
  URLRewrite: "urlRewrite",
  RequestMirror: "requestMirror",
  CORS: "cors",
} as const;

const headerFilters = {
  requestHeaderModifier: headerModifier.optional().describe("Edits headers of the request."),
  responseHeaderModifier: headerModifier.optional().describe("Edits headers of the response."),
};

/** Each filter has the field that its type names, and no other. */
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
      report(`is there twice: ${type}`, i, "type");
  });
  const types = filters.map(({ type }) => type);
  if (types.includes("RequestRedirect") && types.includes("URLRewrite"))
    report("must have RequestRedirect or URLRewrite, not both");
}

export const filters = list(
  fields(
    {
      type: z.enum(Object.keys(FIELD_OF) as (keyof typeof FIELD_OF)[]).describe("Which it is."),
      ...headerFilters,
      requestRedirect: redirect.optional().describe("Answers with another URL."),
      urlRewrite: urlRewrite.optional().describe("Changes what the backend is asked for."),
      requestMirror: mirror.optional().describe("Sends copies elsewhere. May be there repeatedly."),
      cors: cors.optional().describe("Which pages of other origins may call from a browser."),
    },
    { notYet: { extensionRef: "", externalAuth: "an AuthorizationPolicy can ask (CUSTOM)" } },
  ),
).check(across(checkFilters));
export type FilterSpec = z.infer<typeof filters>[number];

export const grpcFilters = list(
  fields(
    {
      type: z
        .enum(["RequestHeaderModifier", "ResponseHeaderModifier", "RequestMirror"])
        .describe("Which it is."),
      ...headerFilters,
      requestMirror: mirror.optional().describe("Sends copies elsewhere. May be there repeatedly."),
    },
    { notYet: { extensionRef: "" } },
  ),
).check(across(checkFilters));

/** Of one backend among several; redirects and rewrites only where it is the only one. */
export const backendFilters = nonEmptyList(
  fields(
    {
      type: z
        .enum(["RequestHeaderModifier", "ResponseHeaderModifier", "RequestRedirect", "URLRewrite"])
        .describe("Which it is."),
      ...headerFilters,
      requestRedirect: redirect.optional().describe("As for the whole rule, for an only backend."),
      urlRewrite: urlRewrite.optional().describe("As for the whole rule, for an only backend."),
    },
    {
      notYet: {
        requestMirror: "write it for the whole rule",
        cors: "write it for the whole rule",
      },
    },
  ),
).check(across(checkFilters));
