// Skips the routes that a recorded request cannot match. A record may lack any attribute, and has
// only a template of the path, so routes are indexed by the path's first segment alone.
import { ANY_TEXT } from "#agent/policy/match/list-index/glob-trie.ts";
import {
  type Condition,
  type ListIndex,
  ListIndexer,
} from "#agent/policy/match/list-index/list-index.ts";
import { ID_SEGMENT } from "#agent/policy/match/path-template.ts";
import type { HttpMatch, HttpRoute } from "#agent/policy/routing.ts";
import type { KnownRequest } from "./known-call.ts";

const indexer = new ListIndexer(segmentConditions);
const indexes = new WeakMap<readonly HttpRoute[], ListIndex<readonly HttpMatch[], string>>();

/** Returns the remaining routes in their order. */
export function candidateRoutes(
  routes: readonly HttpRoute[],
  request: KnownRequest,
): readonly HttpRoute[] {
  if (request.recorded.path?.startsWith(ID_SEGMENT, 1) !== false) return routes;
  const index = indexes.get(routes) ?? indexer.index(routes.map(({ matches }) => matches));
  indexes.set(routes, index);
  const candidates: HttpRoute[] = [];
  for (let at = index.first(request.path); at < routes.length; at = index.next(at))
    candidates.push(routes[at] as HttpRoute);
  return candidates;
}

function segmentConditions([{ uri } = {}]: readonly HttpMatch[]): Condition<string>[] {
  if (uri?.is !== "exact" && uri?.is !== "prefix") return [];
  const segment = firstSegment(uri.value);
  const isWhole = uri.is === "exact" || segment !== uri.value;
  return [[{ name: "segment", read: firstSegment }, [isWhole ? segment : segment + ANY_TEXT]]];
}

/** Returns `/a` for `/a/b?c`. */
const firstSegment = (path: string): string => /^.[^/?]*/.exec(path)?.[0] ?? "";
