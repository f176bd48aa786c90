// Finds the route of a request among many. Which of them can take it at all depends on the first segment of its path, and that is worked
// out once for each segment: `/api/orders` and `/api/users` are in `/api`.

import type { RequestView } from "../request-view.ts";
import type { HttpRoute } from "../routing.ts";
import { matchesHttp } from "./match-route.ts";

/** Fewer are looked at one by one. */
const INDEXED_FROM = 16;
/** Clients choose paths. */
const SEGMENTS_MAX = 1_024;

export class RouteIndex {
  readonly #routes: readonly HttpRoute[];
  /** By first segment, in their order. */
  readonly #bySegment = new Map<string, readonly HttpRoute[]>();

  constructor(routes: readonly HttpRoute[]) {
    this.#routes = routes;
  }

  /** The first that takes it. */
  find(request: RequestView): HttpRoute | undefined {
    for (const route of this.#candidates(request)) {
      const [match] = route.matches;
      if (match === undefined || matchesHttp(match, request)) return route;
    }
    return undefined;
  }

  #candidates({ path }: RequestView): readonly HttpRoute[] {
    if (this.#routes.length < INDEXED_FROM) return this.#routes;
    const segment = segmentOf(path);
    let found = this.#bySegment.get(segment);
    if (found === undefined) {
      if (this.#bySegment.size >= SEGMENTS_MAX) this.#bySegment.clear();
      found = this.#routes.filter((route) => mayMatch(route, segment));
      this.#bySegment.set(segment, found);
    }
    return found;
  }
}

/** `/a` of `/a/b?c`. */
function segmentOf(path: string): string {
  for (let i = 1; i < path.length; i++) {
    const code = path.charCodeAt(i);
    if (code === SLASH || code === QUESTION) return path.slice(0, i);
  }
  return path;
}
const SLASH = 47;
const QUESTION = 63;

/** Never false for a route that takes some path with that first segment. */
function mayMatch({ matches: [match] }: HttpRoute, segment: string): boolean {
  const uri = match?.uri;
  if (uri === undefined || uri.is === "regex" || uri.is === "present") return true;
  if (match?.ignoreUriCase === true) return true;
  const own = segmentOf(uri.value);
  const isWhole = uri.is === "exact" || own.length < uri.value.length;
  return isWhole ? own === segment : segment.startsWith(own);
}
