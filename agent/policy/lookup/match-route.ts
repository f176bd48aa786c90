// Matches requests and connections against routes, with Istio's VirtualService semantics. The first
// match wins. A matcher that accepts more values needs wider globs in route-conditions.ts.
// https://istio.io/latest/docs/reference/config/networking/virtual-service/#HTTPMatchRequest

import { unreachable } from "#agent/base/assert.ts";
import { claimAt, claimMatches } from "#agent/policy/end-user.ts";
import { type AddressBlocks, addressBlocks } from "#agent/policy/match/address-block.ts";
import { wildcardMatches } from "#agent/policy/match/hosts.ts";
import { type ListIndex, ListIndexer } from "#agent/policy/match/list-index/list-index.ts";
import { CHARS_PER_STEP, stepsToRead } from "#agent/policy/match/matching-steps.ts";
import { RegexCache } from "#agent/policy/match/regex-cache.ts";
import { RegexBudget, RegexProgram } from "#agent/policy/match/regex-program.ts";
import { barePath, type RequestView, repeatedValues } from "#agent/policy/request-view.ts";
import type {
  ClaimMatch,
  Destination,
  HttpMatch,
  HttpRoute,
  NamedMatch,
  StringMatch,
  TcpMatch,
  TcpRoute,
} from "#agent/policy/routing.ts";
import type { ServicePort } from "#agent/policy/snapshot.ts";
import { queryValueOf } from "./query-values.ts";
import { routeConditions } from "./route-conditions.ts";
import type { Tables } from "./tables.ts";

/**
 * Returns undefined if no route matches (404, NR). `workload` is an index into Snapshot.workloads,
 * or undefined for a process of no workload.
 */
export function routeHttp(
  tables: Tables,
  workload: number | undefined,
  servicePort: ServicePort,
  request: RequestView,
): HttpRoute | undefined {
  return routeIn(tables.httpRoutesFor(workload, servicePort), request);
}

/** Matching is synchronous, so one budget serves all requests of a thread. */
const budget = new RegexBudget();

/**
 * Returns the first matching route. A request has no route if it reaches an unusable regex, or
 * exceeds its budget. A later route must not get a request that an earlier one might have taken.
 */
export function routeIn(routes: readonly HttpRoute[], request: RequestView): HttpRoute | undefined {
  const index = indexes.get(routes) ?? indexRoutes(routes);
  budget.reset();
  for (let at = index.first(request); at < routes.length; at = index.next(at)) {
    const matches = index.items[at] as readonly HttpMatch[];
    if (matches.length === 0) return routes[at];
    for (const match of matches) {
      const isMatch = matchesHttp(match, request);
      if (budget.isExceeded) return undefined;
      if (isMatch) return routes[at];
    }
  }
  return undefined;
}

type RouteIndex = ListIndex<readonly HttpMatch[], RequestView>;
const indexer = new ListIndexer(routeConditions);
const indexes = new WeakMap<readonly HttpRoute[], RouteIndex>();

function indexRoutes(routes: readonly HttpRoute[]): RouteIndex {
  const index = indexer.index(routes.map(({ matches }) => matches));
  indexes.set(routes, index);
  return index;
}

/** For the origins of a CORS policy. A regex that is unusable or exceeds the budget never matches. */
export function matchesAnyString(matches: readonly StringMatch[], value: string): boolean {
  budget.reset();
  for (const match of matches) if (matchesString(match, value)) return true;
  return false;
}

/**
 * `address` is the original destination. Returns undefined if no route matches, although compile()
 * ends every list with a catch-all.
 */
export function routeTcp(
  tables: Tables,
  workload: number | undefined,
  servicePort: ServicePort,
  address: string,
): TcpRoute | undefined {
  return tcpRouteIn(tables.tcpRoutesFor(workload, servicePort), address);
}

/** Returns the first matching route. `serverName` is the SNI of the terminated TLS, if any. */
export function tcpRouteIn(
  routes: readonly TcpRoute[],
  address: string,
  serverName?: string,
): TcpRoute | undefined {
  for (const route of routes) {
    if (route.matches.length === 0) return route;
    for (const match of route.matches) {
      const matchesName =
        match.serverNames === undefined || specificityOf(match, serverName ?? "") > 0;
      if (matchesName && matchesTcp(match, address)) return route;
    }
  }
  return undefined;
}

/**
 * Routes by SNI, which is in lower case or undefined. Returns undefined if no route matches. Use it
 * only if tlsRoutesFor() returns routes. As with Envoy's filter chains, an exact name wins, then the
 * longest wildcard, then the first route.
 */
export function routeTls(
  routes: readonly TcpRoute[],
  serverName: string | undefined,
  address: string,
): TcpRoute | undefined {
  let found: TcpRoute | undefined;
  let best = 0;
  for (const route of routes)
    for (const match of route.matches) {
      const specificity = specificityOf(match, serverName ?? "");
      if (specificity <= best || !matchesTcp(match, address)) continue;
      found = route;
      best = specificity;
    }
  return found;
}

/** 0 if no pattern matches the name, which is empty without SNI. */
function specificityOf({ serverNames = [] }: TcpMatch, name: string): number {
  let longest = 0;
  for (const pattern of serverNames) {
    if (pattern === name) return Number.POSITIVE_INFINITY;
    if (wildcardMatches(pattern, name)) longest = Math.max(longest, pattern.length);
  }
  return longest;
}

/**
 * Picks by weight. `unit` is uniform in [0, 1). Returns undefined only if there are no
 * destinations.
 */
export function pickDestination(
  destinations: readonly Destination[],
  unit: number,
): Destination | undefined {
  if (destinations.length <= 1) return destinations[0];
  let total = 0;
  for (const { weight } of destinations) total += weight;
  let left = unit * total;
  for (const destination of destinations) {
    left -= destination.weight;
    if (left < 0) return destination;
  }
  return destinations[0];
}

/**
 * Port, source labels and source namespace are not checked, because compile() and Tables have
 * already filtered by them.
 */
function matchesHttp(match: HttpMatch, request: RequestView): boolean {
  return (
    (match.method === undefined || matchesString(match.method, read(request.method))) &&
    matchesUri(match, request.path) &&
    matchesHeaders(match, request) &&
    (match.authority === undefined || matchesString(match.authority, read(request.authority))) &&
    (match.scheme === undefined || matchesString(match.scheme, request.scheme)) &&
    (match.queryParams === undefined || matchesQuery(match.queryParams, request.path)) &&
    (match.claims === undefined || match.claims.every((one) => hasClaim(one, request))) &&
    !match.withoutClaims?.some((one) => hasClaim(one, request))
  );
}

/** Charges the budget for one pass over a long value of the request, and returns the value. */
function read<Value extends string | undefined>(value: Value): Value {
  if (value === undefined || value.length < CHARS_PER_STEP) return value;
  budget.allowFor(value.length);
  budget.spend(stepsToRead(value));
  return value;
}

function matchesString(match: StringMatch, value: string | undefined): boolean {
  // A regex counts its own steps.
  if (match.is !== "regex" || value === undefined) budget.spend(1);
  if (value === undefined) return false;
  switch (match.is) {
    case "exact":
      return value === match.value;
    case "prefix":
      return value.startsWith(match.value);
    case "regex":
      return matchesRegex(match, value);
    case "present":
      return true;
    default:
      return unreachable(match);
  }
}

function matchesUri({ uri, ignoreUriCase }: HttpMatch, path: string): boolean {
  if (uri === undefined) return true;
  const bare = read(barePath(path));
  if (ignoreUriCase !== true || uri.is === "regex" || uri.is === "present")
    return matchesString(uri, bare);
  budget.spend(stepsToRead(uri.value));
  const wanted = uri.value.toLowerCase();
  const given = bare.toLowerCase();
  return uri.is === "exact" ? given === wanted : given.startsWith(wanted);
}

function matchesHeaders(match: HttpMatch, request: RequestView): boolean {
  if (match.headers !== undefined)
    for (const header of match.headers)
      if (!matchesHeader(header, request, read(request.header(header.name)))) return false;
  if (match.withoutHeaders !== undefined)
    for (const header of match.withoutHeaders)
      if (budget.isExceeded || isThere(header, request)) return false;
  return true;
}

/** For `withoutHeaders`, Istio treats an absent header as empty, except in a presence match. */
function isThere(header: NamedMatch, request: RequestView): boolean {
  const value = read(request.header(header.name));
  return matchesHeader(header, request, header.match.is === "present" ? value : (value ?? ""));
}

/** A repeated header matches if one of its lines does, as in Envoy 1.39 and later. */
function matchesHeader(
  { name, match }: NamedMatch,
  request: RequestView,
  joined: string | undefined,
): boolean {
  const lines = repeatedValues(request, name, joined);
  if (lines === undefined) return matchesString(match, joined);
  // Finding and joining a line costs more than comparing it.
  budget.spend(2 * lines.length);
  for (const line of lines) if (matchesString(match, line)) return true;
  return false;
}

function hasClaim({ path, match }: ClaimMatch, { user }: RequestView): boolean {
  const value = user && claimAt(user.claims, path);
  if (match.is === "present") return value !== undefined;
  return claimMatches(
    value,
    (text) => matchesString(match, text),
    (text) => match.is === "exact" && matchesString(match, text),
  );
}

/** True if some route of this port depends on the end user's token. */
export function routesByClaims(port: ServicePort): boolean {
  let usesClaims = claimPorts.get(port);
  if (usesClaims === undefined) {
    const views = [port, ...Object.values(port.inNamespace ?? {})];
    const matches = views.flatMap(({ httpRoutes }) => httpRoutes.flatMap((route) => route.matches));
    usesClaims = matches.some(
      ({ claims, withoutClaims }) => (claims ?? withoutClaims) !== undefined,
    );
    claimPorts.set(port, usesClaims);
  }
  return usesClaims;
}
const claimPorts = new WeakMap<ServicePort, boolean>();

const matchesQuery = (wanted: readonly NamedMatch[], path: string): boolean =>
  wanted.every(({ name, match }) => matchesString(match, queryValueOf(path, name)));

function matchesRegex(match: StringMatch & { is: "regex" }, value: string): boolean {
  if (budget.isExceeded) return false;
  const program = programs.of(match, match.value);
  // `apply` rejects such a regex, so only a damaged or foreign snapshot has one.
  if (program === "unusable") return budget.spend(Number.POSITIVE_INFINITY);
  return program.matches(value, budget);
}

const programs = new RegexCache(RegexProgram.compile);

const subnets = new WeakMap<readonly string[], AddressBlocks>();

function matchesTcp({ destinationCidrs }: TcpMatch, address: string): boolean {
  if (destinationCidrs === undefined) return true;
  let blocks = subnets.get(destinationCidrs);
  if (blocks === undefined) {
    blocks = addressBlocks(destinationCidrs);
    subnets.set(destinationCidrs, blocks);
  }
  return blocks.has(address);
}
