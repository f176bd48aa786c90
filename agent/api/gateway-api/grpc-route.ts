// Schema of gateway.networking.k8s.io GRPCRoute, which routes gRPC calls by service and method.
// https://gateway-api.sigs.k8s.io/reference/spec/#grpcroute

import * as z from "zod";
import { regexReason } from "#agent/api/schema/regex.ts";
import {
  backend,
  hostname,
  parentRefs,
  resourceName,
  weight,
} from "#agent/api/schema/route-refs.ts";
import { across, fields, list } from "#agent/api/schema/schema-parts.ts";
import { headersMatched } from "./http-route.ts";
import { backendFilters, grpcFilters } from "./route-filters.ts";

const method = fields({
  type: z
    .enum(["Exact", "RegularExpression"])
    .optional()
    .describe(
      "Exact (default) or RegularExpression. An RE2 expression must match the whole service or method name.",
    ),
  service: z.string().optional().describe("Service with its package, such as `shop.v1.Cart`."),
  method: z.string().optional().describe("Method name."),
}).check(
  across(({ type, service, method: called }, report) => {
    if ((service ?? called) === undefined) report("must have service or method");
    for (const [field, text] of Object.entries({ service, method: called })) {
      if (text === undefined) continue;
      const isName = /^[A-Za-z_][A-Za-z_0-9]*(?:\.[A-Za-z_][A-Za-z_0-9]*)*$/.test(text);
      const reason = type === "RegularExpression" ? regexReason(text) : undefined;
      if (reason !== undefined) report(reason, field);
      if (type !== "RegularExpression" && !isName) report("must be a valid gRPC name", field);
    }
  }),
);
export type GrpcMethodSpec = z.infer<typeof method>;

export const grpcRouteSpec = fields(
  {
    parentRefs,
    hostnames: list(hostname).optional().describe("Same as `hostnames` of HTTPRoute."),
    rules: list(
      fields(
        {
          name: resourceName
            .optional()
            .describe("Name in logs. Default: the rule's index, from 0."),
          matches: list(
            fields({
              method: method.optional().describe("Service and method to match. Default: all."),
              headers: headersMatched
                .optional()
                .describe("Call metadata to match. All entries must match."),
            }),
          )
            .optional()
            .describe(
              "Any entry may match. Precedence is the same as for HTTPRoute. Default: every call.",
            ),
          filters: grpcFilters.optional().describe("Filters to apply to the call."),
          backendRefs: list(
            fields({
              ...backend,
              weight,
              filters: backendFilters
                .optional()
                .describe("Filters for calls to this backend only."),
            }),
          )
            .optional()
            .describe(
              "Backends for the calls. If a backend does not exist or is not permitted, its share gets UNAVAILABLE.",
            ),
        },
        { notYet: { sessionPersistence: "" } },
      ),
    )
      .optional()
      .describe("Routing rules. Default: one rule that matches every call and has no backend."),
  },
  { notYet: { useDefaultGateways: "" } },
);
export type GrpcRouteSpec = z.infer<typeof grpcRouteSpec>;

export const grpcRouteSchema = {
  spec: grpcRouteSpec,
  description:
    "Routes gRPC calls by service and method, at a Gateway API Gateway or at a Service from within the mesh. If a host also has HTTPRoutes, gRPC calls are matched against the GRPCRoutes first, and other requests skip them. Backends receive HTTP/2, whatever protocol their ports declare.",
  example: "gateway-protocols.yaml",
};
