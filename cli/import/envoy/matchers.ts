// Reads Envoy's matchers as sets of requests.
// https://www.envoyproxy.io/docs/envoy/latest/api-v3/config/route/v3/route_components.proto
import type { ProtoMessage } from "#agent/api/extensions/proto-json.ts";
import { Untranslatable, unsupported } from "./patch.ts";
import { expandRegex } from "./regex.ts";
import { and, not, type Requests, where } from "./requests.ts";

const PSEUDO_HEADERS = new Map([
  [":path", "paths"],
  [":method", "methods"],
  [":authority", "hosts"],
  ["host", "hosts"],
]);

export function headerIn(name: string, ...patterns: string[]): Requests {
  const key = PSEUDO_HEADERS.get(name.toLowerCase()) ?? `request.headers[${name.toLowerCase()}]`;
  if (key !== "paths") return where(key, ...patterns);
  // An exact path matches with any query.
  const paths = patterns.filter(
    (path) => !(path.endsWith("?*") && patterns.includes(path.slice(0, -2))),
  );
  if (paths.some((path) => path.includes("?")))
    throw new Untranslatable("policies match a path without its query");
  return where(key, ...paths);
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

function readValueMatcher(name: string, matcher: ProtoMessage): Requests {
  const patterns = readPatterns(matcher);
  if (PSEUDO_HEADERS.get(name.toLowerCase()) === "hosts" || !/[a-z]/i.test(patterns.join()))
    matcher.flag("ignore_case");
  return headerIn(name, ...patterns);
}

function readHeaderMatcher(header: ProtoMessage): Requests {
  const name = header.text("name") ?? unsupported(header);
  const present = headerIn(name, "*");
  const isInverted = header.flag("invert_match") === true;
  if (header.keys().every((key) => /^(?:name|invert|present)/.test(key)))
    return (header.flag("present_match") ?? true) === isInverted ? not(present) : present;
  const matching = header.has("string_match")
    ? readValueMatcher(name, header.message("string_match"))
    : headerIn(name, ...readPatterns(header, "_match"));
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
