// Schema of `corsPolicy` in a VirtualService route, which controls cross-origin browser requests
// (CORS).
// https://istio.io/latest/docs/reference/config/networking/virtual-service/#CorsPolicy
import * as z from "zod";
import { milliseconds } from "#agent/api/schema/duration.ts";
import { headerName } from "#agent/api/schema/http-fields.ts";
import { across, duration, fields, list } from "#agent/api/schema/schema-parts.ts";
import { singleStringMatch } from "./http-match.ts";

const METHODS = [
  ...["*", "GET", "HEAD", "POST", "PUT", "PATCH"],
  ...["DELETE", "CONNECT", "OPTIONS", "TRACE"],
];
/**
 * Bounded because the exposed header names are added to every CORS response, on top of the route's
 * own headers.
 */
const EXPOSED_CHARS_MAX = 640;

/** The Gateway API's CORS filter has them too. */
export const CORS_FIELDS = {
  allowMethods: list(z.enum(METHODS))
    .optional()
    .describe("Methods listed in the preflight response. `*` echoes the requested method."),
  allowHeaders: list(headerName)
    .optional()
    .describe(
      "Request headers listed in the preflight response. `*` echoes the requested headers.",
    ),
  allowCredentials: z
    .boolean()
    .optional()
    .describe(
      "Whether cross-origin requests may include credentials, such as cookies. Default false.",
    ),
};

export const corsPolicy = fields({
  allowOrigins: list(
    singleStringMatch.refine(({ exact }) => exact !== "", { error: "must not be empty" }),
  )
    .optional()
    .describe('Allowed origins, such as `exact: "https://a.example"`. Any entry may match.'),
  allowOrigin: list(z.string())
    .optional()
    .describe("Older form that lists exact origins. Ignored if `allowOrigins` is set."),
  allowMethods: CORS_FIELDS.allowMethods,
  allowHeaders: CORS_FIELDS.allowHeaders,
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
        if (milliseconds(text, 0) % 1_000 !== 0) report("must be whole seconds");
      }),
    )
    .optional()
    .describe("How long browsers may cache the preflight response."),
  allowCredentials: CORS_FIELDS.allowCredentials,
  unmatchedPreflights: z
    .enum(["UNSPECIFIED", "FORWARD", "IGNORE"])
    .optional()
    .describe(
      "Handling of preflight requests from other origins. FORWARD (default): forwarded to the app. IGNORE: the agent responds and allows nothing.",
    ),
});
export type CorsPolicySpec = z.infer<typeof corsPolicy>;
