// Selects and compiles a workload's ConcurrencyLimit. Only one applies: the workload's namespace
// beats the root namespace, and within a namespace a selector beats none.
import type { ConcurrencyLimitSpec } from "../../../api/ironmesh/concurrency-limit.ts";
import { parseDuration } from "../../../api/schema/duration.ts";
import type { ConcurrencyLimit } from "../../local-workload.ts";
import type { Labels } from "../../match/labels.ts";
import { labelsMatch } from "../../match/labels.ts";
import type { SlotDraft } from "../inputs/allocators.ts";
import type { ProblemList, Rule } from "../inputs/rule.ts";
import { principals } from "./authorization.ts";

/** Number of slot blocks that clients are counted in. Two clients may collide in one block. */
const CALLER_BLOCKS = 61;
const QUEUE_REQUESTS = 100;

interface Deps {
  readonly mesh: { readonly rootNamespace: string; readonly trustDomain: string };
  readonly slots: SlotDraft;
  readonly problems: ProblemList;
}

export function compileConcurrencyLimit(
  policies: readonly Rule<ConcurrencyLimitSpec>[],
  workload: { readonly name: string; readonly namespace: string; readonly labels: Labels },
  { mesh, slots, problems }: Deps,
): ConcurrencyLimit | undefined {
  const rankOf = ({ namespace, spec }: Rule<ConcurrencyLimitSpec>): number =>
    (namespace === workload.namespace ? 0 : 2) + (spec.selector === undefined ? 1 : 0);
  const [first, second] = policies
    .filter(({ namespace }) => [workload.namespace, mesh.rootNamespace].includes(namespace))
    .filter(({ spec }) => labelsMatch(spec.selector?.matchLabels ?? {}, workload.labels))
    .sort((a, b) => rankOf(a) - rankOf(b));
  if (first === undefined) return undefined;
  const owner = `${workload.namespace}/${workload.name}`;
  if (second !== undefined && rankOf(second) === rankOf(first))
    problems.warn(
      second.title,
      "spec.selector",
      `is ignored for ${owner}: ${first.title} takes precedence`,
    );
  const allocated = Array.from({ length: CALLER_BLOCKS + 1 }, (_, i) =>
    slots.take(`share|${owner}|${i}`),
  );
  const [slot, ...callerSlots] = allocated.filter((one) => one !== undefined);
  if (slot === undefined || callerSlots.length < CALLER_BLOCKS) {
    problems.error(
      first.title,
      "",
      "cannot be applied: this agent has no shared counters left; remove limits",
    );
    return undefined;
  }
  const { maxRequests, queue, weights = [] } = first.spec;
  const timeout = parseDuration(queue?.timeout ?? "1s");
  return {
    name: `${first.namespace}/${first.name}`,
    ...(maxRequests === undefined ? {} : { maxRequests }),
    queueRequests: queue?.maxRequests ?? QUEUE_REQUESTS,
    queueMs: timeout.ok ? timeout.value : 1_000,
    weights: weights.map(({ weight, principals: named }) => ({
      weight,
      principals: principals(named, { ...mesh, namespace: first.namespace }) ?? [],
    })),
    slot,
    places: callerSlots,
  };
}
