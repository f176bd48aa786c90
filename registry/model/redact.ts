// The values of resources that often hold secrets. The audit and the dashboard hide them by these rules.

import { isMapping } from "../../agent/api/schema/document.ts";
import { DRY_RUN } from "../../agent/api/schema/policy-values.ts";
import type { ExplainStep } from "../../agent/api/session/explain.ts";
import { HIDDEN_VALUE } from "../../agent/api/telemetry/provider-headers.ts";

export const HIDDEN = HIDDEN_VALUE;
const SECRET_FIELD =
  /^(?:headers|withoutHeaders|httpHeaders|initialMetadata|\w+HeaderModifier|includeAdditionalHeadersInCheck|queryParams|annotations|environmentVariables|directResponse|command|jwks)$/;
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

/** True if the field holds a regular expression. `match` is a text only in `uriRegexRewrite`. */
export const isRegex = (name: string, holder: unknown): boolean =>
  name === "regex" ||
  name === "match" ||
  (isMapping(holder) && holder["type"] === "RegularExpression");

/** A question in a sentence ends before a space. */
const QUERY = /\?(?:\S|[^?=]*=).*/s;
/** In a regular expression, `?` is an operator unless it is escaped or a parameter follows. */
const QUERY_OF_REGEX = /\?(?:(?<=\\\?)\S|[^?=]*=).*/s;
/** In `//a:b?c@d`, the secret may be the password `b?c` or the query `c@d`. */
const PASSWORD_OR_QUERY = /\/\/[^/?:]*:[^/?]*\?[^/]*@.*/s;

/** A URL or a path in any field may carry a password, or a key in its query. Both may contain `@`, so the query goes first. */
export const withoutUrlSecrets = (text: string, isOfRegex = false): string =>
  text
    .replace(PASSWORD_OR_QUERY, `//${HIDDEN}`)
    .replace(isOfRegex ? QUERY_OF_REGEX : QUERY, `?${HIDDEN}`)
    .replace(/\/\/[^/]*@/g, `//${HIDDEN}@`);

/** Returns a copy of a JSON value with its secret texts hidden. Names of fields stay. A hidden text is marked if `earlier` has
 *  another text in its place, so that a diff shows the change. */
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
      const hides = name !== DRY_RUN && (isHidden || isSecret(name, value));
      const old = isMapping(earlier) ? earlier[name] : undefined;
      return [name, withoutSecrets(inner, old, hides, isRegex(name, value))];
    }),
  );
}

/** The texts of a JSON value that withoutSecrets() hides, in whole or in part. */
export function secretsOf(value: unknown, redacted = withoutSecrets(value)): string[] {
  if (typeof value === "string") return value === redacted ? [] : [value];
  if (Array.isArray(value) && Array.isArray(redacted))
    return value.flatMap((one, i) => secretsOf(one, redacted[i]));
  if (!isMapping(value) || !isMapping(redacted)) return [];
  return Object.entries(value).flatMap(([name, inner]) => secretsOf(inner, redacted[name]));
}

/** Hides the values with which a step of an explanation compares a header. */
export const withoutHeaderValues = (step: ExplainStep): ExplainStep => ({
  ...step,
  rules: step.rules.map((rule) => ({
    ...rule,
    clauses: rule.clauses.map((clause) =>
      clause.path.includes(" of request.headers[")
        ? { ...clause, has: clause.has.map(() => HIDDEN) }
        : clause,
    ),
  })),
});
