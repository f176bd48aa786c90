// Applies a VirtualService's `rewrite.uriRegexRewrite`. Every match in the path is replaced, and
// `\1` is a capture group, as in Envoy's regex_rewrite with RE2.

import { type Matcher, RE2JS } from "re2js";
import { regexReason } from "../../api/schema/regex.ts";
import { toByteString } from "../../base/bytes.ts";
import { RegexBudget } from "../match/regex-program.ts";
import type { Rewrite } from "../routing.ts";

type UriRegex = NonNullable<Rewrite["uriRegex"]>;

/** Keyed by the rule object, so that compiled regexes are freed with their snapshot. */
const compiled = new WeakMap<UriRegex, RE2JS | "invalid">();

/** The library's search is about this many times cheaper than a step of the budget. */
const SEARCH_DISCOUNT = 4;
const budget = new RegexBudget();

/**
 * `path` must not include the query. Returns undefined if the rewrite could exceed a request's
 * budget. A pattern that `apply` would have rejected leaves the path unchanged.
 */
export function rewritePath(rule: UriRegex, path: string): string | undefined {
  let pattern = compiled.get(rule);
  if (pattern === undefined) {
    const isUsable = regexReason(rule.match) === undefined;
    pattern = isUsable ? RE2JS.compile(toByteString(rule.match)) : "invalid";
    compiled.set(rule, pattern);
  }
  if (pattern === "invalid") return path;
  budget.reset();
  budget.allowFor(path.length);
  const stepsPerByte = pattern.programSize() / SEARCH_DISCOUNT;
  const matcher = pattern.matcher(path);
  let text = "";
  let at = 0;
  // A search cannot be interrupted, so each is charged for its worst case in advance.
  while (budget.spend(stepsPerByte * (path.length - at) + rule.rewrite.length)) {
    if (!matcher.find()) return text + path.slice(at);
    const replacement = substituted(rule.rewrite, (n) => groupOf(matcher, n));
    budget.spend(replacement.length);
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

const groupOf = (matcher: Matcher, number: number): string =>
  number <= matcher.groupCount() ? (matcher.group(number) ?? "") : "";
