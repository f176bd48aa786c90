// Traces one rule for display: the first clause that failed, its patterns, and the call's actual
// value. The output is bounded, because policies may be of any size.

import type { ClauseMiss, RuleTrace } from "#agent/api/messages/decision.ts";
import { isUserPrincipal } from "#agent/api/security/user-principals.ts";
import {
  DISPLAY_CHARS_MAX,
  LISTED_ALTERNATIVES_MAX,
  LISTED_PATTERNS_MAX,
} from "#agent/api/session/explain.ts";
import type { AuthorizationRule, ConditionMatch } from "#agent/policy/authorization-rules.ts";
import { type Action, whyDropped } from "#agent/policy/authz/clauses.ts";
import {
  type Alternative,
  type Attribute,
  alternativesTruth,
  clauseTruth,
  conditionTruth,
  ruleTruth,
  splitClauses,
} from "#agent/policy/authz/partial-call.ts";
import { partnerOf } from "#agent/policy/authz/partners.ts";
import type { Truth } from "#agent/policy/authz/truth.ts";
import { attributeValue, type ExplainInput } from "./explain-input.ts";

type Outcome = RuleTrace["outcome"];

export function outcomeOf(truth: Truth): Outcome {
  if (typeof truth === "string") return "unknown";
  return truth ? "match" : "no_match";
}

/** Reports the first part of the rule that fails, or else the first that is unknown. */
export function traceRule(
  rule: AuthorizationRule,
  path: string,
  input: ExplainInput,
  action: Action,
): RuleTrace {
  const outcome = outcomeOf(ruleTruth(rule, input, action));
  if (outcome === "match") return { path, outcome, clauses: [] };
  const dropped = whyDropped(rule, input, action);
  if (dropped !== undefined) return { path, outcome, clauses: [droppedMiss(dropped, rule, input)] };
  for (const part of ["from", "to"] as const)
    if (outcomeOf(alternativesTruth(rule[part], input, action)) === outcome)
      return { path, outcome, clauses: traceAlternatives(part, rule[part], input, action) };
  return { path, outcome, clauses: traceConditions(rule.when, outcome, input, action) };
}

function droppedMiss(
  why: ReturnType<typeof whyDropped>,
  { from, expiresAtMs = 0 }: AuthorizationRule,
  { caller }: ExplainInput,
): ClauseMiss {
  if (why === "needs_http") return clauseMiss("", ["HTTP conditions"], "no HTTP");
  if (why === "expired")
    return clauseMiss("", [`an expiry at ${new Date(expiresAtMs).toISOString()}`], "come after it");
  if (why === "unnamed_partner")
    return clauseMiss("from", ["no source that names the partner"], caller.identity ?? "");
  const named = from.flatMap(({ principals = [] }) => principals.filter(isUserPrincipal));
  const names = [caller.identity, ...(caller.groups ?? [])].join(", ");
  return clauseMiss("from", named.length > 0 ? named : ["no user or group by name"], names);
}

/** For each source or operation, reports the first clause that fails, or else is unknown. */
const traceAlternatives = (
  part: "from" | "to",
  alternatives: readonly Alternative[],
  input: ExplainInput,
  action: Action,
): ClauseMiss[] =>
  alternatives.slice(0, LISTED_ALTERNATIVES_MAX).flatMap((match, i) => {
    const open = splitClauses(match).filter(
      (clause) => clauseTruth(clause, input, action) !== true,
    );
    const first = open.find((clause) => clauseTruth(clause, input, action) === false) ?? open[0];
    if (first === undefined) return [];
    const path = `${part}[${i}].${part === "from" ? "source" : "operation"}.${first.name}`;
    return clauseMiss(path, match[first.name] ?? [], actualValueOf(first.reads, input));
  });

function traceConditions(
  when: readonly ConditionMatch[],
  outcome: Outcome,
  input: ExplainInput,
  action: Action,
): ClauseMiss[] {
  for (const [i, condition] of when.entries()) {
    if (outcomeOf(conditionTruth(condition, input, action)) !== outcome) continue;
    const positive = conditionTruth({ ...condition, notValues: undefined }, input, action);
    const clause = condition.values !== undefined && positive !== true ? "values" : "notValues";
    const path = `when[${i}].${clause} of ${keyText(condition.key)}`;
    return [clauseMiss(path, condition[clause] ?? [], actualValueOf(condition.key, input))];
  }
  return [];
}

function keyText(key: ConditionMatch["key"]): string {
  if (key.is === "claim") return key.key;
  return key.is === "header" ? `request.headers[${key.name}]` : key.is;
}

function actualValueOf(key: Attribute, input: ExplainInput): string {
  if (input.missing?.(key) !== undefined) return "a value that was not recorded";
  const lines = key.is === "header" ? (input.request?.headerValues(key.name) ?? []) : [];
  if (lines.length > 1) return `${lines.length} lines: ${lines.join(" and ")}`;
  const value = attributeValue(key, input);
  const isThere = value !== undefined && (value !== "" || key.is === "header");
  if (isThere) return value;
  const isLocalName = key.is === "source.namespace" || key.is === "source.serviceAccount";
  if (isLocalName && partnerOf(input) !== undefined)
    return "a partner's identity, and this field means the mesh's own";
  return key.is === "claim" && input.request?.user === undefined
    ? ABSENT_TEXTS["request.auth.principal"]
    : ABSENT_TEXTS[key.is];
}

/** Placeholder texts for a value that the call does not have. */
const ABSENT_TEXTS: Readonly<Record<Attribute["is"], string>> = {
  method: "no method",
  path: "no path",
  header: "no such header",
  "source.ip": "no known address",
  "remote.ip": "no known address",
  "source.principal": "no identity",
  "source.namespace": "no identity",
  "source.serviceAccount": "no identity",
  "source.trustDomain": "no identity",
  "destination.ip": "no known address",
  "destination.port": "no port",
  "connection.sni": "no server name",
  "request.auth.principal": "no valid token",
  claim: "no such claim",
};

const clauseMiss = (
  path: string,
  patterns: readonly (string | number)[],
  actual: string,
): ClauseMiss => ({
  path,
  patterns: patterns.slice(0, LISTED_PATTERNS_MAX).map((pattern) => clipped(String(pattern))),
  omitted: Math.max(0, patterns.length - LISTED_PATTERNS_MAX),
  actual: clipped(actual),
});

const clipped = (text: string): string =>
  text.length <= DISPLAY_CHARS_MAX ? text : `${text.slice(0, DISPLAY_CHARS_MAX)}…`;
