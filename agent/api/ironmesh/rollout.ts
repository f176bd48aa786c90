// ironmesh.dev/v1 Rollout: requests go over from one version of a service to the next, step by step, for as long as the new one does as
// well as the old one. Ours, since Istio has none: its users run Flagger or Argo Rollouts, which need Kubernetes.
import type * as z from "zod";
import {
  across,
  atLeast,
  destinationHost,
  duration,
  fields,
  nonEmpty,
  nonEmptyList,
  type Report,
  subsetName,
  wholePercent,
} from "../schema/schema-parts.ts";

const STEPS_MAX = 100;
/** A token of HTTP (RFC 6265 4.1.1). */
const COOKIE = /^[\w!#$%&'*+.^`|~-]{1,128}$/;

const version = fields(
  {
    host: destinationHost.describe(
      "The service. A short name is looked up in this resource's namespace.",
    ),
    subset: subsetName
      .optional()
      .describe("Subset of that service, declared by a DestinationRule for the same host."),
  },
  { named: "Version" },
);

interface Versions {
  readonly from: z.infer<typeof version>;
  readonly to: z.infer<typeof version>;
  readonly steps?: readonly number[] | undefined;
  readonly cookie?: string | undefined;
}

function checkRollout({ from, to, steps = [], cookie }: Versions, report: Report): void {
  if (from.host === to.host && from.subset === to.subset) report("is the same as `from`", "to");
  else if (from.host === to.host && (from.subset ?? to.subset) !== undefined)
    for (const [name, { subset }] of Object.entries({ from, to }))
      if (subset === undefined)
        report("is missing: the service as a whole holds the other version too", name, "subset");
  steps.forEach((step, i) => {
    if (step < 1 || step > 99)
      report("must be from 1 to 99: 100 follows the last step", "steps", i);
    else if (step <= (steps[i - 1] ?? 0)) report("must be above the step before it", "steps", i);
  });
  if (cookie !== undefined && !COOKIE.test(cookie))
    report("must be the name of a cookie", "cookie");
}

export const rolloutSpec = fields({
  from: version.describe("The version that has the requests now."),
  to: version.describe("The version that is to get them."),
  steps: nonEmptyList(wholePercent)
    .max(STEPS_MAX)
    .optional()
    .describe(
      "Percentages that the new version gets, one after another; then all. Default 1, 5, 25, 50.",
    ),
  stepDuration: duration.optional().describe("How long a step lasts at least. Default 1m."),
  stepRequests: atLeast(1)
    .optional()
    .describe(
      "Requests that the new version has answered before a step can end. Fewer show less: of 100, a version that fails 1 in 50 may fail none. Default 100.",
    ),
  cookie: nonEmpty
    .optional()
    .describe(
      "Clients that send this cookie stay with their version while it gets the same share or more. Those without it are given one. Default: each request goes by chance.",
    ),
}).check(across(checkRollout));
export type RolloutSpec = z.infer<typeof rolloutSpec>;
