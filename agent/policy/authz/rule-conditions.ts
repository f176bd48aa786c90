// Derives the conditions by which authorization rules are indexed. Each must hold for every call
// that clauses.ts accepts, under any action. Negated fields and address blocks give no condition.
import type {
  AuthorizationRule,
  ConditionMatch,
  Patterns,
} from "#agent/policy/authorization-rules.ts";
import { claimAt, comparedClaim } from "#agent/policy/end-user.ts";
import { comparedHost } from "#agent/policy/match/hosts.ts";
import { ANY_IN_SEGMENT, ANY_TEXT } from "#agent/policy/match/list-index/glob-trie.ts";
import {
  type Attribute,
  type Condition,
  NOT_COMPARED,
} from "#agent/policy/match/list-index/list-index.ts";
import { matchingSteps, stepsToRead } from "#agent/policy/match/matching-steps.ts";
import { isAmbiguous } from "#agent/policy/match/path-readings.ts";
import type { RequestView } from "#agent/policy/request-view.ts";
import type { AuthzInput } from "./attributes.ts";
import {
  AUTHORITY,
  conditionValue,
  headerLines,
  readHosts,
  readMethod,
  readPath,
} from "./clauses.ts";
import { foldedForms, foldedPath } from "./patterns.ts";

type RuleAttribute = Attribute<AuthzInput>;

export function ruleConditions({ from, to, when }: AuthorizationRule): Condition<AuthzInput>[] {
  const conditions: Condition<AuthzInput>[] = [];
  const add = (attribute: RuleAttribute, patterns: Patterns | undefined): void => {
    if (patterns !== undefined) conditions.push([attribute, patterns.map(replaceStars)]);
  };
  for (const [field, attribute] of SOURCE_FIELDS) add(attribute, union(from, field));
  add(PORT, union(to, "ports"));
  add(METHOD, union(to, "methods"));
  add(HOST, union(to, "hosts")?.map(comparedHost));
  const paths = union(to, "paths");
  // Such a pattern changes with the reading of the path.
  if (!paths?.some(isAmbiguous)) add(PATH, paths?.map(foldedPath).map(replaceOperators));
  for (const { key, values } of when) {
    if (key.is === "header" && key.name === AUTHORITY) add(HOST, values?.map(comparedHost));
    else if (!key.is.endsWith(".ip")) add(attributeOf(key), values);
  }
  return conditions;
}

/** Any alternative may match, so a field gives a condition only if all of them have it. */
function union<Field extends string>(
  alternatives: readonly { readonly [field in Field]?: readonly (string | number)[] | undefined }[],
  field: Field,
): Patterns | undefined {
  if (alternatives.length === 0) return undefined;
  const patterns: string[] = [];
  for (const { [field]: values } of alternatives) {
    if (values === undefined) return undefined;
    for (const value of values) patterns.push(String(value));
  }
  return patterns;
}

/** Serves the syntax of every field, because a wildcard also matches a literal `*`. */
const replaceStars = (pattern: string): string => pattern.replaceAll("*", ANY_TEXT);

const replaceOperators = (template: string): string =>
  template.replaceAll("{**}", ANY_TEXT).replaceAll("{*}", ANY_IN_SEGMENT);

function attributeOf(key: ConditionMatch["key"]): RuleAttribute {
  const name = JSON.stringify(key);
  switch (key.is) {
    case "claim":
      return httpAttribute(
        name,
        ({ user }) => user && comparedClaim(claimAt(user.claims, key.path)),
      );
    case "request.auth.principal":
      return httpAttribute(name, (_, input) => conditionValue(key, input));
    case "header":
      return httpAttribute(name, (_, input) => {
        const joined = conditionValue(key, input);
        matchingSteps.total += stepsToRead(joined);
        const lines = headerLines(key.name, input, joined);
        return lines === undefined ? joined : [joined, ...lines];
      });
    case "source.principal":
      return {
        name,
        read: (input) => {
          const { identity, groups } = input.caller;
          return groups === undefined ? conditionValue(key, input) : [identity, ...groups];
        },
      };
    default:
      return { name, read: (input) => conditionValue(key, input) };
  }
}

/** A DENY rule matches an opaque connection without its HTTP conditions. */
const httpAttribute = (
  name: string,
  read: (request: RequestView, input: AuthzInput) => unknown,
): RuleAttribute => ({
  name,
  read: (input) => (input.request === undefined ? NOT_COMPARED : read(input.request, input)),
});

const SOURCE_FIELDS = [
  ["principals", attributeOf({ is: "source.principal" })],
  ["namespaces", attributeOf({ is: "source.namespace" })],
  ["serviceAccounts", attributeOf({ is: "source.serviceAccount" })],
  ["trustDomains", attributeOf({ is: "source.trustDomain" })],
  ["requestPrincipals", attributeOf({ is: "request.auth.principal" })],
] as const;
const PORT = attributeOf({ is: "destination.port" });
const METHOD = httpAttribute("method", (request) =>
  request.method === "HEAD" ? ["HEAD", "GET"] : readMethod(request),
);
const HOST = httpAttribute("host", readHosts);
const PATH = httpAttribute("path", (request, input) => foldedForms(readPath(request, input)));
