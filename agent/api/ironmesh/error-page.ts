// Schema of ironmesh.dev/v1 ErrorPage, which replaces the body of error responses. It corresponds to
// nginx's error_page, HAProxy's errorfile and Envoy's local_reply_config.

import * as z from "zod";
import { across, fields, nonEmpty, nonEmptyList } from "#agent/api/schema/schema-parts.ts";
import { checkSelectorOrTargets, targetRefs } from "#agent/api/schema/target-refs.ts";
import { selector } from "#agent/api/security/security.ts";
import { requestSelection } from "./request-selection.ts";

/** The agent holds a copy of the page for each client that has not read it yet. */
const BODY_BYTES_MAX = 65_536;
const CONTENT_TYPE = /^[\w.+-]{1,64}\/[\w.+-]{1,64}(?:; ?[\w-]{1,32}=[\w.+-]{1,64}){0,4}$/;

const page = fields({
  to: requestSelection
    .optional()
    .describe("Requests that can get this page. Any entry may match. Default: every request."),
  statuses: nonEmptyList(
    z.int().refine((status) => status >= 400 && status <= 599, {
      error: "must be a status from 400 to 599",
    }),
  )
    .max(200)
    .optional()
    .describe("Statuses that get this page. The status itself stays. Default: 502, 503 and 504."),
  contentType: z
    .string()
    .regex(CONTENT_TYPE, { error: "must be a media type such as `application/json`" })
    .optional()
    .describe("Content-Type of the page. Default `text/html; charset=utf-8`."),
  body: nonEmpty
    .refine((body) => new TextEncoder().encode(body).length <= BODY_BYTES_MAX, {
      error: "must be at most 64 KiB: load images and styles from another host",
    })
    .describe("Text of the page, sent as UTF-8. At most 64 KiB."),
  interceptErrors: z
    .boolean()
    .optional()
    .describe(
      "Also replaces the app's own responses with these statuses, like nginx's `proxy_intercept_errors`. Default false.",
    ),
});

const errorPageSpec = fields({
  selector,
  targetRefs,
  pages: nonEmptyList(page)
    .max(64)
    .describe(
      "Of the pages that match the request and the status, the client's `Accept` header chooses one. Among equals, the first with `to` applies, or else the first.",
    ),
}).check(across(checkSelectorOrTargets));

export const errorPageSchema = {
  spec: errorPageSpec,
  description:
    "Replaces the body of the mesh's error responses at a gateway, or at a workload's inbound HTTP ports. The status, diagnostic headers, logs and metrics stay the same. gRPC calls never get a page. A resource in the root namespace `istio-system` applies to all namespaces.",
  example: "error-page.yaml",
};
