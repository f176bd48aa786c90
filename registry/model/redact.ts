// Redacts resource values that often hold secrets, for the audit log and the dashboard.

import { MODULE_DIGESTS } from "#agent/api/extensions/module-source.ts";
import type { ExplainStep } from "#agent/api/messages/decision.ts";
import { isMapping } from "#agent/api/schema/document.ts";
import { DRY_RUN } from "#agent/api/schema/policy-values.ts";
import { EXPIRES } from "#agent/api/security/user-principals.ts";
import { HIDDEN_VALUE } from "#agent/api/telemetry/provider-headers.ts";

export const HIDDEN = HIDDEN_VALUE;
const SECRET_FIELD =
  /^(?:headers|denialHeaders|withoutHeaders|httpHeaders|initialMetadata|\w+HeaderModifier|includeAdditionalHeadersInCheck|queryParams|annotations|environmentVariables|directResponse|body|command|jwks|inlineCode|inline_code|inlineString|inline_string|pluginConfig|configuration|env|environment_variables)$/;
const CONDITION_VALUES = /^(?:values|notValues)$/;

/** A condition of an AuthorizationPolicy may compare a header with an API key. */
export const isSecret = (name: string, holder: unknown): boolean =>
  SECRET_FIELD.test(name) ||
  (CONDITION_VALUES.test(name) &&
    isMapping(holder) &&
    String(holder["key"]).startsWith("request.headers"));

/** True if a path such as `spec.http[0].headers` may lead to a secret. */
export const isSecretPath = (path: string): boolean =>
  path.split(/[.[]/).some((name) => SECRET_FIELD.test(name) || CONDITION_VALUES.test(name));

/** True if the field holds a regular expression. `match` is a string only in `uriRegexRewrite`. */
export const isRegex = (name: string, holder: unknown): boolean =>
  name === "regex" ||
  name === "match" ||
  (isMapping(holder) && holder["type"] === "RegularExpression");

/** Matches a URL query, but not a question mark in prose, which is followed by a space. */
const QUERY = /\?(?:\S|[^?=]*=).*/s;
/** In a regular expression, `?` is an operator unless it is escaped or a parameter follows. */
const QUERY_OF_REGEX = /\?(?:(?<=\\\?)\S|[^?=]*=).*/s;
/** In `//a:b?c@d`, the secret may be the password `b?c` or the query `c@d`. */
const PASSWORD_OR_QUERY = /\/\/[^/?:]*:[^/?]*\?[^/]*@.*/s;

/**
 * Redacts passwords and queries, which a URL or path in any field may carry. Both may contain `@`,
 * so the query is removed first.
 */
export const withoutUrlSecrets = (text: string, isOfRegex = false): string =>
  text
    .replace(PASSWORD_OR_QUERY, `//${HIDDEN}`)
    .replace(isOfRegex ? QUERY_OF_REGEX : QUERY, `?${HIDDEN}`)
    .replace(/\/\/[^/]*@/g, `//${HIDDEN}@`);

/**
 * Returns a copy of a JSON value with its secret strings redacted; field names stay. A redacted
 * string is marked if `earlier` has a different one at that position, so that a diff shows the
 * change.
 */
export function withoutSecrets(
  value: unknown,
  earlier?: unknown,
  isHidden = false,
  isOfRegex = false,
): unknown {
  if (typeof value === "string") {
    const redacted = isHidden ? HIDDEN : withoutUrlSecrets(value, isOfRegex);
    const isChanged = redacted !== value && typeof earlier === "string" && earlier !== value;
    return isChanged ? `${redacted} (changed)` : redacted;
  }
  if (Array.isArray(value))
    return value.map((one, i) =>
      withoutSecrets(one, Array.isArray(earlier) ? earlier[i] : undefined, isHidden),
    );
  if (!isMapping(value)) return value;
  return Object.fromEntries(
    Object.entries(value).map(([name, inner]) => {
      const hides =
        ![DRY_RUN, EXPIRES, MODULE_DIGESTS].includes(name) && (isHidden || isSecret(name, value));
      const old = isMapping(earlier) ? earlier[name] : undefined;
      return [name, withoutSecrets(inner, old, hides, isRegex(name, value))];
    }),
  );
}

/** The strings of a JSON value that withoutSecrets() redacts, in whole or in part. */
export function secretsOf(value: unknown, redacted = withoutSecrets(value)): string[] {
  if (typeof value === "string") return value === redacted ? [] : [value];
  if (Array.isArray(value) && Array.isArray(redacted))
    return value.flatMap((one, i) => secretsOf(one, redacted[i]));
  if (!isMapping(value) || !isMapping(redacted)) return [];
  return Object.entries(value).flatMap(([name, inner]) => secretsOf(inner, redacted[name]));
}

/** Redacts the values that an explanation's step compares a header with. */
export const withoutHeaderValues = (step: ExplainStep): ExplainStep => ({
  ...step,
  rules: step.rules.map((rule) => ({
    ...rule,
    clauses: rule.clauses.map((clause) =>
      clause.path.includes("request.headers[")
        ? { ...clause, patterns: clause.patterns.map(() => HIDDEN) }
        : clause,
    ),
  })),
});
