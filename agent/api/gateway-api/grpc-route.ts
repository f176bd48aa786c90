// gateway.networking.k8s.io GRPCRoute: where gRPC calls go, by their service and method.
// https://gateway-api.sigs.k8s.io/reference/spec/#grpcroute
import * as z from "zod";
import { backend, hostname, parentRefs, resourceName, weight } from "../schema/route-refs.ts";
import { across, fields, list, regexReason } from "../schema/schema-parts.ts";
import { headersMatched } from "./http-route.ts";
import { backendFilters, grpcFilters } from "./route-filters.ts";

const method = fields({
  type: z
    .enum(["Exact", "RegularExpression"])
    .optional()
    .describe("Exact, the default, or RegularExpression: RE2, for the whole of each."),
  service: z.string().optional().describe("Service with its package, such as `shop.v1.Cart`."),
  method: z.string().optional().describe("Method of it."),
}).check(
  across(({ type, service, method: called }, report) => {
    if ((service ?? called) === undefined) report("must have service or method");
    for (const [field, text] of Object.entries({ service, method: called })) {
      if (text === undefined) continue;
      const isName = /^[A-Za-z_][A-Za-z_0-9]*(?:\.[A-Za-z_][A-Za-z_0-9]*)*$/.test(text);
      const reason = type === "RegularExpression" ? regexReason(text) : undefined;
      if (reason !== undefined) report(reason, field);
      if (type !== "RegularExpression" && !isName) report("must be a name of gRPC", field);
    }
  }),
);
export type GrpcMethodSpec = z.infer<typeof method>;

export const grpcRouteSpec = fields(
  {
    parentRefs,
    hostnames: list(hostname).optional().describe("As HTTPRoute's."),
    rules: list(
      fields(
        {
          name: resourceName.optional().describe("Shown in logs. Default: its number, from 0."),
          matches: list(
            fields({
              method: method.optional().describe("What is called. Default: everything."),
              headers: headersMatched.optional().describe("Metadata of the call, all of these."),
            }),
          )
            .optional()
            .describe("Any of these, by precedence as HTTPRoute's. Default: every call."),
          filters: grpcFilters.optional().describe("What is done with the call beside."),
          backendRefs: list(
            fields({
              ...backend,
              weight,
              filters: backendFilters.optional().describe("For calls to this backend alone."),
            }),
          )
            .optional()
            .describe(
              "Where the calls go. One that does not exist, or that is not allowed, answers its share with UNAVAILABLE.",
            ),
        },
        { notYet: { sessionPersistence: "" } },
      ),
    )
      .optional()
      .describe("What happens to the calls. Default: one rule for all, without a backend."),
  },
  { notYet: { useDefaultGateways: "" } },
);
export type GrpcRouteSpec = z.infer<typeof grpcRouteSpec>;
