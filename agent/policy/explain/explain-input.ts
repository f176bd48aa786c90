// What an explanation is asked about: a call as far as it is known. Of one that was recorded, some values were not kept (they were too
// long, or look like secrets); a rule that hangs on one of those is neither said to match nor not to.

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

/** The workload that is called, as the compiler left it. */
export type CalledWorkload = Pick<
  LocalWorkload,
  "name" | "namespace" | "identity" | "labels" | "authorization" | "rateLimits"
>;

export interface ExplainInput extends AuthzInput {
  /** Canonical host of the service that was meant. */
  readonly service?: string | undefined;
  /** Header names (lower case), PATH and AUTHORITY, whose values somebody did not keep. */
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
  // Fewer clauses match more: what fails without them fails with them.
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

/** The first field of the operation that asks for something that was not kept. */
export const unrecordedField = (
  operation: OperationMatch,
  notKept: Names,
): (typeof FIELDS)[number][0] | undefined =>
  FIELDS.find(([name, of]) => operation[name] !== undefined && notKept.has(of))?.[0];

export const isUnrecorded = ({ key }: ConditionMatch, notKept: Names): boolean =>
  (key.is === "header" && notKept.has(key.name)) ||
  (key.is === "claim" && notKept.has(claimName(key.path))) ||
  (key.is === "remote.ip" && notKept.has(FORWARDED_FOR));
