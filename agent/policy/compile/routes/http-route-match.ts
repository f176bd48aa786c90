// Compiles the matches of an HTTPRoute rule, and ranks rules by precedence.
import type { HttpRouteMatchSpec } from "#agent/api/gateway-api/http-route.ts";
import type { HttpMatch, NamedMatch, StringMatch } from "#agent/policy/routing.ts";

/**
 * A match in the data path's form. A whole-segment prefix becomes two matches: exactly `/a`, and
 * the prefix `/a/`.
 */
export interface SegmentMatch {
  readonly match: HttpMatch;
  /**
   * The separator after the prefix in the matched path. Undefined: there is no prefix to replace.
   */
  readonly separator: "" | "/" | undefined;
}

export function segmentMatches(spec: HttpRouteMatchSpec): SegmentMatch[] {
  const { type = "PathPrefix", value = "/" } = spec.path ?? {};
  const rest: HttpMatch = {
    ...(spec.method === undefined ? {} : { method: { is: "exact", value: spec.method } }),
    ...named("headers", spec.headers, (name) => name.toLowerCase()),
    ...named("queryParams", spec.queryParams, (name) => name),
  };
  if (type === "Exact")
    return [{ match: { uri: { is: "exact", value }, ...rest }, separator: undefined }];
  if (type === "RegularExpression")
    return [{ match: { uri: { is: "regex", value }, ...rest }, separator: undefined }];
  const prefix = withoutTrailingSlash(value);
  if (prefix === "") return [{ match: rest, separator: "/" }];
  return [
    { match: { uri: { is: "exact", value: prefix }, ...rest }, separator: "" },
    { match: { uri: { is: "prefix", value: `${prefix}/` }, ...rest }, separator: "/" },
  ];
}

/** Strips trailing slashes, which are not significant. */
export const withoutTrailingSlash = (path: string): string => path.replace(/\/+$/, "");

/** If a name appears twice, the first entry wins. */
function named<F extends "headers" | "queryParams">(
  field: F,
  specs: HttpRouteMatchSpec[F],
  nameOf: (written: string) => string,
): { readonly [field in F]?: NamedMatch[] } {
  const found = new Map<string, StringMatch>();
  for (const { name, type, value } of specs ?? []) {
    const is = type === "RegularExpression" ? "regex" : "exact";
    if (!found.has(nameOf(name))) found.set(nameOf(name), { is, value });
  }
  if (found.size === 0) return {};
  const all = [...found].map(([name, match]) => ({ name, match }));
  return { [field]: all } as { readonly [field in F]?: NamedMatch[] };
}

/**
 * Ranks are compared element by element, and the higher wins. The Gateway API does not define the
 * rank of regular expressions. Here they beat only the catch-all prefix `/`.
 */
export function rankOf(spec: HttpRouteMatchSpec): readonly number[] {
  const { type = "PathPrefix", value = "/" } = spec.path ?? {};
  const length = type === "PathPrefix" ? withoutTrailingSlash(value).length : value.length;
  const kind = { Exact: 3, PathPrefix: length === 0 ? 0 : 2, RegularExpression: 1 }[type];
  const method = spec.method === undefined ? 0 : 1;
  return [kind, length, method, spec.headers?.length ?? 0, spec.queryParams?.length ?? 0];
}

export function byRank(a: readonly number[], b: readonly number[]): number {
  const at = a.findIndex((number, i) => number !== b[i]);
  return at < 0 ? 0 : (b[at] ?? 0) - (a[at] ?? 0);
}
