// Compiles a workload's RateLimits: those in its namespace or the root namespace that select it, by
// name. All of them apply and none overrides another, because each author relies on their limit.

import type { RateLimitSpec } from "../../../api/ironmesh/rate-limit.ts";
import { parseDuration } from "../../../api/schema/duration.ts";
import type { RateLimit } from "../../local-workload.ts";
import { labelsMatch } from "../../match/labels.ts";
import type { Rule } from "../inputs/rule.ts";
import { compileOperation } from "./authorization.ts";
import type { FilterInputs } from "./filter-inputs.ts";

declare module "../../local-workload.ts" {
  interface FilterConfigs {
    /** A request passes only if every limit that applies to it has capacity left. */
    readonly rateLimits?: readonly RateLimit[] | undefined;
  }
}

export function compileRateLimits(inputs: FilterInputs): RateLimit[] | undefined {
  const { workload, undeclared, sources, mesh, problems } = inputs;
  const limits = sources.RateLimit.filter(
    ({ namespace, spec }) =>
      (namespace === workload.namespace || namespace === mesh.rootNamespace) &&
      labelsMatch(spec.selector?.matchLabels ?? {}, workload.labels),
  ).flatMap((policy) => {
    if (undeclared !== "")
      problems.warn(
        policy.title,
        "spec.limits",
        `do not apply to connections that do not begin with HTTP at ${undeclared} of ${workload.namespace}/${workload.name}: declare \`protocol: HTTP\` there`,
      );
    return policy.spec.limits.map((limit) => compileLimit(policy, limit, inputs));
  });
  return limits.length === 0 ? undefined : limits;
}

function compileLimit(
  policy: Rule<RateLimitSpec>,
  limit: RateLimitSpec["limits"][number],
  { workload, slots, problems, ignoresTrailingSlash }: FilterInputs,
): RateLimit {
  const { requests, burst = requests } = limit;
  const per = parseDuration(limit.per ?? "1s");
  const perMs = per.ok ? per.value : 1_000;
  const name = `${policy.namespace}/${policy.name}:${limit.name}`;
  // A bucket's level is stored in units of its own rate, so a changed rate needs a fresh bucket.
  const key = `limit|${name}|${workload.namespace}/${workload.name}|${requests}/${perMs}/${burst}`;
  const slot = slots.take(key);
  if (slot === undefined)
    problems.error(
      policy.title,
      "",
      "cannot be applied: this agent has no shared counters left; remove limits",
    );
  return {
    name,
    to: (limit.to ?? []).map(({ operation }) => compileOperation(operation, ignoresTrailingSlash)),
    byIdentity: limit.by?.identity === true,
    ...(limit.by?.address === true ? { byAddress: true } : {}),
    byHeader: limit.by?.header?.toLowerCase(),
    requests,
    perMs,
    burst,
    slot: slot ?? 0,
  };
}
