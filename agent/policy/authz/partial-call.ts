// Authorizes a call of which some attributes are unknown, for explanations and replays
// (docs/design/policies.md). The enforcing matchers decide each clause whose attribute is known.
// The enforcing decide() then runs on the best and the worst case of the other clauses. The verdict
// is known if both agree.
import type {
  Authorization,
  AuthorizationRule,
  AuthorizationRules,
  ConditionMatch,
  OperationMatch,
  Patterns,
  SourceMatch,
} from "#agent/policy/authorization-rules.ts";
import type { ExtAuthzProvider } from "#agent/policy/ext-authz-provider.ts";
import { isInScope, type PolicyScope } from "#agent/policy/policy-scope.ts";
import type { AuthzInput } from "./attributes.ts";
import { decide, type Verdict } from "./authorize.ts";
import {
  type Action,
  AUTHORITY,
  conditionMatches,
  isDropped,
  operationMatches,
  ruleMatches,
  sourceMatches,
  sourcesFor,
} from "./clauses.ts";
import { and, every, not, some, type Truth } from "./truth.ts";

export type Attribute = ConditionMatch["key"] | { readonly is: "method" } | { readonly is: "path" };

/** Without these methods, every attribute is known. */
export interface PartialCall extends AuthzInput {
  /** Names the attribute if its value is unknown, such as `the header x-api-key`. */
  missing?(attribute: Attribute): string | undefined;
  /** Replaces the path matcher if only a template of the path is known. See operationMatches() for `restricts`. */
  matchesPath?(pattern: string, restricts: boolean): Truth;
  /** Omits rules that cannot match, to save time. */
  candidates?(rules: readonly AuthorizationRule[]): readonly AuthorizationRule[];
}

export interface EvaluatedPolicy {
  readonly policy: AuthorizationRules;
  readonly applies: Truth;
  /** Whether the policy applies and one of its rules matches. */
  readonly truth: Truth;
  readonly unknownRules: readonly AuthorizationRule[];
}

export interface EvaluatedPolicies {
  readonly deny: readonly EvaluatedPolicy[];
  readonly allow: readonly EvaluatedPolicy[];
  readonly extAuthz: readonly {
    provider: ExtAuthzProvider;
    policies: readonly EvaluatedPolicy[];
  }[];
}

export const evaluateAuthorization = (
  { deny, allow, extAuthz = [] }: Authorization,
  call: PartialCall,
): EvaluatedPolicies => ({
  deny: evaluatePolicies(deny, call, "deny"),
  allow: evaluatePolicies(allow, call, "allow"),
  extAuthz: extAuthz.map(({ provider, policies }) => ({
    provider,
    policies: evaluatePolicies(policies, call, "deny"),
  })),
});

/** Omits the policies that certainly do not apply. */
export function evaluatePolicies(
  policies: readonly AuthorizationRules[],
  call: PartialCall,
  action: Action,
): EvaluatedPolicy[] {
  const evaluated: EvaluatedPolicy[] = [];
  for (const policy of policies) {
    const applies = scopeTruth(policy, call);
    if (applies === false) continue;
    const unknownRules: AuthorizationRule[] = [];
    const matches = some(call.candidates?.(policy.rules) ?? policy.rules, (rule) => {
      const truth = ruleTruth(rule, call, action);
      if (typeof truth === "string") unknownRules.push(rule);
      return truth;
    });
    evaluated.push({ policy, applies, truth: and(applies, matches), unknownRules });
  }
  return evaluated;
}

/** In the best case every unknown value favours the call, and in the worst case none does. */
export function decideCase(
  { deny, allow, extAuthz }: EvaluatedPolicies,
  call: PartialCall,
  which: "best" | "worst",
): Verdict {
  const isBest = which === "best";
  const custom = extAuthz.map((check) => ({ ...check, policies: assume(check.policies, !isBest) }));
  return decide(
    { deny: assume(deny, !isBest), allow: assume(allow, isBest), extAuthz: custom },
    call,
    (policies) => policies.find(({ rules }) => rules === MATCH_ALL),
  );
}

const MATCH_ALL: readonly AuthorizationRule[] = [{ from: [], to: [], when: [] }];

const assume = (policies: readonly EvaluatedPolicy[], unknownMatches: boolean) =>
  policies
    // An ALLOW policy that does not match is at best out of scope.
    .filter(({ applies, truth }) => applies === true || truth !== false || !unknownMatches)
    .map(({ policy: { policy }, truth }) => ({
      policy,
      rules: truth === true || (truth !== false && unknownMatches) ? MATCH_ALL : [],
    }));

export const anyMatches = (policies: readonly EvaluatedPolicy[]): Truth =>
  some(policies, ({ truth }) => truth);

/** Names an attribute that makes the best and the worst case differ. */
export const findUnknown = ({ deny, allow, extAuthz }: EvaluatedPolicies): string | undefined =>
  [deny, allow, ...extAuthz.map(({ policies }) => policies)]
    .map(anyMatches)
    .concat(allow.map(({ applies }) => applies))
    .find((truth) => typeof truth === "string");

export function scopeTruth(policy: PolicyScope, call: PartialCall): Truth {
  const { destination, request, serverName } = call;
  return policy.clients && call.missing?.(request ? HOST : { is: "connection.sni" })
    ? "the host"
    : isInScope(policy, destination, request?.authority ?? serverName);
}

export function ruleTruth(rule: AuthorizationRule, call: PartialCall, action: Action): Truth {
  if (call.missing === undefined) return ruleMatches(rule, call, action);
  const from =
    !isDropped(rule, call, action) && alternativesTruth(sourcesFor(rule, call, action), call);
  const to = from !== false && alternativesTruth(rule.to, call, action);
  if (to === false) return false;
  const when = every(rule.when, (condition) => conditionTruth(condition, call, action));
  return and(and(from, to), when);
}

/** An entry of a rule's `from` or `to`. */
export type Alternative = SourceMatch & OperationMatch;

export const alternativesTruth = (
  alternatives: readonly Alternative[],
  call: PartialCall,
  action?: Action,
): Truth =>
  alternatives.length === 0 ||
  some(alternatives, (match) =>
    every(splitClauses(match), (clause) => clauseTruth(clause, call, action)),
  );

export const conditionTruth = (
  condition: ConditionMatch,
  call: PartialCall,
  action: Action,
): Truth => call.missing?.(condition.key) ?? conditionMatches(condition, call, action);

export function clauseTruth({ reads, match }: Clause, call: PartialCall, action?: Action): Truth {
  if (reads.is !== "path" || call.request === undefined || call.matchesPath === undefined)
    return (
      call.missing?.(reads) ?? (sourceMatches(match, call) && operationMatches(match, call, action))
    );
  const patterns: Patterns = match.paths ?? match.notPaths ?? [];
  const restricts = action === (match.paths === undefined ? "allow" : "deny");
  const isListed = some(patterns, (pattern) => call.matchesPath?.(pattern, restricts) ?? false);
  return match.paths === undefined ? not(isListed) : isListed;
}

const HOST = { is: "header", name: AUTHORITY } as const;

/** The attribute that each clause reads. A new clause does not compile without an entry. */
const READS: Record<keyof Alternative, Attribute> = {
  principals: { is: "source.principal" },
  notPrincipals: { is: "source.principal" },
  namespaces: { is: "source.namespace" },
  notNamespaces: { is: "source.namespace" },
  serviceAccounts: { is: "source.serviceAccount" },
  notServiceAccounts: { is: "source.serviceAccount" },
  trustDomains: { is: "source.trustDomain" },
  notTrustDomains: { is: "source.trustDomain" },
  ipBlocks: { is: "source.ip" },
  notIpBlocks: { is: "source.ip" },
  remoteIpBlocks: { is: "remote.ip" },
  notRemoteIpBlocks: { is: "remote.ip" },
  requestPrincipals: { is: "request.auth.principal" },
  notRequestPrincipals: { is: "request.auth.principal" },
  ports: { is: "destination.port" },
  notPorts: { is: "destination.port" },
  methods: { is: "method" },
  notMethods: { is: "method" },
  hosts: HOST,
  notHosts: HOST,
  paths: { is: "path" },
  notPaths: { is: "path" },
};

interface Clause {
  readonly name: keyof Alternative;
  readonly reads: Attribute;
  /** Has only the field `name`. */
  readonly match: Alternative;
}
const splitMatches = new WeakMap<Alternative, readonly Clause[]>();

export function splitClauses(match: Alternative): readonly Clause[] {
  const known = splitMatches.get(match);
  if (known !== undefined) return known;
  const clauses = (Object.keys(READS) as (keyof Alternative)[])
    .filter((name) => match[name] !== undefined)
    .map((name) => ({ name, reads: READS[name], match: { [name]: match[name] } }));
  splitMatches.set(match, clauses);
  return clauses;
}
