// Pattern matchers for AuthorizationPolicy. As in Istio, the pattern syntax depends on the field.

import { percentEncoded } from "#agent/base/bytes.ts";

export type Matcher = (pattern: string, value: string) => boolean;

/**
 * Matches exactly, by `*suffix`, by `prefix*`, or any non-empty value with `*`. As in Istio, `*x*`
 * means the literal suffix `x*`.
 */
export function matchesPattern(pattern: string, value: string): boolean {
  if (pattern === "*") return value !== "";
  if (pattern.startsWith("*")) return endsWithRest(value, pattern, 1);
  if (!pattern.endsWith("*")) return pattern === value;
  if (value.length < pattern.length - 1) return false;
  // Backwards, because the prefixes of a list tend to begin alike.
  for (let at = pattern.length - 2; at >= 0; at--)
    if (value.charCodeAt(at) !== pattern.charCodeAt(at)) return false;
  return true;
}

/** `value.endsWith(pattern.slice(from))`, without allocating. */
function endsWithRest(value: string, pattern: string, from: number): boolean {
  const shift = value.length - pattern.length;
  if (from + shift < 0) return false;
  for (let at = from; at < pattern.length; at++)
    if (value.charCodeAt(at + shift) !== pattern.charCodeAt(at)) return false;
  return true;
}

/** A triplet, or a character that a URI must encode. `{*}` and `{**}` belong to templates. */
const SPELLINGS = /%[0-9a-f]{1,2}|\{\*{1,2}\}|["<>^`{|}]/gi;

/**
 * Returns the one spelling in which policies compare a path or a pattern. Hexadecimal digits are in
 * upper case (RFC 3986 6.2.2.1), and the characters that RFC 3986 3.3 excludes are encoded.
 */
export const comparedPath = (text: string): string => text.replace(SPELLINGS, respell);

const respell = (part: string): string =>
  part.length === 1 ? percentEncoded(part) : part.toUpperCase();

/**
 * Returns a pattern in lower case and without a trailing slash, because Express and ASP.NET ignore
 * both. The slash stays after a wildcard that would otherwise match every path.
 */
export function foldedPath(text: string): string {
  const lower = text.toLowerCase();
  return lower.length > 1 && lower.endsWith("/") && !lower.endsWith("*/") && !lower.endsWith("**}/")
    ? lower.slice(0, -1)
    : lower;
}

/** Like matchesPath(), without regard to case or to a trailing slash. */
export const matchesFoldedPath: Matcher = (pattern, path) => {
  const folded = foldedPath(pattern);
  for (const form of foldedForms(path)) if (matchesPath(folded, form)) return true;
  return false;
};

const last = { path: "", forms: [""] };

/** The path in lower case, and also without its trailing slash. */
export function foldedForms(path: string): readonly string[] {
  if (path !== last.path) {
    const lower = path.toLowerCase();
    last.forms = lower.length > 1 && lower.endsWith("/") ? [lower, lower.slice(0, -1)] : [lower];
  }
  last.path = path;
  return last.forms;
}

/** For paths, which may be templates (Envoy: uri_template). */
export const matchesPath: Matcher = (pattern, value) =>
  pattern.includes("{*") ? matchesTemplate(pattern, value) : matchesPattern(pattern, value);

/**
 * `{*}` matches one non-empty segment. `{**}` matches any text, and only literal text may follow
 * it.
 */
function matchesTemplate(template: string, path: string): boolean {
  let from = 0;
  for (let at = 0; at < template.length; ) {
    const code = template.charCodeAt(at);
    const operator = operatorAt(template, at);
    at += operator?.length ?? 1;
    if (operator === "{**}")
      return path.length - from >= template.length - at && endsWithRest(path, template, at);
    if (from === path.length) return false;
    if (operator === undefined) {
      if (code !== path.charCodeAt(from++)) return false;
    } else if (path[from] === "/") return false;
    else from = segmentEnd(path, from);
  }
  return from === path.length;
}

function operatorAt(template: string, at: number): "{*}" | "{**}" | undefined {
  if (template[at] !== "{") return undefined;
  if (template.startsWith("{*}", at)) return "{*}";
  return template.startsWith("{**}", at) ? "{**}" : undefined;
}

function segmentEnd(path: string, from: number): number {
  const slash = path.indexOf("/", from);
  return slash < 0 ? path.length : slash;
}

/** For headers and hosts: `*` only requires the field to be present. It may be empty. */
export const matchesPresent: Matcher = (pattern, value) =>
  pattern === "*" || matchesPattern(pattern, value);

/** For service accounts, which have no patterns. */
export const matchesExactly: Matcher = (pattern, value) => pattern === value;

/** For namespaces: `*` stands for any text, wherever it is in the pattern. */
export const matchesAnywhere: Matcher = (pattern, value) => {
  let at = 0;
  let from = 0;
  /** The position of the last `*`, and the end of the text that it matches so far. */
  let star = -1;
  let reach = 0;
  while (from < value.length) {
    if (pattern[at] === "*") {
      star = at++;
      reach = from;
    } else if (pattern[at] === value[from]) {
      at++;
      from++;
    } else if (star < 0) return false;
    else {
      at = star + 1;
      from = ++reach;
    }
  }
  while (pattern[at] === "*") at++;
  return at === pattern.length;
};
