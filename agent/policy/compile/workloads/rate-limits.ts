// Compiles a workload's RateLimits: those in its namespace or the root namespace that select it, by
// name. All of them apply and none overrides another, because each author relies on their limit.

import type { RateLimitSpec } from "../../../api/ironmesh/rate-limit.ts";
import { parseDuration } from "../../../api/schema/duration.ts";
import type { RateLimit } from "../../local-workload.ts";
import type { Labels } from "../../match/labels.ts";
import { labelsMatch } from "../../match/labels.ts";
import type { SlotDraft } from "../inputs/allocators.ts";
import type { ProblemList, Rule } from "../inputs/rule.ts";
import { compileOperation } from "./authorization.ts";

interface Deps {
  readonly rootNamespace: string;
  readonly slots: SlotDraft;
  readonly problems: ProblemList;
  /** Paths are matched as in policies (authorization.ts). */
  readonly ignoresTrailingSlash: boolean;
  /** The workload's ports without a declared protocol, as text. Empty: none. */
  readonly undeclared: string;
}

interface Limited {
  readonly name: string;
  readonly namespace: string;
  readonly labels: Labels;
}

export const compileRateLimits = (
  policies: readonly Rule<RateLimitSpec>[],
  workload: Limited,
  deps: Deps,
): RateLimit[] =>
  policies
    .filter(
      ({ namespace, spec }) =>
        (namespace === workload.namespace || namespace === deps.rootNamespace) &&
        labelsMatch(spec.selector?.matchLabels ?? {}, workload.labels),
    )
    .flatMap((policy) => {
      if (deps.undeclared !== "")
        deps.problems.warn(
          policy.title,
          "spec.limits",
          `do not apply to connections that do not begin with HTTP at ${deps.undeclared} of ${workload.namespace}/${workload.name}: declare \`protocol: HTTP\` there`,
        );
      return policy.spec.limits.map((limit) => compileLimit(policy, limit, workload, deps));
    });

function compileLimit(
  policy: Rule<RateLimitSpec>,
  limit: RateLimitSpec["limits"][number],
  workload: Limited,
  { slots, problems, ignoresTrailingSlash }: Deps,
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
