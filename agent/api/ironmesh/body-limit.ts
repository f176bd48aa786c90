// Schema of ironmesh.dev/v1 BodyLimit, the maximum size of request bodies. It corresponds to nginx's
// client_max_body_size. Istio's users configure Envoy's buffer filter in an EnvoyFilter.

import * as z from "zod";
import { isSizeLimit } from "#agent/api/schema/quantity.ts";
import { across, fields, nonEmptyList } from "#agent/api/schema/schema-parts.ts";
import { checkSelectorOrTargets, targetRefs } from "#agent/api/schema/target-refs.ts";
import { selector } from "#agent/api/security/security.ts";
import { requestSelection } from "./request-selection.ts";

const error = "must be a whole number of bytes, a size such as `512Ki` or `10Mi`, or `unlimited`";
const maxSize = z.union([z.string(), z.int()], { error }).refine(isSizeLimit, { error });

const rule = fields({
  to: requestSelection.describe(
    "Requests that get this size. Any entry may match. Routes rewrite them only later.",
  ),
  maxSize: maxSize.describe("Replaces the resource's `maxSize`, and can be larger or smaller."),
});

const bodyLimitSpec = fields({
  selector,
  targetRefs,
  maxSize: maxSize
    .optional()
    .describe(
      "Maximum body of a request that matches no rule: bytes, a whole number with `Ki`, `Mi`, `Gi`, `k`, `M` or `G`, or `unlimited`. Unlike in nginx, 0 allows no body. Required with `rules`. Default 1Mi.",
    ),
  rules: nonEmptyList(rule)
    .max(256)
    .optional()
    .describe("Other sizes for some requests. The first rule that matches applies."),
}).check(
  across((given, report) => {
    checkSelectorOrTargets(given, report);
    if (given.rules !== undefined && given.maxSize === undefined)
      report(
        "is required with `rules`: write the size for all other requests, or `unlimited`",
        "maxSize",
      );
  }),
);

export const bodyLimitSchema = {
  spec: bodyLimitSpec,
  description:
    "Limits the size of request bodies at a gateway, or at a workload's inbound HTTP ports. A larger request gets 413, or the gRPC status 8. The agent counts a body without buffering it. All resources that select a workload apply, so the smallest size holds. A resource in the root namespace `istio-system` applies to all namespaces.",
  example: "body-limit.yaml",
};
