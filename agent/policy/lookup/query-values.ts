// Reads the query parameters of a request, for routes and hash keys.
import { matchingSteps } from "#agent/policy/match/matching-steps.ts";

/** The query that was read last. Each route may read the same long query. */
let lastQuery = { path: "", values: new Map<string, string>() };

/**
 * Returns the first value of that name without percent-decoding, as Envoy does. Undefined if the
 * path has no parameter of that name.
 */
export function queryValueOf(path: string, name: string): string | undefined {
  // Also stores an equal path, because the same string is compared in constant time.
  if (path === lastQuery.path) lastQuery.path = path;
  else lastQuery = { path, values: parseQuery(path) };
  return lastQuery.values.get(name);
}

function parseQuery(path: string): Map<string, string> {
  const values = new Map<string, string>();
  const at = path.indexOf("?");
  const pairs = at < 0 ? [] : path.slice(at + 1).split("&");
  matchingSteps.total += 4 * pairs.length;
  for (const pair of pairs) {
    const equals = pair.indexOf("=");
    const name = equals < 0 ? pair : pair.slice(0, equals);
    if (pair !== "" && !values.has(name)) values.set(name, pair.slice(name.length + 1));
  }
  return values;
}
