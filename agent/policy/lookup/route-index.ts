// Speeds up route matching in long route lists. The candidate routes are computed once per first
// path segment, such as `/api` for `/api/orders` and `/api/users`.

import { matchingSteps } from "#agent/policy/match/matching-steps.ts";
import type { RequestView } from "#agent/policy/request-view.ts";
import type { HttpRoute } from "#agent/policy/routing.ts";
import { routeIn } from "./match-route.ts";

/** Shorter lists are scanned linearly. */
const INDEXED_FROM = 16;
/** These bound the cache, because clients choose the paths. A key retains its whole path. */
const SEGMENTS_MAX = 1_024;
const PATH_CHARS_MAX = 256;

export class RouteIndex {
  readonly #routes: readonly HttpRoute[];
  /** Candidate routes by first segment, in their original order. */
  readonly #bySegment = new Map<string, readonly HttpRoute[]>();

  constructor(routes: readonly HttpRoute[]) {
    this.#routes = routes;
  }

  /** Returns the first matching route. */
  find(request: RequestView): HttpRoute | undefined {
    return routeIn(this.candidates(request), request);
  }

  /** The routes that may match a path with the same first segment. */
  candidates({ path }: RequestView): readonly HttpRoute[] {
    if (this.#routes.length < INDEXED_FROM) return this.#routes;
    const segment = segmentOf(path);
    let found = this.#bySegment.get(segment);
    if (found === undefined) {
      if (path.length > PATH_CHARS_MAX) return this.#routes;
      matchingSteps.total += this.#routes.length;
      if (this.#bySegment.size >= SEGMENTS_MAX) this.#bySegment.clear();
      found = this.#routes.filter((route) => mayMatch(route, segment));
      this.#bySegment.set(segment, found);
    }
    return found;
  }
}

/** Returns `/a` for `/a/b?c`. */
function segmentOf(path: string): string {
  for (let i = 1; i < path.length; i++) {
    const code = path.charCodeAt(i);
    if (code === SLASH || code === QUESTION) return path.slice(0, i);
  }
  return path;
}
const SLASH = 47;
const QUESTION = 63;

/** Conservative: never false for a route that matches some path with that first segment. */
function mayMatch({ matches: [match] }: HttpRoute, segment: string): boolean {
  const uri = match?.uri;
  if (uri === undefined || uri.is === "regex" || uri.is === "present") return true;
  if (match?.ignoreUriCase === true) return true;
  const own = segmentOf(uri.value);
  const isWhole = uri.is === "exact" || own.length < uri.value.length;
  return isWhole ? own === segment : segment.startsWith(own);
}
