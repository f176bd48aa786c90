// Schema of ironmesh.dev/v1 Rollout, a canary release. Traffic shifts to a new version step by
// step, as long as it performs as well as the old one. Istio has no such kind. Its users run
// Flagger or Argo Rollouts, which need Kubernetes.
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
} from "#agent/api/schema/schema-parts.ts";

const STEPS_MAX = 100;
/** A cookie name is an HTTP token (RFC 6265 4.1.1). */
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
        report(
          "is missing: without a subset, the service includes the other version too",
          name,
          "subset",
        );
  steps.forEach((step, i) => {
    if (step < 1 || step > 99)
      report("must be from 1 to 99: 100 follows the last step", "steps", i);
    else if (step <= (steps[i - 1] ?? 0)) report("must be above the step before it", "steps", i);
  });
  if (cookie !== undefined && !COOKIE.test(cookie))
    report("must be the name of a cookie", "cookie");
}

export const rolloutSpec = fields({
  from: version.describe("The version that currently receives the requests."),
  to: version.describe("The version to shift the requests to."),
  steps: nonEmptyList(wholePercent)
    .max(STEPS_MAX)
    .optional()
    .describe(
      "Successive traffic percentages for the new version. 100 follows the last step. Default 1, 5, 25, 50.",
    ),
  stepDuration: duration.optional().describe("Minimum duration of a step. Default 1m."),
  stepRequests: atLeast(1)
    .optional()
    .describe(
      "Minimum number of requests that the new version must serve in a step. Small samples can miss failures: a version that fails 1 in 50 requests may pass 100 in a row. Default 100.",
    ),
  cookie: nonEmpty
    .optional()
    .describe(
      "Name of a sticky-session cookie. A client stays on its version as long as that version's share does not shrink. Clients without the cookie receive one. Default: each request is assigned randomly.",
    ),
}).check(across(checkRollout));
export type RolloutSpec = z.infer<typeof rolloutSpec>;

export const rolloutSchema = {
  spec: rolloutSpec,
  description:
    "Shifts requests from one version of a service to the next in steps. It rolls back at once if the new version fails more often or is slower. It applies to HTTP routes that lead to `from` or to its whole service, and overrides their weights between the two versions. Routes that lead only to `to` are unchanged. `meshctl rollout` shows, pauses, promotes and aborts it.",
  example: "rollout.yaml",
};
