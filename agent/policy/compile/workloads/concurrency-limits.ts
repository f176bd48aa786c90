// Selects and compiles a workload's ConcurrencyLimit. Only one applies: the workload's namespace
// beats the root namespace, and within a namespace a selector beats none.

import type { ConcurrencyLimitSpec } from "#agent/api/ironmesh/concurrency-limit.ts";
import { milliseconds } from "#agent/api/schema/duration.ts";
import type { Rule } from "#agent/policy/compile/inputs/rule.ts";
import { principals } from "./authorization.ts";
import type { FilterInputs } from "./filter-inputs.ts";
import { selectsWorkload } from "./rate-limits.ts";

declare module "../../local-workload.ts" {
  interface FilterConfigs {
    readonly concurrencyLimit?: ConcurrencyLimit | undefined;
  }
}

/** Limits the workload's concurrent requests and queues the excess fairly. */
interface ConcurrencyLimit {
  /** `NAMESPACE/NAME`. */
  readonly name: string;
  /** Absent: adaptive. */
  readonly maxRequests?: number | undefined;
  /** Queue length per client. */
  readonly queueRequests: number;
  readonly queueMs: number;
  /** The first entry that matches a client applies. Other clients have weight 1. */
  readonly weights: readonly { readonly principals: readonly string[]; readonly weight: number }[];
  /**
   * The first slot of the workload's block, and of each block in which clients are counted
   * (agent/resilience/fair-shares.ts).
   */
  readonly slot: number;
  readonly callerSlots: readonly number[];
}

/** Number of slot blocks that clients are counted in. Two clients may collide in one block. */
const CALLER_BLOCKS = 61;
const QUEUE_REQUESTS = 100;

export function compileConcurrencyLimit({
  workload,
  sources,
  mesh,
  slots,
  problems,
}: FilterInputs): ConcurrencyLimit | undefined {
  const rankOf = ({ namespace, spec }: Rule<ConcurrencyLimitSpec>): number =>
    (namespace === workload.namespace ? 0 : 2) + (spec.selector === undefined ? 1 : 0);
  const [first, second] = sources.ConcurrencyLimit.filter((one) =>
    selectsWorkload(one, workload, mesh.rootNamespace),
  ).sort((a, b) => rankOf(a) - rankOf(b));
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
  return {
    name: `${first.namespace}/${first.name}`,
    ...(maxRequests === undefined ? {} : { maxRequests }),
    queueRequests: queue?.maxRequests ?? QUEUE_REQUESTS,
    queueMs: milliseconds(queue?.timeout, 1_000),
    weights: weights.map(({ weight, principals: named }) => ({
      weight,
      principals: principals(named, { ...mesh, namespace: first.namespace }) ?? [],
    })),
    slot,
    callerSlots,
  };
}
