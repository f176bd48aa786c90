// The end user of a request, as a verified token names them, and how policies and routes ask for them.
// https://istio.io/latest/docs/reference/config/security/conditions/
import type { Patterns } from "./authorization-rules.ts";

export type Claims = { readonly [name: string]: unknown };

export interface EndUser {
  /** The token's payload. Claims of several words (`scope`) are lists. */
  readonly claims: Claims;
}

type Test = (text: string) => boolean;

/** Undefined: the token has no such claim. `path`: claim b inside claim a is ["a", "b"]. */
export function claimAt(claims: Claims, path: readonly string[]): unknown {
  let value: unknown = claims;
  for (const name of path) {
    if (typeof value !== "object" || value === null || Array.isArray(value)) return undefined;
    if (!Object.hasOwn(value, name)) return undefined;
    value = (value as Claims)[name];
  }
  return value;
}

/** Text must match, and of a list one text. Numbers, booleans and objects match nothing, as in Istio. */
export function claimMatches(value: unknown, test: Test): boolean {
  if (typeof value === "string") return test(value);
  return Array.isArray(value) && value.some((one) => typeof one === "string" && test(one));
}

/** `*` needs some text. */
const ends = (text: string, pattern: string): boolean =>
  pattern === "*" ? text !== "" : text.endsWith(pattern.slice(1));
const begins = (text: string, pattern: string): boolean =>
  pattern === "*" ? text !== "" : text.startsWith(pattern.slice(0, -1));

/** `ISSUER/SUBJECT` by Istio's rules: issuers have slashes, so the last one parts the two; each needs its claim, also for `*`. */
export function isPrincipalOf(pattern: string, { claims }: EndUser): boolean {
  const [issuer, subject] = [claimAt(claims, ["iss"]), claimAt(claims, ["sub"])];
  if (typeof issuer !== "string" || typeof subject !== "string") return false;
  const slash = pattern.lastIndexOf("/");
  if (slash < 0) {
    if (pattern.startsWith("*")) return issuer !== "" && ends(subject, pattern);
    return pattern.endsWith("*") && begins(issuer, pattern) && subject !== "";
  }
  const [issuerPattern, subjectPattern] = [pattern.slice(0, slash), pattern.slice(slash + 1)];
  if (pattern.startsWith("*")) return ends(issuer, issuerPattern) && subject === subjectPattern;
  return (
    issuer === issuerPattern &&
    (subjectPattern.endsWith("*") ? begins(subject, subjectPattern) : subject === subjectPattern)
  );
}

export const isAnyPrincipal = (patterns: Patterns, user: EndUser | undefined): boolean =>
  user !== undefined && patterns.some((pattern) => isPrincipalOf(pattern, user));

/** For people: `ISSUER/SUBJECT`. Undefined: there is no valid token, or it lacks one of the two. */
export function principalText(user: EndUser | undefined): string | undefined {
  if (user === undefined) return undefined;
  const [issuer, subject] = [claimAt(user.claims, ["iss"]), claimAt(user.claims, ["sub"])];
  return typeof issuer === "string" && typeof subject === "string"
    ? `${issuer}/${subject}`
    : undefined;
}
