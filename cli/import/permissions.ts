// Translates the L7 permissions of an intention. A condition that policies cannot express is
// approximated to fail closed: an allow matches fewer requests, and a deny matches more. Consul's
// semantics are those of agent/xds/rbac.go.
import { conditionCapability, HEADER_CAPABILITY } from "#agent/api/schema/policy-values.ts";
import type { Fields } from "./consul/fields.ts";
import type { Verdict } from "./consul/input.ts";
import type { Advice } from "./losses.ts";
import { type Condition, METHOD, PATH, type Permission, type RequestSet } from "./request-sets.ts";

/**
 * `fewer` under-approximates the intended set of values, and `more` over-approximates it. If they
 * are the same list, it is exact.
 */
interface Bounds {
  readonly fewer: readonly string[];
  readonly more: readonly string[];
}

const ANY = ["*"];
const UNKNOWN: Bounds = { fewer: [], more: ANY };
/** Policies read these as wildcards and templates, and have no escape for them. */
const SPECIAL = /[*{}]/;
/**
 * Envoy sets or removes these headers before it checks intentions. In Ironmesh a client could forge
 * or omit them.
 */
const ENVOY_HEADER = /^x-(?:envoy-.*|forwarded-(?:client-cert|proto)|request-id)$/;
/**
 * Policies match normalised paths (RFC 3986 6.2.2). Matches from the first point at which
 * normalisation may change the text.
 */
const RESPELT =
  /(?:%(?:2[DE]|3\d|[46][1-9A-F]|[57][\dA]|5[CF]|7E|.?[a-f])|\\|(?<=\/)\.\.?(?:[/;]|$)).*/s;
const BY_HAND = "write a rule with exact texts, prefixes or `{*}` templates, or a CUSTOM policy";
const APPROXIMATED: Readonly<Record<Verdict, Advice>> = {
  allow: ["refuses", "policies cannot state this condition, so the allow matches less", BY_HAND],
  deny: ["refuses", "policies cannot state this condition, so the deny matches more", BY_HAND],
};

/**
 * `tokensOf` returns the request sets of which one must match the token, or undefined if no token
 * is required.
 */
export function readPermission(
  permission: Fields,
  tokensOf: (requirement: Fields) => readonly RequestSet[] | undefined,
): Permission[] {
  const verdict = permission.oneOf("Action", ["allow", "deny"]);
  const http = permission.child("HTTP");
  const tokens = tokensOf(permission.child("JWT"));
  const sure = conditionsOf(http, verdict, true);
  const isUnknown = permission.hasUnknown();
  if (isUnknown || (verdict === "deny" && tokens !== undefined))
    permission.report(isUnknown ? "" : "JWT", APPROXIMATED[verdict]);
  // An unknown field could widen the match, as IgnoreCase does.
  if (verdict === "deny") return [{ verdict, requests: isUnknown ? [] : (sure ?? []) }];
  const allowed = sure === undefined || isUnknown ? [] : (tokens ?? [[]]);
  const allows = allowed.map((token) => ({ verdict, requests: [...(sure ?? []), ...token] }));
  if (tokens === undefined) return allows;
  // Consul tries no later permission for a request that matches this one and lacks the token.
  const rest = isUnknown ? [] : (conditionsOf(http, "deny", false) ?? []);
  return [...allows, { verdict: "deny", requests: rest }];
}

/** Returns undefined if no request is certain to match. */
function conditionsOf(
  http: Fields,
  verdict: Verdict,
  reportsLosses: boolean,
): RequestSet | undefined {
  const found: Condition[] = [];
  const report = (fields: Fields, name: string, { fewer, more }: Bounds): void => {
    if (reportsLosses && fewer !== more) fields.report(name, APPROXIMATED[verdict]);
  };
  const written = matchOf(http, "Path", ["Exact", "Prefix", "Regex"]);
  if (written !== undefined) {
    const path = normalised(written);
    report(http, written.name, path);
    found.push({ key: PATH, patterns: verdict === "allow" ? path.fewer : path.more });
  }
  const methods = http.texts("Methods");
  if (methods.some((one) => !/^[A-Z]+$/.test(one)))
    http.fail("Methods", "must be HTTP methods in upper case");
  if (methods.length > 0) found.push({ key: METHOD, patterns: methods });
  for (const header of http.children("Header")) {
    const { bounds, conditions } = headerOf(header, verdict);
    report(header, "", bounds);
    found.push(...conditions);
  }
  if (found.some(({ patterns, isNot }) => !isNot && patterns.length === 0)) return undefined;
  return found.filter(({ patterns }) => patterns.length > 0);
}

function normalised(path: Bounds): Bounds {
  const [pattern = ""] = path.more;
  if (!RESPELT.test(pattern)) return path;
  if (pattern.startsWith("*")) return UNKNOWN;
  // `..` also removes the segments before it.
  return pattern.includes("/..") ? UNKNOWN : beginningWith(pattern.replace(RESPELT, ""));
}

function headerOf(header: Fields, verdict: Verdict): { bounds: Bounds; conditions: Condition[] } {
  const name = header.text("Name").toLowerCase();
  const key = `request.headers[${name}]`;
  const [isInverted, isPresent] = [header.flag("Invert"), header.flag("Present")];
  const match = matchOf(header, "", ["Exact", "Prefix", "Suffix", "Contains", "Regex"]);
  const ignoresCase = header.flag("IgnoreCase");
  if ((match === undefined) !== isPresent)
    header.fail("", "must have one of Present, Exact, Prefix, Suffix, Contains and Regex");
  // Policies compare the host without regard to case, and Consul does not.
  if (conditionCapability(key) !== HEADER_CAPABILITY || name === "host" || ENVOY_HEADER.test(name))
    return { bounds: UNKNOWN, conditions: verdict === "allow" ? [{ key, patterns: [] }] : [] };
  if (match === undefined)
    return { bounds: exactly(ANY), conditions: [{ key, patterns: ANY, isNot: isInverted }] };
  const bounds = ignoresCase ? { fewer: match.fewer, more: ANY } : match;
  const patterns = (verdict === "allow") === isInverted ? bounds.more : bounds.fewer;
  if (!isInverted) return { bounds, conditions: [{ key, patterns }] };
  // In Envoy an absent header matches no inverted comparison.
  const present = { key, patterns: ANY };
  return { bounds, conditions: [present, { key, patterns, isNot: true }] };
}

type MatchType = "Exact" | "Prefix" | "Suffix" | "Contains" | "Regex";

function matchOf(
  fields: Fields,
  stem: string,
  matchTypes: readonly MatchType[],
): (Bounds & { readonly name: string }) | undefined {
  const [matchType, second] = matchTypes.filter((one) => fields.text(stem + one) !== "");
  if (second !== undefined)
    fields.fail(stem + second, `must not be set together with ${stem}${matchType}`);
  return (
    matchType && { name: stem + matchType, ...boundsOf(matchType, fields.text(stem + matchType)) }
  );
}

const exactly = (patterns: readonly string[]): Bounds => ({ fewer: patterns, more: patterns });

function boundsOf(matchType: MatchType, text: string): Bounds {
  if (matchType === "Regex") return regexBounds(text);
  if (SPECIAL.test(text))
    return matchType === "Exact" || matchType === "Prefix" ? beginningWith(text) : UNKNOWN;
  if (matchType === "Contains") return { fewer: [`${text}*`, `*${text}`], more: ANY };
  return exactly([{ Exact: text, Prefix: `${text}*`, Suffix: `*${text}` }[matchType]]);
}

const beginningWith = (text: string): Bounds => ({
  fewer: [],
  more: [`${text.split(SPECIAL)[0]}*`],
});

const LITERAL = /^(?:[\w/~%,;:=@&!'" -]|\\[./+?()[\]^$|-])*/;

/**
 * Envoy matches the whole text. Exact for `.*`, `text`, `text.*` and `.*text`. Otherwise only the
 * literal prefix is known.
 */
function regexBounds(regex: string): Bounds {
  const body = regex.replace(/^\^/, "");
  if (/^\.\*\$?$/.test(body)) return exactly(ANY);
  const isSuffix = body.startsWith(".*");
  const [literal = ""] = LITERAL.exec(body.slice(isSuffix ? 2 : 0)) ?? [];
  const rest = body.slice(literal.length + (isSuffix ? 2 : 0)).replace(/\$$/, "");
  const text = literal.replaceAll("\\", "");
  if (text === "") return UNKNOWN;
  if (rest === "") return boundsOf(isSuffix ? "Suffix" : "Exact", text);
  if (isSuffix || rest.includes("|")) return UNKNOWN;
  if (rest === ".*") return boundsOf("Prefix", text);
  // A quantifier may follow, directly or after a group of flags, and make the last character optional.
  return beginningWith(/^(?:[[.]|\([^?])/.test(rest) ? text : text.slice(0, -1));
}
