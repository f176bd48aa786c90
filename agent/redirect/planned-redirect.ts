// The redirect plan for a snapshot. Endpoints of packed services are listed only while a kernel
// update needs them (docs/design/config-push.md).
import { err, ok, type Result } from "#agent/base/result.ts";
import { changedParts, wholeSnapshot } from "#agent/policy/lookup/snapshot-parts.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { isSameButEndpoints } from "./guard/apply.ts";
import type { RedirectInput } from "./plan/input.ts";
import { planRedirect, type RedirectPlan } from "./plan/plan.ts";
import { endpointPairsOf } from "./redirect-input.ts";

/** The arguments for applyGuarded(). */
interface PlanChange {
  readonly plan: RedirectPlan;
  readonly known: RedirectPlan | undefined;
}

export class PlannedRedirect {
  /** Without the endpoints of the snapshot's parts. No rule depends on those. */
  readonly rules: RedirectPlan;
  readonly #input: RedirectInput;
  readonly #snapshot: Snapshot;
  readonly #workloads: RedirectInput["workloads"];

  /**
   * `workloads` are the originals from redirectInputOf(). In `input`, their open ports may have
   * been closed for an old kernel.
   */
  static of(
    input: RedirectInput,
    snapshot: Snapshot,
    workloads = input.workloads,
  ): Result<PlannedRedirect, string> {
    const rules = planOf(input);
    return rules.ok ? ok(new PlannedRedirect(rules.value, input, snapshot, workloads)) : rules;
  }

  private constructor(
    rules: RedirectPlan,
    input: RedirectInput,
    snapshot: Snapshot,
    workloads: RedirectInput["workloads"],
  ) {
    this.rules = rules;
    this.#input = input;
    this.#snapshot = snapshot;
    this.#workloads = workloads;
  }

  /** The plan with all endpoints. They were validated when they were applied. */
  whole(): RedirectPlan {
    const plan = this.#withEndpointsOf(wholeSnapshot(this.#snapshot));
    return plan.ok ? plan.value : this.rules;
  }

  isSameAs(other: PlannedRedirect | undefined): boolean {
    return (
      other !== undefined &&
      this.#snapshot.parts?.table === other.#snapshot.parts?.table &&
      JSON.stringify(this.rules) === JSON.stringify(other.rules)
    );
  }

  /**
   * If only endpoints differ, both plans omit the unchanged ones. `before` is the plan in the
   * kernel, or undefined if unknown.
   */
  changeFrom(before: PlannedRedirect | undefined): Result<PlanChange, string> {
    const isAlike =
      before !== undefined &&
      isSameButEndpoints(before.rules, this.rules) &&
      before.#localKey === this.#localKey;
    const [old, now] = (isAlike ? changedParts(before.#snapshot, this.#snapshot) : undefined) ?? [];
    const plan = this.#withEndpointsOf(now ?? wholeSnapshot(this.#snapshot));
    if (!plan.ok) return plan;
    const known = before && old && before.#withEndpointsOf(old);
    if (known?.ok === false) return known;
    return ok({ plan: plan.value, known: known?.value ?? before?.whole() });
  }

  /** Everything that determines whether an unchanged endpoint is listed. */
  get #localKey(): string {
    const openPorts = this.#workloads.flatMap((workload) => workload.openPorts ?? []);
    return `${this.#snapshot.host.addresses} ${openPorts}`;
  }

  #withEndpointsOf(opened: Snapshot): Result<RedirectPlan, string> {
    if (opened === this.#snapshot) return ok(this.rules);
    return planOf({ ...this.#input, endpoints: endpointPairsOf(opened, this.#workloads) });
  }
}

function planOf(input: RedirectInput): Result<RedirectPlan, string> {
  const plan = planRedirect(input);
  return plan.ok ? plan : err(plan.error.map((p) => `${p.path}: ${p.reason}`).join("; "));
}
