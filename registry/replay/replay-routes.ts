// Replays a recorded call through a list of routes, with the agent's own matchers. The outcome is
// known if all routes that may take the call lead to the same destinations.
import { isSameJson } from "#agent/base/same-json.ts";
import { every, some, type Truth } from "#agent/policy/authz/truth.ts";
import type { Endpoint } from "#agent/policy/clusters.ts";
import type { PeerAuthentications } from "#agent/policy/compile/services/peer-authentication.ts";
import type { GatewayTlsServer, VirtualHost } from "#agent/policy/gateway-ports.ts";
import { routeIn, tcpRouteIn } from "#agent/policy/lookup/match-route.ts";
import { headerReader, type RequestView } from "#agent/policy/request-view.ts";
import type { Destination, HttpMatch, HttpRoute, TcpRoute } from "#agent/policy/routing.ts";
import type { ServicePort, Snapshot } from "#agent/policy/snapshot.ts";
import { candidateRoutes } from "./candidate-routes.ts";
import { type KnownConnection, KnownRequest } from "./known-call.ts";
import { certain, dependsOn, isSameTarget, type Outcome, type OutcomePart } from "./outcome.ts";

export interface ReplaySnapshot extends Snapshot {
  /** The mTLS modes of other hosts' ports. Absent: they are not evaluated. */
  readonly peerAuthentications?: PeerAuthentications;
  /** Replay appends to it. */
  readonly used: UsedConfig[];
}

/** Configuration that may act on a call. `cluster` is an index, for a call without a route. */
export type UsedConfig =
  | { readonly route: HttpRoute | TcpRoute }
  | { readonly cluster: number | undefined }
  | { readonly servicePort: ServicePort }
  | { readonly virtualHost: VirtualHost }
  | Pick<GatewayTlsServer, "terms">;

export const NO_ROUTE = certain("unroutable", "no route matches");

const REDIRECTS_MAX = 8;
const REDIRECT_LOOP = certain("unroutable", "the redirects form a loop");
const DEAD_REDIRECT = certain("unroutable", "no route matches the target of the redirect");

/** Follows the redirects that return to the same routes, as a client would. */
export function replayHttpRoutes(
  snapshot: ReplaySnapshot,
  routes: readonly HttpRoute[],
  request: KnownRequest,
): Outcome {
  const first = matchRoute(snapshot, routes, request);
  let next = redirected(request, first);
  for (let redirects = 0; next !== undefined; redirects++) {
    if (redirects === REDIRECTS_MAX) return REDIRECT_LOOP;
    // The client's next request has its own entry in the record.
    const outcome = matchRoute({ ...snapshot, used: [] }, routes, next);
    if (outcome === NO_ROUTE) return DEAD_REDIRECT;
    next = redirected(next, outcome);
  }
  return first;
}

/** The client's next request, with unknown headers. Undefined: there is none, or it may go elsewhere. */
function redirected(request: KnownRequest, outcome: Outcome): KnownRequest | undefined {
  const action = outcome.is === "known" ? outcome.parts[0]?.redirect : undefined;
  if (action === undefined) return undefined;
  const {
    authority = request.authority,
    scheme = request.scheme,
    uri = request.recorded.path,
  } = action;
  const isSameOrigin =
    authority === request.authority && scheme === request.scheme && action.port === undefined;
  if (!isSameOrigin || action.prefixRewrite !== undefined) return undefined;
  const method = action.status >= 307 ? request.recorded.method : "GET";
  return new KnownRequest({
    ...request.recorded,
    method,
    path: uri?.split(/[?#]/)[0],
    nameBits: -1,
    hasQuery: true,
  });
}

const matchRoute = (
  snapshot: ReplaySnapshot,
  routes: readonly HttpRoute[],
  request: KnownRequest,
): Outcome =>
  firstMatch(
    snapshot,
    candidateRoutes(routes, request),
    (route) =>
      some(route.matches, (match) => every(testsOf(route, match), (test) => test(request))),
    (route) => actionOutcome(snapshot, route),
    () => NO_ROUTE,
  );

export function replayTcpRoutes(
  snapshot: ReplaySnapshot,
  routes: readonly TcpRoute[],
  { destination, serverName }: KnownConnection,
  otherwise = () => NO_ROUTE,
): Outcome {
  const truthOf = (route: TcpRoute): Truth =>
    some(route.matches, (match) => {
      if (match.serverNames !== undefined && serverName === undefined) return "the SNI";
      if (match.destinationCidrs !== undefined && destination === undefined)
        return "the dialled address";
      return (
        tcpRouteIn([{ ...route, matches: [match] }], destination ?? "", serverName || undefined) !==
        undefined
      );
    });
  const outcomeOf = ({ destinations }: TcpRoute) =>
    known(destinationParts(snapshot, destinations, 1));
  return firstMatch(snapshot, routes, truthOf, outcomeOf, otherwise);
}

export function clusterOutcome(snapshot: ReplaySnapshot, cluster: number | undefined): Outcome {
  snapshot.used.push({ cluster });
  return known([clusterPart(snapshot, cluster, 1)]);
}

/** A route belongs to one snapshot. */
const routeOutcomes = new WeakMap<HttpRoute | TcpRoute, Outcome>();

function firstMatch<Route extends HttpRoute | TcpRoute>(
  { used }: ReplaySnapshot,
  routes: readonly Route[],
  truthOf: (route: Route) => Truth,
  outcomeOf: (route: Route) => Outcome,
  otherwise: () => Outcome,
): Outcome {
  const possible: { attribute: string; matches: unknown; outcome: Outcome }[] = [];
  let matched: Outcome | undefined;
  for (const route of routes) {
    const truth = route.matches.length === 0 || truthOf(route);
    if (truth === false) continue;
    const outcome = routeOutcomes.getOrInsertComputed(route, () => outcomeOf(route));
    used.push({ route });
    if (truth === true) {
      matched = outcome;
      break;
    }
    possible.push({ attribute: truth, matches: route.matches, outcome });
  }
  const last = matched ?? otherwise();
  const other = possible.find(({ outcome }) => !isSameJson(outcome, last));
  return other === undefined ? last : dependsOn(other.attribute, [possible, last]);
}

type Test = (request: KnownRequest) => Truth;
const matchTests = new WeakMap<HttpMatch, readonly Test[]>();

/** Splits a match into one test for each condition. Each runs a route with only that condition. */
function testsOf(route: HttpRoute, match: HttpMatch): readonly Test[] {
  const cached = matchTests.get(match);
  if (cached !== undefined) return cached;
  const { uri, ignoreUriCase, headers = [], withoutHeaders = [], ...rest } = match;
  const matcherOf = (part: HttpMatch) => {
    const routes = [{ ...route, matches: [part] }];
    return (request: RequestView): boolean => routeIn(routes, request) !== undefined;
  };
  const testOf = (part: HttpMatch, missing: Test | undefined): Test => {
    const matches = matcherOf(part);
    return (request) => missing?.(request) || matches(request);
  };
  const header =
    (name: string): Test =>
    (request) =>
      request.mayHaveHeader(name) && `the header ${name}`;
  const tests = [
    pathTest(match, matcherOf({ uri, ignoreUriCase })),
    ...headers.map((one) => testOf({ headers: [one] }, header(one.name))),
    ...withoutHeaders.map((one) => testOf({ withoutHeaders: [one] }, header(one.name))),
    ...Object.entries(rest).flatMap(([name, value]) =>
      value === undefined ? [] : testOf({ [name]: value }, MISSING[name as OtherField]),
    ),
  ];
  matchTests.set(match, tests);
  return tests;
}

type OtherField = Exclude<keyof HttpMatch, "uri" | "ignoreUriCase" | "headers" | "withoutHeaders">;

/** For each field of a match: the attribute that it reads, if the record lacks it. */
const MISSING: Record<OtherField, ((request: KnownRequest) => string | false) | undefined> = {
  method: ({ recorded }) => recorded.method === undefined && "the method",
  authority: ({ recorded }) => recorded.authority === undefined && "the host",
  scheme: ({ recorded }) => recorded.scheme === undefined && "the scheme",
  queryParams: ({ recorded }) => recorded.hasQuery !== false && "the query",
  claims: ({ tokenRules }) => tokenRules.length > 0 && "the token",
  withoutClaims: ({ tokenRules }) => tokenRules.length > 0 && "the token",
  name: undefined,
  port: undefined,
  sourceLabels: undefined,
  sourceNamespace: undefined,
};

function pathTest(
  { uri, ignoreUriCase }: HttpMatch,
  matches: (request: RequestView) => boolean,
): Test {
  if (uri === undefined || uri.is === "present") return () => true;
  if (uri.is === "regex") return (request) => (request.isExact ? matches(request) : "the path");
  const pattern = {
    head: uri.value,
    tail: uri.is === "prefix" ? "" : undefined,
    ignoresCase: ignoreUriCase,
  };
  const view = { method: "", path: "", authority: "", scheme: "", ...headerReader([]) };
  const matchesPath = (path: string): boolean => {
    view.path = path;
    return matches(view);
  };
  return (request) => request.matchesPath(pattern, matchesPath);
}

function actionOutcome(snapshot: ReplaySnapshot, { action }: HttpRoute): Outcome {
  if (action.is !== "forward") {
    const { status } = action;
    const kind = status < 400 ? "passes" : "unroutable";
    const redirect = action.is === "redirect" ? { ...action, cors: undefined } : undefined;
    return known([
      { kind, share: 1, status, redirect, reason: `the route responds with ${status}` },
    ]);
  }
  const { percent = 0, status } = action.fault?.abort ?? {};
  return known([
    {
      kind: "unroutable",
      share: percent / 100,
      status,
      reason: `fault injection responds with ${status}`,
    },
    ...destinationParts(snapshot, action.destinations, 1 - percent / 100),
  ]);
}

/** Follows pickDestination(), and then a Rollout's current step. */
function destinationParts(
  snapshot: ReplaySnapshot,
  destinations: readonly Destination[],
  whole: number,
): OutcomePart[] {
  const total = destinations.reduce((sum, { weight }) => sum + weight, 0);
  if (total === 0) return [clusterPart(snapshot, destinations[0]?.cluster, whole)];
  return destinations.flatMap(({ cluster, weight, rollout }) => {
    const share = (whole * weight) / total;
    const shifted = rollout?.to ? (snapshot.rollouts?.[rollout.at]?.percent ?? 0) / 100 : 0;
    return [
      clusterPart(snapshot, cluster, share * (1 - shifted)),
      clusterPart(snapshot, rollout?.to?.cluster, share * shifted),
    ];
  });
}

function clusterPart(
  { clusters, services, endpoints, peerAuthentications }: ReplaySnapshot,
  index: number | undefined,
  share: number,
): OutcomePart {
  const cluster = clusters[index ?? -1];
  if (cluster === undefined)
    return { kind: "unroutable", share, reason: "the route's host, port or subset does not exist" };
  const { subset, isOriginalDst } = cluster;
  const to = { service: services[cluster.service]?.host ?? cluster.name, subset };
  if (cluster.endpoints.length === 0 && !isOriginalDst) {
    const reason = `${subset === undefined ? "" : `subset ${subset} of `}${to.service} has no endpoints`;
    return { kind: "unroutable", share, to, reason };
  }
  const usesMtls = cluster.endpoints.some((one) => endpoints[one]?.mesh !== undefined);
  const isStrict = (endpoint: Endpoint | undefined): boolean =>
    endpoint?.host !== undefined &&
    peerAuthentications?.modeOf(endpoint.namespace, endpoint.labels, endpoint.port) === "strict";
  if (!usesMtls && cluster.endpoints.some((at) => isStrict(endpoints[at])))
    return {
      kind: "unroutable",
      share,
      to,
      reason: `${to.service} requires mTLS, which the client does not use`,
    };
  return { kind: "passes", share, to, reason: "" };
}

/** Adds up the parts with the same target, and omits empty ones. */
function known(all: readonly OutcomePart[]): Outcome {
  const parts: OutcomePart[] = [];
  for (const part of all.filter(({ share }) => share > 0)) {
    const at = parts.findIndex((one) => isSameTarget(one, part));
    if (at < 0) parts.push(part);
    else parts[at] = { ...part, share: part.share + (parts[at]?.share ?? 0) };
  }
  return { is: "known", parts };
}
