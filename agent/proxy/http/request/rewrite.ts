// Applies a VirtualService `rewrite` as Istio does: `uri` replaces the matched prefix, or the whole
// path for other kinds of match.
import { bytesOf, percentEncoded } from "#agent/base/bytes.ts";
import { rewritePath } from "#agent/policy/lookup/rewrite-path.ts";
import { countDotSegments, hasParentSegment } from "#agent/policy/match/path-readings.ts";
import { barePath } from "#agent/policy/request-view.ts";
import type { HttpMatch, Rewrite } from "#agent/policy/routing.ts";
import type { RequestRewrite } from "#agent/protocol/http1/edit.ts";
import type { RequestHead } from "#agent/protocol/http1/head.ts";

/**
 * `plan.matches` are the route's matches. The one that matched the request determines which part is
 * replaced. Returns undefined if the path is too long for the route's regex. Returns `dot_segment`
 * if the parts join into one, which would lead the app to a path that no policy has seen.
 */
export function rewriteOf(
  rewrite: Rewrite,
  plan: { readonly matches: readonly HttpMatch[] },
  head: RequestHead,
): RequestRewrite | "dot_segment" | undefined {
  const authority = rewrite.authority === undefined ? undefined : bytesOf(rewrite.authority);
  if ((rewrite.uri ?? rewrite.uriRegex) === undefined) return { target: undefined, authority };
  const target = rewrittenTarget(rewrite, plan.matches, head);
  if (target === undefined) return undefined;
  const path = barePath(target);
  const isJoined =
    countDotSegments(path) > 0 &&
    (hasParentSegment(path) || countDotSegments(path) > countDotSegments(head.path));
  return isJoined ? "dot_segment" : { target: bytesOf(target), authority };
}

/** The path and query. Undefined if the path is too long for the regex. */
export function rewrittenTarget(
  { uri, uriRegex }: Rewrite,
  matches: readonly HttpMatch[],
  head: RequestHead,
): string | undefined {
  const query = head.queryStart > head.pathEnd ? `?${head.query}` : "";
  const path =
    uriRegex === undefined
      ? replacePath(uri ?? "/", matches, head.path)
      : rewritePath(uriRegex, head.path);
  return path === undefined ? undefined : asTarget(`${rooted(path)}${query}`);
}

/**
 * Percent-encodes spaces, line ends, `#` and non-ASCII, so that a resource cannot inject them into
 * a request line.
 */
export const asTarget = (text: string): string => text.replace(/[^\x21-\x7e]|#/gu, percentEncoded);

/**
 * Replaces the matched prefix of the path with `uri`, or the whole path if the match was not a
 * prefix.
 */
export function replacePath(uri: string, matches: readonly HttpMatch[], path: string): string {
  for (const match of matches) {
    if (match.uri?.is !== "prefix") continue;
    const begins = match.ignoreUriCase
      ? path.toLowerCase().startsWith(match.uri.value.toLowerCase())
      : path.startsWith(match.uri.value);
    if (begins) return rooted(uri + path.slice(match.uri.value.length));
  }
  // A route without uri matches accepts every path. Istio then replaces the prefix "/".
  if (matches.every((match) => match.uri === undefined)) return rooted(uri + path.slice(1));
  return rooted(uri);
}

export const rooted = (path: string): string => (path.startsWith("/") ? path : `/${path}`);
