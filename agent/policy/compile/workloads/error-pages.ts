// Compiles a workload's ErrorPages into one list, with the most specific pages first.

import type { OperationMatch } from "#agent/policy/authorization-rules.ts";
import type { PolicyScope } from "#agent/policy/policy-scope.ts";
import type { FilterInputs } from "./filter-inputs.ts";
import { compileSelection, selectPolicies } from "./selected-policies.ts";

interface ErrorPage {
  /** The resource, as `NAMESPACE/NAME`. */
  readonly name: string;
  readonly scope: PolicyScope;
  /** Empty: all requests. */
  readonly to: readonly OperationMatch[];
  readonly statuses: readonly number[];
  readonly contentType: string;
  readonly body: string;
  readonly interceptsErrors: boolean;
}

declare module "../../local-workload.ts" {
  interface FilterConfigs {
    readonly errorPages?: readonly ErrorPage[] | undefined;
  }
}

export function compileErrorPages(inputs: FilterInputs): ErrorPage[] | undefined {
  const { sources, mesh } = inputs;
  const rank = ({ namespace, spec }: (typeof sources.ErrorPage)[number]): number =>
    (namespace === mesh.rootNamespace ? 3 : 0) + (spec.targetRefs ? 0 : spec.selector ? 1 : 2);
  const sorted = sources.ErrorPage.toSorted((a, b) => rank(a) - rank(b));
  const pages = selectPolicies(sorted, inputs).flatMap(({ name, scope, spec }) =>
    spec.pages.map((page) => ({
      name,
      scope,
      to: compileSelection(page.to, inputs),
      statuses: page.statuses ?? [502, 503, 504],
      contentType: page.contentType ?? "text/html; charset=utf-8",
      body: page.body,
      interceptsErrors: page.interceptErrors === true,
    })),
  );
  pages.sort((a, b) => Number(a.to.length === 0) - Number(b.to.length === 0));
  return pages.length === 0 ? undefined : pages;
}
