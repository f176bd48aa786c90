// The input of an explanation, and three-valued rule matching. A recorded call may lack values that
// were too long or looked like secrets. A rule that depends on such a value has the outcome
// "unknown".

import type {
  AuthorizationRule,
  ConditionMatch,
  OperationMatch,
  SourceMatch,
} from "#agent/policy/authorization-rules.ts";
import type { AuthzInput } from "#agent/policy/authz/attributes.ts";
import { type Action, AUTHORITY, type RulePart, ruleMiss } from "#agent/policy/authz/clauses.ts";
import { FORWARDED_FOR } from "#agent/policy/authz/client-address.ts";
import { claimName } from "#agent/policy/authz/recorded-claims.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";

/** The called workload, as compiled. */
export type CalledWorkload = Pick<
  LocalWorkload,
  "name" | "namespace" | "identity" | "labels" | "authorization" | "rateLimits"
>;

export interface ExplainInput extends AuthzInput {
  /** Canonical host of the target service. */
  readonly service?: string | undefined;
  /** Lower-case header names, PATH and AUTHORITY, whose values were not recorded. */
  readonly notRecorded: ReadonlySet<string>;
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
  const { notRecorded } = input;
  const isUnsure = notRecorded.size > 0 && dependsOn(rule, notRecorded);
  // Removing clauses only widens a rule, so a rule that fails without them also fails with them.
  const part = ruleMiss(isUnsure ? without(rule, notRecorded) : rule, input, action);
  if (part !== undefined) return { is: "no_match", part };
  return { is: isUnsure ? "unknown" : "match" };
}

type Names = ReadonlySet<string>;

const dependsOn = ({ from, to, when }: AuthorizationRule, notRecorded: Names): boolean =>
  from.some((source) => dependsOnForwarded(source, notRecorded)) ||
  to.some((operation) => unrecordedField(operation, notRecorded) !== undefined) ||
  when.some((condition) => isUnrecorded(condition, notRecorded));

const dependsOnForwarded = (
  { remoteIpBlocks, notRemoteIpBlocks }: SourceMatch,
  notRecorded: Names,
) => (remoteIpBlocks ?? notRemoteIpBlocks) !== undefined && notRecorded.has(FORWARDED_FOR);

const without = ({ from, to, when }: AuthorizationRule, notRecorded: Names): AuthorizationRule => ({
  from: from.map((source) =>
    dependsOnForwarded(source, notRecorded)
      ? { ...source, remoteIpBlocks: undefined, notRemoteIpBlocks: undefined }
      : source,
  ),
  to: to.map((operation) => ({
    ...operation,
    ...(notRecorded.has(PATH) ? { paths: undefined, notPaths: undefined } : {}),
    ...(notRecorded.has(AUTHORITY) ? { hosts: undefined, notHosts: undefined } : {}),
  })),
  when: when.filter((condition) => !isUnrecorded(condition, notRecorded)),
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
  notRecorded: Names,
): (typeof FIELDS)[number][0] | undefined =>
  FIELDS.find(([name, of]) => operation[name] !== undefined && notRecorded.has(of))?.[0];

export const isUnrecorded = ({ key }: ConditionMatch, notRecorded: Names): boolean =>
  (key.is === "header" && notRecorded.has(key.name)) ||
  (key.is === "claim" && notRecorded.has(claimName(key.path))) ||
  (key.is === "remote.ip" && notRecorded.has(FORWARDED_FOR));
