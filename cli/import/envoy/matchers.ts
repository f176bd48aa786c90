// Reads Envoy's matchers as sets of requests.
// https://www.envoyproxy.io/docs/envoy/latest/api-v3/config/route/v3/route_components.proto
import type { ProtoMessage } from "#agent/api/extensions/proto-json.ts";
import { Untranslatable, unsupported } from "./patch.ts";
import { and, not, type Requests, where } from "./requests.ts";

const PSEUDO_HEADERS = new Map([
  [":path", "paths"],
  [":method", "methods"],
  [":authority", "hosts"],
  ["host", "hosts"],
]);
const PATTERNS_MAX = 128;

export function headerIn(name: string, ...patterns: string[]): Requests {
  const key = PSEUDO_HEADERS.get(name.toLowerCase()) ?? `request.headers[${name.toLowerCase()}]`;
  if (key === "paths" && patterns.some((pattern) => pattern.includes("?")))
    throw new Untranslatable("policies match a path without its query");
  return where(key, ...patterns);
}

export function literal(text: string): string {
  if (text.includes("*")) throw new Untranslatable("policies cannot match a literal `*`");
  return text;
}

/** Reads a StringMatcher, or the older fields of a HeaderMatcher, whose names end in `_match`. */
export function readPatterns(matcher: ProtoMessage, ending = ""): string[] {
  const [exact, prefix, suffix, oldRegex] = ["exact", "prefix", "suffix", "regex"].map((name) =>
    matcher.text(name + ending),
  );
  if (exact !== undefined) return [literal(exact)];
  if (prefix !== undefined) return [`${literal(prefix)}*`];
  if (suffix !== undefined) return [`*${literal(suffix)}`];
  return expandRegex(
    oldRegex ?? matcher.message(`safe_regex${ending}`).text("regex") ?? unsupported(matcher),
  );
}

/** Accepts literals, alternatives, optional groups, and `.*` at one end. */
function expandRegex(regex: string): string[] {
  const pending = [`(${regex})`];
  const patterns = new Set<string>();
  for (const text of pending) {
    if (pending.length > PATTERNS_MAX) rejectRegex();
    const group = /(?<!\\)\((?:\?:)?(?!\?)([^()]*)\)(\??)/.exec(text);
    if (group === null) patterns.add(toPattern(text));
    else pending.push(...expandGroup(group));
  }
  return [...patterns];
}

function expandGroup(group: RegExpExecArray): string[] {
  const [whole, choices = "", optional] = group;
  const rest = group.input.slice(group.index + whole.length);
  if (/^[*?]/.test(rest) || /\\(?:\||$)/.test(choices)) rejectRegex();
  return [...choices.split("|"), ...(optional ? [""] : [])].map(
    (choice) => group.input.slice(0, group.index) + choice + rest,
  );
}

function toPattern(regex: string): string {
  const [, start, body, end] =
    /^\^?(\.\*)?((?:[\w/:=@ ,~-]|\\[./-])*)(\.\*)?\$?$/.exec(regex) ?? [];
  if (body === undefined || (start && end)) rejectRegex();
  return `${start ? "*" : ""}${body.replaceAll("\\", "")}${end ? "*" : ""}`;
}

function rejectRegex(): never {
  throw new Untranslatable(
    "policies cannot match this regular expression",
    "replace it with exact, prefix or suffix matches",
  );
}

export function readHeaderMatcher(header: ProtoMessage): Requests {
  const name = header.text("name") ?? unsupported(header);
  const present = headerIn(name, "*");
  const isInverted = header.flag("invert_match") === true;
  if (header.keys().every((key) => /^(?:name|invert|present)/.test(key)))
    return (header.flag("present_match") ?? true) === isInverted ? not(present) : present;
  const patterns = header.has("string_match")
    ? readPatterns(header.message("string_match"))
    : readPatterns(header, "_match");
  const matching = headerIn(name, ...patterns);
  // In Envoy, an absent header fails an inverted match too.
  return isInverted ? and(present, not(matching)) : matching;
}

export const readHeaderMatchers = (holder: ProtoMessage): Requests =>
  and(...holder.list("headers").map(readHeaderMatcher));

export function readRouteMatch(match: ProtoMessage): Requests {
  const folder = match.text("path_separated_prefix");
  const path = match.text("path") ?? folder;
  const paths = path === undefined ? readPatterns(match) : [literal(path)];
  if (folder !== undefined) paths.push(`${folder}/*`);
  return and(headerIn(":path", ...paths), readHeaderMatchers(match));
}
