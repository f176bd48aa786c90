// Schemas of the actions of a VirtualService's HTTP route: redirects, direct responses, rewrites,
// retries and fault injection.
import * as z from "zod";
import { authorityText, redirectStatus, retryOn } from "#agent/api/schema/http-fields.ts";
import {
  across,
  atLeast,
  duration,
  fields,
  percentValue,
  port,
  regex,
  wholePercent,
} from "#agent/api/schema/schema-parts.ts";
import { GRPC_STATUSES } from "#agent/base/net/grpc-status.ts";

export const percentage = fields({
  value: percentValue.optional().describe("0 to 100, fractions allowed. Default 0."),
})
  .optional()
  .describe("Percentage of requests affected. Default: none.");

export const fault = fields({
  delay: fields(
    {
      fixedDelay: duration.describe("How long the request waits before it is forwarded."),
      percentage,
      percent: wholePercent
        .optional()
        .describe("Older form of `percentage`, which takes precedence."),
    },
    { notYet: { exponentialDelay: "write `fixedDelay`; Istio rejects it too" } },
  )
    .optional()
    .describe("Waits before forwarding."),
  abort: fields(
    {
      httpStatus: z
        .int()
        .refine((v) => v >= 200 && v <= 599, { error: "must be a status from 200 to 599" })
        .optional()
        .describe("Status to return instead of forwarding."),
      grpcStatus: z
        .enum([...GRPC_STATUSES.keys()])
        .optional()
        .describe(
          "gRPC status to return instead of forwarding. Other clients get the closest HTTP status.",
        ),
      percentage,
    },
    { notYet: { http2Error: "write `httpStatus`; Istio rejects it too" } },
  )
    .check(
      across(({ httpStatus, grpcStatus }, report) => {
        if ((httpStatus === undefined) === (grpcStatus === undefined))
          report("must have exactly one of httpStatus, grpcStatus");
      }),
    )
    .optional()
    .describe("Responds with an error instead of forwarding."),
}).check(
  across((value, report) => {
    if (value.delay === undefined && value.abort === undefined)
      report("must have delay or abort or both");
    for (const kind of ["delay", "abort"] as const) {
      const percent = value[kind]?.percentage?.value ?? 0;
      if (percent > 0 && percent < 0.0001)
        report("must be 0, or at least 0.0001", kind, "percentage", "value");
    }
  }),
);

export const redirect = fields({
  uri: z
    .string()
    .optional()
    .describe(
      "Path that replaces the request's. The request's query is kept unless this has one. Default: the request's path.",
    ),
  prefixRewrite: z
    .string()
    .optional()
    .describe("Replaces the prefix that the route matched. Not together with `uri`."),
  authority: authorityText.optional().describe("Host that replaces the request's."),
  scheme: z
    .enum(["http", "https"])
    .optional()
    .describe("Scheme that replaces the request's. Default: the request's own."),
  port: port.optional().describe("Port in the new location. Not together with derivePort."),
  derivePort: z
    .enum(["FROM_PROTOCOL_DEFAULT", "FROM_REQUEST_PORT"])
    .optional()
    .describe("FROM_PROTOCOL_DEFAULT: 80 or 443 by scheme. FROM_REQUEST_PORT: as requested."),
  redirectCode: redirectStatus.optional().describe("Status of the response. Default 301."),
}).check(
  across((value, report) => {
    if (value.port !== undefined && value.derivePort !== undefined)
      report("must have only one of port, derivePort");
    if (value.uri !== undefined && value.prefixRewrite !== undefined)
      report("must have only one of uri, prefixRewrite");
    const { redirectCode: _, ...target } = value;
    if (!Object.values(target).some(Boolean))
      report("must have at least one of uri, prefixRewrite, authority, scheme, port");
  }),
);

/** Bounded because every agent keeps the body in memory. */
const BODY_LENGTH_MAX = 65_536;

export const directResponse = fields({
  status: z
    .int()
    .refine((v) => v >= 200 && v <= 599, { error: "must be a status from 200 to 599" })
    .describe("Status of the response."),
  body: fields({
    string: z
      .string()
      .max(BODY_LENGTH_MAX, `must be at most ${BODY_LENGTH_MAX} characters`)
      .optional()
      .describe("Text of the response. Set its content type with `headers.response.set`."),
    bytes: z
      .base64("must be base64")
      .max(BODY_LENGTH_MAX, `must be at most ${BODY_LENGTH_MAX} characters`)
      .optional()
      .describe("Binary body of the response, in base64."),
  })
    .check(
      across(({ string, bytes }, report) => {
        if (string !== undefined && bytes !== undefined)
          report("must have only one of string, bytes");
      }),
    )
    .optional()
    .describe("Body of the response. Default: none."),
});

export const rewrite = fields({
  uri: z
    .string()
    .optional()
    .describe("Replaces the path. After a prefix match, replaces only that prefix."),
  authority: authorityText.optional().describe("Replaces the Host header towards the upstream."),
  uriRegexRewrite: fields({
    match: regex.describe("RE2 regex whose matches in the path are replaced."),
    rewrite: z.string().describe("Replacement; \\1 to \\9 are groups of the match."),
  })
    .optional()
    .describe("Replaces parts of the path. Not together with `uri`."),
}).check(
  across((value, report) => {
    if (!Object.values(value).some(Boolean))
      report("must have at least one of uri, authority, uriRegexRewrite");
    if (value.uri !== undefined && value.uriRegexRewrite !== undefined)
      report("must have only one of uri, uriRegexRewrite");
  }),
);

export const retries = fields({
  attempts: atLeast(0)
    .optional()
    .describe(
      "Number of retries after the first attempt. Each is an extra request to the upstream. Default 0, which disables retries.",
    ),
  perTryTimeout: duration
    .optional()
    .describe("Timeout for each attempt. Default: the route's `timeout`."),
  retryOn: retryOn
    .optional()
    .describe(
      "Comma-separated retry conditions or status codes. Default connect-failure,refused-stream,unavailable,cancelled.",
    ),
  retryIgnorePreviousHosts: z
    .boolean()
    .optional()
    .describe("Whether a retry avoids the endpoints that already failed. Default true."),
  backoff: duration
    .optional()
    .describe(
      "Base interval of the exponential backoff with jitter between attempts. Default 25ms. Without `attempts` there are no retries, as in Istio.",
    ),
  retryRemoteLocalities: z
    .boolean()
    .optional()
    .describe(
      "Whether every third attempt goes to a more distant locality than the failed ones. Default false: only traffic beyond the capacity of the near endpoints does.",
    ),
}).check(
  across(({ attempts = 0, perTryTimeout, retryOn: on, retryRemoteLocalities }, report) => {
    if (attempts === 0 && (perTryTimeout ?? on ?? retryRemoteLocalities) !== undefined)
      report(
        "must have no perTryTimeout, retryOn or retryRemoteLocalities when attempts is 0, the default (retries are off)",
      );
  }),
);
