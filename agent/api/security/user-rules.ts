// Validates the parts of an AuthorizationPolicy that concern users and groups.
import type { FieldPath } from "#agent/api/empty-fields.ts";
import type { AuthorizationPolicySpec, AuthorizationRuleSpec } from "./security.ts";
import { EXPIRES, isUserPrincipal } from "./user-principals.ts";

type RuleError = readonly [path: FieldPath, reason: string];

/** `spec` has passed its schema. Paths begin at the document. */
export function userRuleErrors(
  { action = "ALLOW", rules = [] }: AuthorizationPolicySpec,
  annotations: { readonly [name: string]: string } = {},
): RuleError[] {
  const isExpiring = annotations[EXPIRES] !== undefined;
  if (action !== "ALLOW")
    return isExpiring ? [[["metadata", "annotations", EXPIRES], "is for ALLOW policies only"]] : [];
  return rules.flatMap((rule, i): RuleError[] => [
    ...unmatchableSources(rule).map(
      ([path, reason]): RuleError => [["spec", "rules", i, ...path], reason],
    ),
    ...(isExpiring && !namesOnlyUsers(rule)
      ? [[["spec", "rules", i], NOT_ONLY_USERS] as const]
      : []),
  ]);
}

const NOT_ONLY_USERS = `may match workloads, but ${EXPIRES} is only for users and groups: name those in \`principals\`, and move the other clients to another policy`;

const namesOnlyUsers = ({ from }: AuthorizationRuleSpec): boolean =>
  from?.every(({ source }) => source.principals?.every(isUserPrincipal) === true) === true;

const WORKLOAD_FIELDS = ["namespaces", "trustDomains"] as const;

function unmatchableSources({ from = [] }: AuthorizationRuleSpec): RuleError[] {
  return from.flatMap(({ source }, i) =>
    (source.principals ?? []).flatMap((principal, j): RuleError[] => {
      if (!isUserPrincipal(principal)) return [];
      const path = ["from", i, "source", "principals", j];
      if (principal.includes("*"))
        return [[path, "can never match: an ALLOW policy admits users and groups only by name"]];
      const other = WORKLOAD_FIELDS.find((name) => source[name] !== undefined);
      return other === undefined
        ? []
        : [[path, `can never match together with \`${other}\`: give it a source of its own`]];
    }),
  );
}
