// The end user of a request, from a verified JWT, and the claim and principal matching that
// policies and routes use.
// https://istio.io/latest/docs/reference/config/security/conditions/
import type { Patterns } from "./authorization-rules.ts";
import { matchingSteps } from "./match/matching-steps.ts";

export type Claims = { readonly [name: string]: unknown };

export interface EndUser {
  /**
   * The token's payload, as parseClaims() returns it. Space-delimited claims such as `scope` are
   * split into lists.
   */
  readonly claims: Claims;
  /** Present if a login at the agent has identified the user. */
  readonly session?: LoginSession;
}

/** An open stream uses these facts to notice the end of its session. */
export interface LoginSession {
  readonly id: string;
  /** The name of its OIDCAuthentication. */
  readonly policy: string;
  /** Unix milliseconds. */
  readonly loginMs: number;
  /** Identifies the key of its cookie. */
  readonly keyDigest: string;
}

type Test = (text: string) => boolean;

/** "JSON.parse source text access" (ES2026), which TypeScript does not declare yet. */
const json = JSON as unknown as {
  parse(
    text: string,
    revive: (key: string, value: unknown, at: { source: string }) => unknown,
  ): unknown;
  rawJSON(source: string): unknown;
};

/**
 * A number that JSON.stringify() writes as the issuer did. It has no properties that a claim's path
 * could name, and unlike a raw JSON value it can be posted to another thread, as an empty object.
 */
class ExactNumber {
  readonly #source: string;

  constructor(source: string) {
    this.#source = source;
  }

  toJSON(): unknown {
    return json.rawJSON(this.#source);
  }
}

/** A double holds every decimal number of this many digits. */
const EXACT_DIGITS_MAX = 15;

/**
 * Parses JSON, and throws like JSON.parse(). A number that a double could round, or that would get
 * an exponent, becomes an ExactNumber.
 */
export const parseClaims = (text: string): unknown =>
  json.parse(text, (_key, value, { source }) => {
    if (typeof value !== "number") return value;
    const digits = source.replace(/[eE].*|\D/g, "");
    const isInRange = Math.abs(value) >= 1e-6 ? Math.abs(value) < 1e21 : Number(digits) === 0;
    return isInRange && digits.length <= EXACT_DIGITS_MAX ? value : new ExactNumber(source);
  });

/** True if parseClaims() may differ from JSON.parse(), which is several times faster. */
export const mayHaveInexactNumber = (text: string): boolean =>
  /[:,[]\s*-?(?:\d{16}|\d+[.eE])/.test(text);

export const isNumberClaim = (value: unknown): boolean =>
  typeof value === "number" || value instanceof ExactNumber;

/**
 * Returns a claim, or undefined if the token lacks it. Claim b inside claim a has the path ["a",
 * "b"].
 */
export function claimAt(claims: Claims, path: readonly string[]): unknown {
  let value: unknown = claims;
  for (const name of path) {
    if (typeof value !== "object" || value === null || Array.isArray(value)) return undefined;
    if (!Object.hasOwn(value, name)) return undefined;
    value = (value as Claims)[name];
  }
  return value;
}

/**
 * Matches a value, or any value in a list. Objects never match. Unlike in Istio, a boolean or a number
 * matches by its JSON text, but only `isEqual`, so that a wildcard does not admit `false`.
 */
export function claimMatches(value: unknown, test: Test, isEqual: Test): boolean {
  if (!Array.isArray(value)) return itemMatches(value, test, isEqual);
  return value.some((item) => itemMatches(item, test, isEqual));
}

function itemMatches(item: unknown, test: Test, isEqual: Test): boolean {
  if (typeof item === "string") return test(item);
  return isScalar(item) && isEqual(JSON.stringify(item));
}

const isScalar = (value: unknown): boolean => typeof value === "boolean" || isNumberClaim(value);
const asText = (value: unknown): unknown => (isScalar(value) ? JSON.stringify(value) : value);

/** Returns the claim with the texts that claimMatches() compares, for an index of rules. */
export function comparedClaim(value: unknown): unknown {
  return Array.isArray(value) && value.some(isScalar) ? value.map(asText) : asText(value);
}

/** `*` does not match the empty string. */
const ends = (text: string, pattern: string): boolean =>
  pattern === "*" ? text !== "" : text.endsWith(pattern.slice(1));
const begins = (text: string, pattern: string): boolean =>
  pattern === "*" ? text !== "" : text.startsWith(pattern.slice(0, -1));

/**
 * Matches `ISSUER/SUBJECT` by Istio's rules. Issuers contain slashes, so the last slash is the
 * separator. Both claims must be present, even for `*`.
 */
export function isPrincipalOf(pattern: string, { claims }: EndUser): boolean {
  const { iss: issuer, sub: subject } = claims;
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

export function isAnyPrincipal(patterns: Patterns, user: EndUser | undefined): boolean {
  matchingSteps.total += 4 * patterns.length;
  return user !== undefined && patterns.some((pattern) => isPrincipalOf(pattern, user));
}

/**
 * Formats `ISSUER/SUBJECT` for display. Undefined if there is no valid token, or it lacks either
 * claim.
 */
export function principalText(user: EndUser | undefined): string | undefined {
  if (user === undefined) return undefined;
  const { iss: issuer, sub: subject } = user.claims;
  return typeof issuer === "string" && typeof subject === "string"
    ? `${issuer}/${subject}`
    : undefined;
}
