// Replays a recorded call through a list of routes, with the agent's own matchers. The outcome is
// known if all routes that may take the call lead to the same destinations.
import { isSameJson } from "../../agent/base/same-json.ts";
import { routeIn, tcpRouteIn } from "../../agent/policy/lookup/match-route.ts";
import type { Destination, HttpMatch, HttpRoute, TcpRoute } from "../../agent/policy/routing.ts";
import type { Snapshot } from "../../agent/policy/snapshot.ts";
import { and, every, type KnownConnection, KnownRequest, some, type Truth } from "./known-call.ts";
import { certain, dependsOn, isSameTarget, type Outcome, type OutcomePart } from "./outcome.ts";

export const NO_ROUTE = certain("unroutable", "no route matches");

export const replayHttpRoutes = (
  snapshot: Snapshot,
  routes: readonly HttpRoute[],
  request: KnownRequest,
): Outcome =>
  firstMatch(
    routes,
    (route) => some(route.matches, (match) => matchTruth(route, match, request)),
    (route) => actionOutcome(snapshot, route),
    NO_ROUTE,
  );

export function replayTcpRoutes(
  snapshot: Snapshot,
  routes: readonly TcpRoute[],
  { destination, serverName }: KnownConnection,
  otherwise = NO_ROUTE,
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
  return firstMatch(routes, truthOf, outcomeOf, otherwise);
}

export const clusterOutcome = (snapshot: Snapshot, cluster: number | undefined): Outcome =>
  known([clusterPart(snapshot, cluster, 1)]);

/** A route belongs to one snapshot. */
const routeOutcomes = new WeakMap<HttpRoute | TcpRoute, Outcome>();

function firstMatch<Route extends HttpRoute | TcpRoute>(
  routes: readonly Route[],
  truthOf: (route: Route) => Truth,
  outcomeOf: (route: Route) => Outcome,
  otherwise: Outcome,
): Outcome {
  const possible: { attribute: string; matches: unknown; outcome: Outcome }[] = [];
  let last = otherwise;
  for (const route of routes) {
    const truth = route.matches.length === 0 || truthOf(route);
    if (truth === false) continue;
    const outcome = routeOutcomes.get(route) ?? outcomeOf(route);
    routeOutcomes.set(route, outcome);
    if (truth === true) {
      last = outcome;
      break;
    }
    possible.push({ attribute: truth, matches: route.matches, outcome });
  }
  const other = possible.find(({ outcome }) => !isSameJson(outcome, last));
  return other === undefined ? last : dependsOn(other.attribute, [possible, last]);
}

function matchTruth(route: HttpRoute, match: HttpMatch, request: KnownRequest): Truth {
  const { uri, ignoreUriCase, headers = [], withoutHeaders = [], ...rest } = match;
  const matches = (part: HttpMatch, view = request): boolean =>
    routeIn([{ ...route, matches: [part] }], view) !== undefined;
  const path = pathTruth(match, request, (one) =>
    matches({ uri, ignoreUriCase }, new KnownRequest({ path: one })),
  );
  if (path === false) return false;
  const header = (name: string, part: HttpMatch): Truth =>
    request.mayHaveHeader(name) ? `the header ${name}` : matches(part);
  const truths = [
    every(headers, (one) => header(one.name, { headers: [one] })),
    every(withoutHeaders, (one) => header(one.name, { withoutHeaders: [one] })),
    every(
      Object.entries(rest),
      ([name, value]) =>
        value === undefined ||
        MISSING[name as keyof typeof rest]?.(request) ||
        matches({ [name]: value }),
    ),
  ];
  return truths.reduce(and, path);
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

function pathTruth(
  { uri, ignoreUriCase }: HttpMatch,
  request: KnownRequest,
  matches: (path: string) => boolean,
): Truth {
  if (uri === undefined || uri.is === "present") return true;
  if (uri.is === "regex") return request.isExact ? matches(request.path) : "the path";
  const tail = uri.is === "prefix" ? "" : undefined;
  return request.matchesPath({ head: uri.value, tail, ignoresCase: ignoreUriCase }, matches);
}

function actionOutcome(snapshot: Snapshot, { action }: HttpRoute): Outcome {
  if (action.is !== "forward")
    return certain(
      action.status < 400 ? "passes" : "unroutable",
      `the route responds with ${action.status}`,
    );
  const { percent = 0, status } = action.fault?.abort ?? {};
  return known([
    { kind: "unroutable", share: percent / 100, reason: `fault injection responds with ${status}` },
    ...destinationParts(snapshot, action.destinations, 1 - percent / 100),
  ]);
}

/** Follows pickDestination(), and then a Rollout's current step. */
function destinationParts(
  snapshot: Snapshot,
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
  { clusters, services, endpoints }: Snapshot,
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
  return { kind: "passes", share, to, reason: "", tls: [usesMtls, cluster.tls] };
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
