// The input of an explanation, and three-valued rule matching. A recorded call may lack values that
// were too long or looked like secrets. A rule that depends on such a value has the outcome
// "unknown".

import type {
  AuthorizationRule,
  ConditionMatch,
  OperationMatch,
  SourceMatch,
} from "../authorization-rules.ts";
import type { AuthzInput } from "../authz/attributes.ts";
import { type Action, AUTHORITY, type RulePart, ruleMiss } from "../authz/clauses.ts";
import { FORWARDED_FOR } from "../authz/client-address.ts";
import { claimName } from "../authz/recorded-claims.ts";
import type { LocalWorkload } from "../local-workload.ts";

/** The called workload, as compiled. */
export type CalledWorkload = Pick<
  LocalWorkload,
  "name" | "namespace" | "identity" | "labels" | "authorization" | "rateLimits"
>;

export interface ExplainInput extends AuthzInput {
  /** Canonical host of the target service. */
  readonly service?: string | undefined;
  /** Lower-case header names, PATH and AUTHORITY, whose values were not recorded. */
  readonly notKept: ReadonlySet<string>;
  /** Offer a new ALLOW rule for this call alone, rather than the smallest edit, which may admit a rule's other callers too. */
  readonly wantsOwnRule?: boolean | undefined;
}

export const PATH = ":path";
export const ALL_IS_KNOWN: ReadonlySet<string> = new Set();

export type RuleOutcome =
  | { readonly is: "match" }
  | { readonly is: "no_match"; readonly part: RulePart }
  | { readonly is: "unknown" };

export function ruleOutcome(
  rule: AuthorizationRule,
  input: ExplainInput,
  action: Action,
): RuleOutcome {
  const { notKept } = input;
  const isUnsure = notKept.size > 0 && dependsOn(rule, notKept);
  // Removing clauses only widens a rule, so a rule that fails without them also fails with them.
  const part = ruleMiss(isUnsure ? without(rule, notKept) : rule, input, action);
  if (part !== undefined) return { is: "no_match", part };
  return { is: isUnsure ? "unknown" : "match" };
}

type Names = ReadonlySet<string>;

const dependsOn = ({ from, to, when }: AuthorizationRule, notKept: Names): boolean =>
  from.some((source) => dependsOnForwarded(source, notKept)) ||
  to.some((operation) => unrecordedField(operation, notKept) !== undefined) ||
  when.some((condition) => isUnrecorded(condition, notKept));

const dependsOnForwarded = ({ remoteIpBlocks, notRemoteIpBlocks }: SourceMatch, notKept: Names) =>
  (remoteIpBlocks ?? notRemoteIpBlocks) !== undefined && notKept.has(FORWARDED_FOR);

const without = ({ from, to, when }: AuthorizationRule, notKept: Names): AuthorizationRule => ({
  from: from.map((source) =>
    dependsOnForwarded(source, notKept)
      ? { ...source, remoteIpBlocks: undefined, notRemoteIpBlocks: undefined }
      : source,
  ),
  to: to.map((operation) => ({
    ...operation,
    ...(notKept.has(PATH) ? { paths: undefined, notPaths: undefined } : {}),
    ...(notKept.has(AUTHORITY) ? { hosts: undefined, notHosts: undefined } : {}),
  })),
  when: when.filter((condition) => !isUnrecorded(condition, notKept)),
});

const FIELDS = [
  ["paths", PATH],
  ["notPaths", PATH],
  ["hosts", AUTHORITY],
  ["notHosts", AUTHORITY],
] as const;

/** Returns the operation's first field that depends on an unrecorded value. */
export const unrecordedField = (
  operation: OperationMatch,
  notKept: Names,
): (typeof FIELDS)[number][0] | undefined =>
  FIELDS.find(([name, of]) => operation[name] !== undefined && notKept.has(of))?.[0];

export const isUnrecorded = ({ key }: ConditionMatch, notKept: Names): boolean =>
  (key.is === "header" && notKept.has(key.name)) ||
  (key.is === "claim" && notKept.has(claimName(key.path))) ||
  (key.is === "remote.ip" && notKept.has(FORWARDED_FOR));
