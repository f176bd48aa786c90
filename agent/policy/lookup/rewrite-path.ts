// Applies a VirtualService's `rewrite.uriRegexRewrite`. Every match in the path is replaced, and
// `\1` is a capture group, as in Envoy's regex_rewrite with RE2.

import { type Matcher, RE2JS } from "re2js";
import { toByteString } from "../../base/bytes.ts";
import type { Rewrite } from "../routing.ts";

type UriRegex = NonNullable<Rewrite["uriRegex"]>;

/** Keyed by the rule object, so that compiled regexes are freed with their snapshot. */
const compiled = new WeakMap<UriRegex, RE2JS | "invalid">();

/**
 * `path` must not include the query. An invalid pattern, which the parser would have rejected,
 * leaves it unchanged.
 */
export function rewritePath(rule: UriRegex, path: string): string {
  let pattern = compiled.get(rule);
  if (pattern === undefined) {
    pattern = compile(rule.match) ?? "invalid";
    compiled.set(rule, pattern);
  }
  if (pattern === "invalid") return path;
  const matcher = pattern.matcher(path);
  let text = "";
  let at = 0;
  while (matcher.find()) {
    text += path.slice(at, matcher.start()) + substituted(rule.rewrite, (n) => groupOf(matcher, n));
    at = matcher.end();
  }
  return text + path.slice(at);
}

function compile(pattern: string): RE2JS | undefined {
  try {
    return RE2JS.compile(toByteString(pattern));
  } catch {
    return undefined;
  }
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
