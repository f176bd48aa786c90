// Which pages of other origins may call a service from a browser: `corsPolicy` of a VirtualService's route.
// https://istio.io/latest/docs/reference/config/networking/virtual-service/#CorsPolicy
import * as z from "zod";
import { parseDuration } from "../schema/duration.ts";
import { headerName } from "../schema/http-fields.ts";
import { across, duration, fields, list } from "../schema/schema-parts.ts";
import { singleStringMatch } from "./http-match.ts";

const METHODS = [
  ...["*", "GET", "HEAD", "POST", "PUT", "PATCH"],
  ...["DELETE", "CONNECT", "OPTIONS", "TRACE"],
];
/** They go into every response to such a page, beside what the route adds. */
const EXPOSED_CHARS_MAX = 640;

export const corsPolicy = fields({
  allowOrigins: list(singleStringMatch)
    .optional()
    .describe('Origins whose pages may call, any of these: `exact: "https://a.example"`.'),
  allowOrigin: list(z.string())
    .optional()
    .describe("Older form: exact origins. Not used beside `allowOrigins`."),
  allowMethods: list(z.enum(METHODS))
    .optional()
    .describe("Methods that a preflight request is told; `*`: the one that it asks for."),
  allowHeaders: list(headerName)
    .optional()
    .describe("Request headers that a preflight request is told; `*`: those that it asks for."),
  exposeHeaders: list(headerName)
    .check(
      across((names, report) => {
        if (names.join(",").length > EXPOSED_CHARS_MAX)
          report(`must be at most ${EXPOSED_CHARS_MAX} characters together`);
      }),
    )
    .optional()
    .describe("Response headers that scripts may read."),
  maxAge: duration
    .check(
      across((text, report) => {
        const parsed = parseDuration(text);
        if (parsed.ok && parsed.value % 1_000 !== 0) report("must be whole seconds");
      }),
    )
    .optional()
    .describe("For how long browsers may remember the answer to a preflight request."),
  allowCredentials: z
    .boolean()
    .optional()
    .describe("Whether pages may use their visitors' cookies and logins. Default false."),
  unmatchedPreflights: z
    .enum(["UNSPECIFIED", "FORWARD", "IGNORE"])
    .optional()
    .describe(
      "Preflight requests of other origins. FORWARD, the default: the app answers them. IGNORE: they are answered here, and allow nothing.",
    ),
});
export type CorsPolicySpec = z.infer<typeof corsPolicy>;
