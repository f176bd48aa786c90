// Derives the conditions by which routes are indexed. Each must hold for every request that
// match-route.ts accepts.
import { claimAt, comparedClaim } from "#agent/policy/end-user.ts";
import { ANY_TEXT, type Glob } from "#agent/policy/match/list-index/glob-trie.ts";
import type { Attribute, Condition } from "#agent/policy/match/list-index/list-index.ts";
import { regexGlobs } from "#agent/policy/match/list-index/regex-globs.ts";
import { matchingSteps, stepsToRead } from "#agent/policy/match/matching-steps.ts";
import { barePath, type RequestView, repeatedValues } from "#agent/policy/request-view.ts";
import type { HttpMatch, StringMatch } from "#agent/policy/routing.ts";
import { queryValueOf } from "./query-values.ts";

type RouteAttribute = Attribute<RequestView>;

/** A route with an unusable regex has no conditions, so that requests reach it and fail closed. */
export function routeConditions(matches: readonly HttpMatch[]): Condition<RequestView>[] {
  const [match] = matches;
  if (match === undefined || matches.length > 1) return [];
  const conditions: Condition<RequestView>[] = [];
  for (const [attribute, wanted] of comparisonsOf(match)) {
    if (wanted === undefined) continue;
    const globs = globsOf(wanted);
    if (globs === undefined) return [];
    if (attribute !== undefined) conditions.push([attribute, globs]);
  }
  return conditions;
}

/** A comparison without an attribute is not indexed. */
type Comparison = readonly [RouteAttribute | undefined, StringMatch | undefined];

function comparisonsOf(http: HttpMatch): Comparison[] {
  const { uri, headers = [], queryParams = [], claims = [] } = http;
  const comparisons: Comparison[] = [
    http.ignoreUriCase === true && (uri?.is === "exact" || uri?.is === "prefix")
      ? [LOWER_CASE_PATH, { is: uri.is, value: uri.value.toLowerCase() }]
      : [PATH, uri],
    [METHOD, http.method],
    [AUTHORITY, http.authority],
    [undefined, http.scheme],
  ];
  for (const { name, match } of headers) comparisons.push([header(name), match]);
  for (const { name, match } of queryParams) comparisons.push([queryParam(name), match]);
  // A claim that is no string is present too.
  for (const { path, match } of claims)
    if (match.is !== "present") comparisons.push([claim(path), match]);
  for (const { match } of http.withoutHeaders ?? []) comparisons.push([undefined, match]);
  for (const { match } of http.withoutClaims ?? []) comparisons.push([undefined, match]);
  return comparisons;
}

function globsOf(match: StringMatch): readonly Glob[] | undefined {
  if (match.is === "present") return [ANY_TEXT];
  if (match.is === "regex") return regexGlobs(match.value);
  return [match.is === "prefix" ? match.value + ANY_TEXT : match.value];
}

const PATH: RouteAttribute = { name: "path", read: ({ path }) => barePath(path) };
const LOWER_CASE_PATH: RouteAttribute = {
  name: "lower-case path",
  read: ({ path }) => barePath(path).toLowerCase(),
};
const METHOD: RouteAttribute = { name: "method", read: ({ method }) => method };
const AUTHORITY: RouteAttribute = { name: "authority", read: ({ authority }) => authority };

const header = (name: string): RouteAttribute => ({
  name: `header ${name}`,
  read(request) {
    const joined = request.header(name);
    matchingSteps.total += stepsToRead(joined);
    return repeatedValues(request, name, joined) ?? joined;
  },
});

const queryParam = (name: string): RouteAttribute => ({
  name: `query ${name}`,
  read: ({ path }) => queryValueOf(path, name),
});

const claim = (path: readonly string[]): RouteAttribute => ({
  name: `claim ${JSON.stringify(path)}`,
  read: ({ user }) => user && comparedClaim(claimAt(user.claims, path)),
});
