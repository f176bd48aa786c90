// Finds the paths that a prefix rewrite makes equivalent. If `/api` becomes `/`, then `/apiusers` and
// `/api/users` reach the same resource, and a policy names only the second. If `/api/` becomes `/`,
// then `/api//x/users` becomes `//x/users`, which URL parsers read as the path `/users` at the host x.
import { matchingSteps } from "#agent/policy/match/matching-steps.ts";
import { barePath, type RequestView } from "#agent/policy/request-view.ts";
import type { HttpMatch, HttpRoute } from "#agent/policy/routing.ts";
import { routeIn } from "./match-route.ts";

interface Prefix {
  /** Index into the routes. */
  readonly at: number;
  /** In lower case if the route ignores case. */
  readonly text: string;
  readonly ignoresCase: boolean;
}

const NO_PATHS: readonly string[] = [];

export class PrefixRewrites {
  readonly #routes: readonly HttpRoute[];
  /** The prefixes that can end inside a segment, and whose replacement ends with a slash. */
  readonly #partial: readonly Prefix[];
  /** Those, and the prefixes of whole segments that become `/`. */
  readonly #prefixes: Prefix[] = [];
  /** The routes that match by the path alone. Filters can still change a request's other parts. */
  readonly #byPath: readonly HttpRoute[];

  constructor(routes: readonly HttpRoute[]) {
    this.#routes = routes;
    routes.forEach(({ matches, action }, at) => {
      if (action.is !== "forward" || !action.rewrite?.uri?.endsWith("/")) return;
      for (const { uri, ignoreUriCase: ignoresCase = false } of matches) {
        if (uri?.is !== "prefix" || (uri.value.endsWith("/") && action.rewrite.uri !== "/"))
          continue;
        const text = ignoresCase ? uri.value.toLowerCase() : uri.value;
        this.#prefixes.push({ at, text, ignoresCase });
      }
    });
    this.#partial = this.#prefixes.filter(({ text }) => !text.endsWith("/"));
    this.#byPath =
      this.#prefixes.length === 0 ? [] : routes.filter(({ matches }) => matches.every(isByPath));
  }

  /** Returns the plain spelling of the request's path, for each such prefix that may be replaced in it. */
  equivalentPaths(request: RequestView): readonly string[] {
    if (this.#prefixes.length === 0) return NO_PATHS;
    const path = barePath(request.path);
    const prefixes = /\/[/\\]/.test(path) ? this.#prefixes : this.#partial;
    matchingSteps.total += prefixes.length;
    let paths = NO_PATHS;
    let lastRoute: number | undefined;
    for (const prefix of prefixes) {
      const equivalent = plainSpelling(prefix, path);
      if (equivalent === undefined) continue;
      lastRoute ??= this.#lastPossibleRoute(request);
      if (prefix.at > lastRoute) break;
      if (!paths.includes(equivalent)) paths = [...paths, equivalent];
    }
    return paths;
  }

  #lastPossibleRoute(request: RequestView): number {
    const route = routeIn(this.#byPath, request);
    return route === undefined ? this.#routes.length : this.#routes.indexOf(route);
  }
}

/** Undefined if the path lacks the prefix, or is already spelled plainly. */
function plainSpelling({ text, ignoresCase }: Prefix, path: string): string | undefined {
  const next = path[text.length];
  const isWhole = text.endsWith("/");
  if (next === undefined || (next === "/" || next === "\\") !== isWhole) return undefined;
  if (!(ignoresCase ? path.slice(0, text.length).toLowerCase() : path).startsWith(text))
    return undefined;
  const [start, rest] = [path.slice(0, text.length), path.slice(text.length)];
  return isWhole ? start + rest.replace(/^[/\\]+[^/\\]*.?/, "") : `${start}/${rest}`;
}

const isByPath = ({ uri, ignoreUriCase, ...others }: HttpMatch): boolean =>
  Object.values(others).every((condition) => Array.isArray(condition) && condition.length === 0);
