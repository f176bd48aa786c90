// Compiles a workload's BodyLimits. All of them apply, so a namespace cannot lift an admin's limit.

import { quantityBytes } from "#agent/api/schema/quantity.ts";
import type { OperationMatch } from "#agent/policy/authorization-rules.ts";
import type { PolicyScope } from "#agent/policy/policy-scope.ts";
import { compileOperation } from "./authorization.ts";
import type { FilterInputs } from "./filter-inputs.ts";
import { policyScopeOf } from "./policy-targets.ts";

interface BodyLimit {
  /** `NAMESPACE/NAME`. */
  readonly name: string;
  readonly scope: PolicyScope;
  /** The first match applies, and the last rule matches all requests. No `bytesMax`: unlimited. */
  readonly rules: readonly { readonly to: readonly OperationMatch[]; readonly bytesMax?: number }[];
}

declare module "../../local-workload.ts" {
  interface FilterConfigs {
    readonly bodyLimits?: readonly BodyLimit[] | undefined;
  }
}

export function compileBodyLimits(inputs: FilterInputs): BodyLimit[] | undefined {
  const { workload, target, undeclared, sources, mesh, problems, ignoresTrailingSlash } = inputs;
  const limits = sources.BodyLimit.flatMap((policy) => {
    const scope = policyScopeOf(policy, target, mesh.rootNamespace);
    if (scope === undefined) return [];
    const { namespace, name, title, spec } = policy;
    problems.work?.spendOn(spec);
    if (undeclared !== "")
      problems.warn(
        title,
        "spec.maxSize",
        `does not apply to connections that do not begin with HTTP at ${undeclared} of ${workload.namespace}/${workload.name}: declare \`protocol: HTTP\` there`,
      );
    const rules = [...(spec.rules ?? []), { to: [], maxSize: spec.maxSize ?? "1Mi" }].map(
      ({ to, maxSize }) => ({
        to: to.map(({ operation }) => compileOperation(operation, ignoresTrailingSlash)),
        ...(maxSize !== "unlimited" && { bytesMax: quantityBytes(maxSize) ?? 0 }),
      }),
    );
    return { name: `${namespace}/${name}`, scope, rules };
  });
  return limits.length === 0 ? undefined : limits;
}
