// Schemas of the HTTP values in routing rules: header names, header values, header edits and retry
// conditions.
import * as z from "zod";
import { bytesOf } from "#agent/base/bytes.ts";
import { headerFormat, type headerText } from "./header-text.ts";
import { isHostHeader, RETRY_NEVER, routeClaimOf } from "./policy-values.ts";
import { across, fields, list } from "./schema-parts.ts";

const TOKEN = /^[!#$%&'*+\-.^_`|~0-9A-Za-z]+$/;

/** RFC 9110 5.1. */
export const headerName = z
  .string()
  .refine((name) => TOKEN.test(name), { error: "must be a header name" });

/** A route match key: a header name, or a claim of the end user's JWT. */
export const headerOrClaimName = z
  .string()
  .refine((name) => TOKEN.test(name) || routeClaimOf(name) !== undefined, {
    error: (issue) =>
      String(issue.input).startsWith("@")
        ? "must be @request.auth.claims.NAME or @request.auth.claims[NAME]"
        : "must be a header name",
  });

/** Headers that frame the message or the connection: editing them would desynchronise both ends. */
const FRAMING = new Set([
  "host",
  "content-length",
  "transfer-encoding",
  "connection",
  "keep-alive",
  "upgrade",
  "te",
  "trailer",
  "proxy-connection",
]);
export const editableHeader = headerName.refine((name) => !FRAMING.has(name.toLowerCase()), {
  error: (issue) =>
    isHostHeader(String(issue.input))
      ? "cannot be edited here"
      : "cannot be edited: it frames the message",
});

const requestHeader = z
  .string()
  .refine((name) => isHostHeader(name) || TOKEN.test(name), { error: "must be a header name" })
  .refine((name) => isHostHeader(name) || !FRAMING.has(name.toLowerCase()), {
    error: "cannot be edited: it frames the message",
  });

/** uri-host [ ":" port ] (RFC 9110 7.2), without userinfo. */
const AUTHORITY = /^(?:[A-Za-z0-9._~!$&'()*+,;=-]+|\[[0-9A-Fa-f:.]+\])(?::[0-9]{1,5})?$/;
export const authorityText = z
  .string()
  .refine((value) => AUTHORITY.test(value) && value.length <= 261, {
    error: "must be a host with an optional port, such as `reviews` or `reviews.default.mesh:9080`",
  });

/** Bytes that the data path reserves for header edits, for a route and its destination together. */
export const EDITS_BYTES_MAX = 3_500;
type Edits = { readonly [name: string]: string } | undefined;
export const bytesOfEdits = (edits: Edits): number =>
  Object.entries(edits ?? {}).reduce((sum, [n, v]) => sum + bytesOf(n + v).length + 4, 0);

const editsOf = (header: typeof editableHeader, named: string, value: typeof headerText) =>
  fields(
    {
      set: z
        .record(header, value)
        .optional()
        .describe(
          "Headers to set, replacing existing values. Values may contain Envoy's operators, such as `%REQ(NAME)%`. `%%` is a percent sign.",
        ),
      add: z.record(header, value).optional().describe("Headers to append to existing values."),
      remove: list(editableHeader).optional().describe("Headers to remove."),
    },
    { named },
  ).check(
    across(({ set, add }, report) => {
      const bytes = bytesOfEdits(set) + bytesOfEdits(add);
      if (bytes > EDITS_BYTES_MAX)
        report(`set and add ${bytes} bytes of headers together; at most ${EDITS_BYTES_MAX}`);
      for (const [where, edits = {}] of Object.entries({ set, add }))
        for (const [name, value] of Object.entries(edits))
          if (isHostHeader(name) && !AUTHORITY.test(value))
            report("must be a host with an optional port", where, name);
    }),
  );

export const headerOperations = fields(
  {
    request: editsOf(requestHeader, "RequestEdits", headerFormat("request"))
      .optional()
      .describe(
        "Edits to the request. Setting `host` or `:authority` is equivalent to `rewrite.authority`.",
      ),
    response: editsOf(editableHeader, "ResponseEdits", headerFormat("response"))
      .optional()
      .describe("Edits to the response."),
  },
  { named: "HeaderOperations" },
);
export type HeaderOperationsSpec = z.infer<typeof headerOperations>;

/**
 * The retry conditions that the proxy supports. The gRPC conditions read `grpc-status` from the
 * response head.
 */
export const RETRY_CONDITIONS = [
  "5xx",
  "gateway-error",
  "reset",
  "connect-failure",
  "refused-stream",
  "retriable-4xx",
  "retriable-status-codes",
  "envoy-ratelimited",
  "reset-before-request",
  "unavailable",
  "cancelled",
  "deadline-exceeded",
  "internal",
  "resource-exhausted",
] as const;

export const retryOn = z.string().check((context) => {
  for (const word of context.value.split(",").map((part) => part.trim())) {
    const reason = retryReason(word);
    if (reason !== undefined)
      context.issues.push({ code: "custom", message: reason, input: word, continue: true });
  }
});

function retryReason(word: string): string | undefined {
  if (RETRY_CONDITIONS.some((known) => known === word) || RETRY_NEVER.includes(word))
    return undefined;
  if (/^[0-9]+$/.test(word))
    return Number(word) >= 100 && Number(word) <= 599
      ? undefined
      : `has ${word}, which is not a status from 100 to 599`;
  return `has ${JSON.stringify(word)}, which is not a retry condition; known are ${RETRY_CONDITIONS.join(", ")} and status codes`;
}

export const redirectStatus = z.int().refine((v) => [301, 302, 303, 307, 308].includes(v), {
  error: "must be 301, 302, 303, 307 or 308",
});

export const requestPath = z.string().regex(/^\/[\x21-\x22\x24-\x7e]{0,1024}$/, {
  error: "must begin with / and contain no spaces",
});
