// The steps that the compilers of HTTP filters share: selects the policies of a workload, and
// compiles their selection of requests. lookup/selected-requests.ts matches the result.
import type { OperationMatch } from "#agent/policy/authorization-rules.ts";
import type { Rule } from "#agent/policy/compile/inputs/rule.ts";
import type { PolicyScope } from "#agent/policy/policy-scope.ts";
import { compileOperation } from "./authorization.ts";
import type { FilterInputs } from "./filter-inputs.ts";
import { type Policy, policyScopeOf } from "./policy-targets.ts";

interface SelectedPolicy<Spec> {
  /** `NAMESPACE/NAME`. */
  readonly name: string;
  readonly title: string;
  readonly scope: PolicyScope;
  readonly spec: Spec;
}

/**
 * Returns those of `policies` whose `selector` or `targetRefs` applies to the workload, in their
 * order. Counts them towards the compiler's limit of work.
 */
export function selectPolicies<Spec extends Policy["spec"]>(
  policies: readonly Rule<Spec>[],
  { target, mesh, problems }: FilterInputs,
): SelectedPolicy<Spec>[] {
  return policies.flatMap((policy) => {
    const scope = policyScopeOf(policy, target, mesh.rootNamespace);
    if (scope === undefined) return [];
    const { namespace, name, title, spec } = policy;
    problems.work?.spendOn(spec);
    return { name: `${namespace}/${name}`, title, scope, spec };
  });
}

/** Compiles a field `to`. The result is empty if that is absent, which selects all requests. */
export const compileSelection = (
  to: readonly { readonly operation: Parameters<typeof compileOperation>[0] }[] | undefined,
  { ignoresTrailingSlash }: FilterInputs,
): OperationMatch[] =>
  (to ?? []).map(({ operation }) => compileOperation(operation, ignoresTrailingSlash));
