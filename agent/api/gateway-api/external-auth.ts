// Schema of an HTTPRoute's ExternalAuth filter (GEP-1494).
import * as z from "zod";
import { CHECK_BODY_BYTES_MAX } from "#agent/api/ironmesh/mesh-config.ts";
import { headerName } from "#agent/api/schema/http-fields.ts";
import { backend } from "#agent/api/schema/route-refs.ts";
import { across, atLeast, fields, list } from "#agent/api/schema/schema-parts.ts";

/** The Gateway API forbids these, because a copy would allow request smuggling. */
const CONTROL_HEADER =
  /^(?:content-length|transfer-encoding|te|connection|keep-alive|upgrade|trailer|http2-settings|expect|host|authority|proxy-(?:connection|authenticate|authorization))$/i;

const exactName = headerName.regex(/^[^*]*$/, { error: "must be a whole name, without `*`" });
const copiedName = exactName.refine((name) => !CONTROL_HEADER.test(name), {
  error: "cannot be copied: it frames or addresses the request",
});

export const externalAuth = fields({
  protocol: z
    .enum(["HTTP", "GRPC"])
    .describe("HTTP: the status 200 allows the request. GRPC: Envoy's ext_authz API."),
  backendRef: fields(backend).describe("The authorizer. If it cannot be used, the rule gives 500."),
  http: fields({
    path: z
      .string()
      .regex(/^(?:[-\w/.~!$&'()*+,;=:@]|%[0-9a-fA-F]{2}){1,1024}$/, { error: "must be a path" })
      .optional()
      .describe("Prefix added to the path of the check request."),
    allowedHeaders: list(exactName)
      .max(64)
      .optional()
      .describe("Request headers to send, besides `host` and `authorization`."),
    allowedResponseHeaders: list(copiedName)
      .max(64)
      .optional()
      .describe("Headers of the authorizer's response that replace the client's. Default: none."),
  })
    .optional()
    .describe("Settings for the protocol HTTP."),
  grpc: fields({
    allowedHeaders: list(exactName)
      .max(64)
      .optional()
      .describe("Request headers to send. Default: all."),
  })
    .optional()
    .describe("Settings for the protocol GRPC."),
  forwardBody: fields({
    maxSize: atLeast(0)
      .max(CHECK_BODY_BYTES_MAX)
      .optional()
      .describe("Bytes, at most 1 MiB. A longer body gets 413. Default 0: no body is sent."),
  })
    .optional()
    .describe("Includes the request body in the check."),
}).check(
  across((given, report) => {
    const unused = given.protocol === "HTTP" ? "grpc" : "http";
    if (given[unused]) report(`is not used: the protocol is ${given.protocol}`, unused);
  }),
);
export type ExternalAuthSpec = z.infer<typeof externalAuth>;
