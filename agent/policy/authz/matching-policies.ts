// Finds the policies of a list that match a call. The rules of all its policies share one index.
import type { AuthorizationRule, AuthorizationRules } from "#agent/policy/authorization-rules.ts";
import { type ListIndex, ListIndexer } from "#agent/policy/match/list-index/list-index.ts";
import { matchingSteps } from "#agent/policy/match/matching-steps.ts";
import { isInScope } from "#agent/policy/policy-scope.ts";
import type { AuthzInput } from "./attributes.ts";
import { type Action, ruleMatches } from "./clauses.ts";
import { ruleConditions } from "./rule-conditions.ts";

type Policies = readonly AuthorizationRules[];

/** Returns the first policy that applies to the call and has a matching rule. */
export function firstMatchingPolicy(
  policies: Policies,
  input: AuthzInput,
  action: Action,
): AuthorizationRules | undefined {
  if (policies.length === 0) return undefined;
  const rules = indexedRulesOf(policies);
  return findMatch(rules, rules.index.first(input), input, action)?.policy;
}

/** Returns all such policies, in order. */
export function matchingPolicies(policies: Policies, input: AuthzInput, action: Action): Policies {
  if (policies.length === 0) return policies;
  const rules = indexedRulesOf(policies);
  const matching: AuthorizationRules[] = [];
  let owner = findMatch(rules, rules.index.first(input), input, action);
  while (owner !== undefined) {
    matching.push(owner.policy);
    owner = findMatch(rules, rules.index.next(owner.lastRule), input, action);
  }
  return matching;
}

export const appliesTo = (
  policy: AuthorizationRules,
  { destination, request, serverName }: AuthzInput,
): boolean => isInScope(policy, destination, request?.authority ?? serverName);

function findMatch(
  { index, owners }: IndexedRules,
  firstCandidate: number,
  input: AuthzInput,
  action: Action,
): Owner | undefined {
  for (let at = firstCandidate; at < owners.length; ) {
    const owner = owners[at] as Owner;
    if (!appliesTo(owner.policy, input)) at = index.next(owner.lastRule);
    for (; at <= owner.lastRule; at = index.next(at))
      if (ruleMatches(index.items[at] as AuthorizationRule, input, action)) return owner;
  }
  return undefined;
}

interface Owner {
  readonly policy: AuthorizationRules;
  /** A position in the index. */
  readonly lastRule: number;
}

interface IndexedRules {
  readonly index: ListIndex<AuthorizationRule, AuthzInput>;
  /** By position in the index. */
  readonly owners: readonly Owner[];
}

/**
 * No queue bounds the checks of connections, and a snapshot checks all open ones at once. So after
 * a build, other lists are scanned until the thread has matched for as many steps as the build took.
 */
let nextBuildAtSteps = 0;
const indexer = new ListIndexer(ruleConditions, {
  isAvailable: () => matchingSteps.total >= nextBuildAtSteps,
  spend(steps) {
    nextBuildAtSteps = Math.max(nextBuildAtSteps, matchingSteps.total) + steps;
  },
});
const indexedRules = new WeakMap<Policies, IndexedRules>();

const indexedRulesOf = (policies: Policies): IndexedRules =>
  indexedRules.get(policies) ?? indexRules(policies);

function indexRules(policies: Policies): IndexedRules {
  const owners: Owner[] = [];
  for (const policy of policies) {
    const owner = { policy, lastRule: owners.length + policy.rules.length - 1 };
    while (owners.length <= owner.lastRule) owners.push(owner);
  }
  const indexed = { index: indexer.index(policies.flatMap(({ rules }) => rules)), owners };
  indexedRules.set(policies, indexed);
  return indexed;
}
