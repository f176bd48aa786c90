// Applies a VirtualService's `rewrite.uriRegexRewrite`. Every match in the path is replaced, and
// `\1` is a capture group, as in Envoy's regex_rewrite with RE2.

import { type Matcher, RE2JS } from "re2js";
import { regexReason, regexSourceOf } from "#agent/api/schema/regex.ts";
import { matchingSteps } from "#agent/policy/match/matching-steps.ts";
import { RegexCache } from "#agent/policy/match/regex-cache.ts";
import { RegexBudget } from "#agent/policy/match/regex-program.ts";
import type { Rewrite } from "#agent/policy/routing.ts";

type UriRegex = NonNullable<Rewrite["uriRegex"]>;

const patterns = new RegexCache((match) =>
  regexReason(match) === undefined ? RE2JS.compile(regexSourceOf(match)) : undefined,
);

/** The library's search is about this many times cheaper than a step of the budget. */
const SEARCH_DISCOUNT = 4;
/** This many capture groups double the cost of a search, which copies them at each step. */
const GROUPS_PER_SEARCH = 16;
const budget = new RegexBudget();

/**
 * `path` must not include the query. Returns undefined if the rewrite could exceed a request's
 * budget. A pattern that `apply` would have rejected leaves the path unchanged.
 */
export function rewritePath(rule: UriRegex, path: string): string | undefined {
  const pattern = patterns.of(rule, rule.match);
  if (pattern === "unusable") return path;
  budget.reset();
  budget.allowFor(path.length);
  const searches = 1 + pattern.groupCount() / GROUPS_PER_SEARCH;
  const stepsPerByte = (searches * pattern.programSize()) / SEARCH_DISCOUNT;
  const matcher = pattern.matcher(path);
  let text = "";
  let at = 0;
  let lastEnd = -1;
  // A search cannot be interrupted, so each is charged for its worst case in advance.
  while (budget.spend(stepsPerByte * (path.length - at) + rule.rewrite.length)) {
    // The discount is for typical searches. The bound of a loop iteration must hold for the worst.
    matchingSteps.total += (SEARCH_DISCOUNT - 1) * stepsPerByte * (path.length - at);
    if (!matcher.find()) return text + path.slice(at);
    // RE2 skips an empty match that directly follows a match.
    if (matcher.end() === lastEnd) continue;
    lastEnd = matcher.end();
    const replacement = substituted(rule.rewrite, (n) => groupOf(matcher, n));
    text += path.slice(at, matcher.start()) + replacement;
    at = matcher.end();
  }
  return undefined;
}

/**
 * RE2's syntax: a backslash and one digit is a capture group, and two backslashes are a literal
 * one.
 */
const substituted = (rewrite: string, group: (number: number) => string): string =>
  rewrite.replace(/\\([0-9\\])/g, (_, code: string) =>
    code === "\\" ? code : group(Number(code)),
  );

/** Charges the budget for the group's text. The result is empty once the budget is exceeded. */
function groupOf(matcher: Matcher, number: number): string {
  if (budget.isExceeded || number > matcher.groupCount()) return "";
  const text = matcher.group(number) ?? "";
  budget.spend(text.length);
  return text;
}
