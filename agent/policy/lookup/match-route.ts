// Matches requests and connections against routes, with Istio's VirtualService semantics. The first
// match wins.
// https://istio.io/latest/docs/reference/config/networking/virtual-service/#HTTPMatchRequest

import { RE2JS } from "re2js";
import { unreachable } from "../../base/assert.ts";
import { toByteString } from "../../base/bytes.ts";
import { claimAt, claimMatches } from "../end-user.ts";
import { type AddressBlocks, addressBlocks } from "../match/address-block.ts";
import { wildcardMatches } from "../match/hosts.ts";
import { type RequestView, repeatedValues } from "../request-view.ts";
import type {
  ClaimMatch,
  Destination,
  HttpMatch,
  HttpRoute,
  NamedMatch,
  StringMatch,
  TcpMatch,
  TcpRoute,
} from "../routing.ts";
import type { ServicePort } from "../snapshot.ts";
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

/** Returns the first matching route. */
export function routeIn(routes: readonly HttpRoute[], request: RequestView): HttpRoute | undefined {
  for (const route of routes) {
    if (route.matches.length === 0) return route;
    for (const match of route.matches) if (matchesHttp(match, request)) return route;
  }
  return undefined;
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
      const matchesName = match.serverNames === undefined || isNamed(match, serverName);
      if (matchesName && matchesTcp(match, address)) return route;
    }
  }
  return undefined;
}

/**
 * Routes by SNI, which is in lower case or undefined. Returns undefined if no route matches. Use it
 * only if tlsRoutesFor() returns routes.
 */
export function routeTls(
  routes: readonly TcpRoute[],
  serverName: string | undefined,
  address: string,
): TcpRoute | undefined {
  for (const route of routes)
    for (const match of route.matches)
      if (isNamed(match, serverName) && matchesTcp(match, address)) return route;
  return undefined;
}

const isNamed = ({ serverNames = [] }: TcpMatch, name: string | undefined): boolean =>
  serverNames.some(
    (pattern) =>
      pattern === "*" ||
      (name !== undefined && (pattern === name || wildcardMatches(pattern, name))),
  );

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
export function matchesHttp(match: HttpMatch, request: RequestView): boolean {
  return (
    matchesText(match.method, request.method) &&
    matchesUri(match, request.path) &&
    matchesHeaders(match, request) &&
    matchesText(match.authority, request.authority) &&
    matchesText(match.scheme, request.scheme) &&
    (match.queryParams === undefined || matchesQuery(match.queryParams, request.path)) &&
    (match.claims === undefined || match.claims.every((one) => hasClaim(one, request))) &&
    !match.withoutClaims?.some((one) => hasClaim(one, request))
  );
}

const matchesText = (match: StringMatch | undefined, value: string): boolean =>
  match === undefined || matchesString(match, value);

export function matchesString(match: StringMatch, value: string | undefined): boolean {
  if (value === undefined) return false;
  switch (match.is) {
    case "exact":
      return value === match.value;
    case "prefix":
      return value.startsWith(match.value);
    case "regex":
      return regexOf(match)?.matches(toByteString(value)) ?? false;
    case "present":
      return true;
    default:
      return unreachable(match);
  }
}

function matchesUri({ uri, ignoreUriCase }: HttpMatch, path: string): boolean {
  if (uri === undefined) return true;
  const query = path.indexOf("?");
  const bare = query < 0 ? path : path.slice(0, query);
  if (ignoreUriCase !== true || uri.is === "regex" || uri.is === "present")
    return matchesString(uri, bare);
  const wanted = uri.value.toLowerCase();
  const given = bare.toLowerCase();
  return uri.is === "exact" ? given === wanted : given.startsWith(wanted);
}

function matchesHeaders(match: HttpMatch, request: RequestView): boolean {
  if (match.headers !== undefined)
    for (const header of match.headers)
      if (!matchesHeader(header, request, request.header(header.name))) return false;
  if (match.withoutHeaders !== undefined)
    for (const header of match.withoutHeaders) if (isThere(header, request)) return false;
  return true;
}

/** For `withoutHeaders`, Istio treats an absent header as empty, except in a presence match. */
function isThere(header: NamedMatch, request: RequestView): boolean {
  const value = request.header(header.name);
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
  for (const line of lines) if (matchesString(match, line)) return true;
  return false;
}

function hasClaim({ path, match }: ClaimMatch, { user }: RequestView): boolean {
  const value = user && claimAt(user.claims, path);
  if (match.is === "present") return value !== undefined;
  return claimMatches(value, (text) => matchesString(match, text));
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

function matchesQuery(wanted: readonly NamedMatch[], path: string): boolean {
  const query = queryOf(path);
  return wanted.every(({ name, match }) => matchesString(match, queryValue(query, name)));
}

function queryOf(path: string): string {
  const at = path.indexOf("?");
  return at < 0 ? "" : path.slice(at + 1);
}

/** Returns undefined if the path has no parameter of that name. */
export const queryValueOf = (path: string, name: string): string | undefined =>
  queryValue(queryOf(path), name);

/** Returns the first value of that name without percent-decoding, as Envoy does. */
function queryValue(query: string, name: string): string | undefined {
  for (const pair of query.split("&")) {
    const equals = pair.indexOf("=");
    if ((equals < 0 ? pair : pair.slice(0, equals)) !== name || pair === "") continue;
    return equals < 0 ? "" : pair.slice(equals + 1);
  }
  return undefined;
}

/** Keyed by the match object, so that compiled regexes are freed with their snapshot. */
const regexes = new WeakMap<StringMatch, RE2JS | "invalid">();

function regexOf(match: StringMatch & { is: "regex" }): RE2JS | undefined {
  let known = regexes.get(match);
  if (known === undefined) {
    known = compileRegex(match.value) ?? "invalid";
    regexes.set(match, known);
  }
  return known === "invalid" ? undefined : known;
}

/**
 * Returns undefined for invalid RE2, which then never matches. The parser rejects such resources,
 * but a foreign snapshot must not stop traffic.
 */
function compileRegex(pattern: string): RE2JS | undefined {
  try {
    return RE2JS.compile(toByteString(pattern));
  } catch {
    return undefined;
  }
}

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
