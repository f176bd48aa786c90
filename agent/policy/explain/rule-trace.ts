// Traces one rule for display: the first clause that failed, its patterns, and the call's actual
// value. The output is bounded, because policies may be of any size.

import type { ClauseMiss, RuleTrace } from "#agent/api/messages/decision.ts";
import {
  DISPLAY_CHARS_MAX,
  LISTED_ALTERNATIVES_MAX,
  LISTED_PATTERNS_MAX,
} from "#agent/api/session/explain.ts";
import { unreachable } from "#agent/base/assert.ts";
import type {
  AuthorizationRule,
  ConditionMatch,
  OperationMatch,
  SourceMatch,
} from "#agent/policy/authorization-rules.ts";
import {
  type Action,
  barePath,
  conditionMiss,
  conditionValue,
  operationMiss,
  type RulePart,
  type SourceClause,
  sourceMiss,
} from "#agent/policy/authz/clauses.ts";
import {
  type ExplainInput,
  isUnrecorded,
  type RuleOutcome,
  unrecordedField,
} from "./explain-input.ts";

/**
 * Reports the part that ruleMiss() found. For sources and operations, it reports the first failing
 * clause of each.
 */
export function traceRule(
  rule: AuthorizationRule,
  path: string,
  outcome: RuleOutcome,
  input: ExplainInput,
  action: Action,
): RuleTrace {
  switch (outcome.is) {
    case "match":
      return { path, outcome: "match", clauses: [] };
    case "unknown":
      return { path, outcome: "unknown", clauses: unrecordedClauses(rule, input) };
    case "no_match":
      return { path, outcome: "no_match", clauses: missesOf(rule, outcome.part, input, action) };
    default:
      return unreachable(outcome);
  }
}

function missesOf(
  rule: AuthorizationRule,
  part: RulePart,
  input: ExplainInput,
  action: Action,
): ClauseMiss[] {
  switch (part) {
    case "http":
      return [HTTP_ONLY];
    case "from":
      return sourceMisses(rule.from, input);
    case "to":
      return operationMisses(rule.to, input);
    case "when":
      return firstCondition(rule.when, input, action);
    default:
      return unreachable(part);
  }
}

const HTTP_ONLY: ClauseMiss = {
  path: "",
  has: ["a rule about HTTP requests"],
  omitted: 0,
  actual: "an opaque connection",
};

const NOT_KEPT = "a value that was not recorded";

/** The clauses that depend on unrecorded values. */
function unrecordedClauses(rule: AuthorizationRule, { notRecorded }: ExplainInput): ClauseMiss[] {
  const operations = rule.to.flatMap((operation, i) => {
    const name = unrecordedField(operation, notRecorded);
    return name === undefined
      ? []
      : clauseMiss(`to[${i}].operation.${name}`, operation[name] ?? [], NOT_KEPT);
  });
  const conditions = rule.when.flatMap((condition, i) => {
    if (!isUnrecorded(condition, notRecorded)) return [];
    const name = condition.values === undefined ? "notValues" : "values";
    const path = `when[${i}].${name} of ${keyText(condition.key)}`;
    return clauseMiss(path, condition[name] ?? [], NOT_KEPT);
  });
  return [...operations, ...conditions].slice(0, LISTED_ALTERNATIVES_MAX);
}

const sourceMisses = (from: readonly SourceMatch[], input: ExplainInput): ClauseMiss[] =>
  from.slice(0, LISTED_ALTERNATIVES_MAX).flatMap((source, i) => {
    const clause = sourceMiss(source, input);
    if (clause === undefined) return [];
    const actual = actualValueOf({ is: SOURCE_KEYS[clause] }, input);
    return clauseMiss(`from[${i}].source.${clause}`, source[clause] ?? [], actual);
  });

/** The condition key that corresponds to each source field. */
const SOURCE_KEYS = {
  principals: "source.principal",
  notPrincipals: "source.principal",
  namespaces: "source.namespace",
  notNamespaces: "source.namespace",
  serviceAccounts: "source.serviceAccount",
  notServiceAccounts: "source.serviceAccount",
  trustDomains: "source.trustDomain",
  notTrustDomains: "source.trustDomain",
  ipBlocks: "source.ip",
  notIpBlocks: "source.ip",
  requestPrincipals: "request.auth.principal",
  notRequestPrincipals: "request.auth.principal",
  remoteIpBlocks: "remote.ip",
  notRemoteIpBlocks: "remote.ip",
} as const satisfies Record<SourceClause, string>;

export const operationMisses = (to: readonly OperationMatch[], input: ExplainInput): ClauseMiss[] =>
  to.slice(0, LISTED_ALTERNATIVES_MAX).flatMap((operation, i) => {
    const clause = operationMiss(operation, input);
    if (clause === undefined) return [];
    const { request, destination } = input;
    const actual = {
      ports: String(destination.port),
      methods: request?.method ?? "",
      paths: barePath(request?.path ?? ""),
      hosts: request?.authority ?? "",
    }[positive(clause)];
    return clauseMiss(`to[${i}].operation.${clause}`, operation[clause] ?? [], actual);
  });

function firstCondition(
  when: readonly ConditionMatch[],
  input: ExplainInput,
  action: Action,
): ClauseMiss[] {
  for (const [i, condition] of when.entries()) {
    const clause = conditionMiss(condition, input, action);
    if (clause === undefined) continue;
    if (isUnrecorded(condition, input.notRecorded)) continue;
    const path = `when[${i}].${clause} of ${keyText(condition.key)}`;
    return [clauseMiss(path, condition[clause] ?? [], actualValueOf(condition.key, input))];
  }
  return [];
}

function keyText(key: ConditionMatch["key"]): string {
  if (key.is === "claim") return key.key;
  return key.is === "header" ? `request.headers[${key.name}]` : key.is;
}

function actualValueOf(key: ConditionMatch["key"], input: ExplainInput): string {
  const lines = key.is === "header" ? (input.request?.headerValues(key.name) ?? []) : [];
  if (lines.length > 1) return `${lines.length} lines: ${lines.join(" and ")}`;
  const value = conditionValue(key, input);
  const isThere = value !== undefined && (value !== "" || key.is === "header");
  if (isThere) return value;
  return key.is === "claim" && input.request?.user === undefined
    ? ABSENT_TEXTS["request.auth.principal"]
    : ABSENT_TEXTS[key.is];
}

/** Placeholder texts for a value that the call does not have. */
const ABSENT_TEXTS: Readonly<Record<ConditionMatch["key"]["is"], string>> = {
  header: "absent",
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
  claim: "absent",
};

const POSITIVE = {
  ports: "ports",
  notPorts: "ports",
  methods: "methods",
  notMethods: "methods",
  paths: "paths",
  notPaths: "paths",
  hosts: "hosts",
  notHosts: "hosts",
} as const;
const positive = <C extends keyof typeof POSITIVE>(clause: C): (typeof POSITIVE)[C] =>
  POSITIVE[clause];

const clauseMiss = (
  path: string,
  has: readonly (string | number)[],
  actual: string,
): ClauseMiss => ({
  path,
  has: has.slice(0, LISTED_PATTERNS_MAX).map((one) => clipped(String(one))),
  omitted: Math.max(0, has.length - LISTED_PATTERNS_MAX),
  actual: clipped(actual),
});

const clipped = (text: string): string =>
  text.length <= DISPLAY_CHARS_MAX ? text : `${text.slice(0, DISPLAY_CHARS_MAX)}…`;
