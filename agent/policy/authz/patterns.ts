// Pattern matchers for AuthorizationPolicy. As in Istio, the pattern syntax depends on the field.

import { percentEncoded } from "#agent/base/bytes.ts";

export type Matcher = (pattern: string, value: string) => boolean;

/**
 * Matches exactly, by `*suffix`, by `prefix*`, or any non-empty value with `*`. As in Istio, `*x*`
 * means the literal suffix `x*`.
 */
export function matchesPattern(pattern: string, value: string): boolean {
  if (pattern === "*") return value !== "";
  if (pattern.startsWith("*")) return value.endsWith(pattern.slice(1));
  if (pattern.endsWith("*")) return value.startsWith(pattern.slice(0, -1));
  return pattern === value;
}

/** A triplet, or a character that a URI must encode. `{*}` and `{**}` belong to templates. */
const SPELLINGS = /%[0-9a-f]{1,2}|\{\*{1,2}\}|["<>^`{|}]/gi;

/**
 * Returns the one spelling in which policies compare a path or a pattern. Hexadecimal digits are in
 * upper case (RFC 3986 6.2.2.1), and the characters that RFC 3986 3.3 excludes are encoded.
 */
export const comparedPath = (text: string): string =>
  text.replace(SPELLINGS, (part) =>
    part.length === 1 ? percentEncoded(part) : part.toUpperCase(),
  );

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
    if (template.startsWith("{**}", at)) {
      const rest = template.slice(at + 4);
      return path.length - from >= rest.length && path.endsWith(rest);
    }
    if (template.startsWith("{*}", at)) {
      const slash = path.indexOf("/", from);
      const end = slash < 0 ? path.length : slash;
      if (end === from) return false;
      from = end;
      at += 3;
    } else if (template[at++] !== path[from++]) return false;
  }
  return from === path.length;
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
