// Compiles HTTPRoutes and GRPCRoutes for each host of a gateway's listeners, and for Service ports.
import type { HttpRouteSpec } from "#agent/api/gateway-api/http-route.ts";
import type { Sources } from "#agent/policy/compile/inputs/sources.ts";
import { gatewayClient } from "#agent/policy/compile/services/backend-tls.ts";
import type { PortSource, ServiceSource } from "#agent/policy/compile/services/services.ts";
import { wildcardMatches } from "#agent/policy/match/hosts.ts";
import type { HttpMatch, HttpRoute } from "#agent/policy/routing.ts";
import {
  type AttachedDeps,
  AttachedRoutes,
  commonHosts,
  hostSpecificity,
  type Route,
  routesForClient,
} from "./attached-routes.ts";
import { Backends, type BackendsDeps } from "./backends.ts";
import { asHttpRoute } from "./grpc-routes.ts";
import { byRank } from "./http-route-match.ts";
import { type RankedRoute, type RouteTarget, rankedRoutes } from "./http-route-rules.ts";
import { gatewayName, type Listener } from "./listeners.ts";
import type { Rollouts } from "./rollouts.ts";
import { reachable } from "./route-fields.ts";
import type { HostDrafts } from "./virtual-hosts.ts";

type HttpRouteRule = Route<HttpRouteSpec>;
interface RolloutDeps {
  readonly rollouts: Pick<Rollouts, "splitRoutes">;
}

export class HttpRoutes {
  readonly #attached: readonly AttachedRoutes<HttpRouteSpec>[];
  readonly #backends: Backends;
  readonly #deps: Pick<BackendsDeps, "grants" | "problems"> & RolloutDeps;

  constructor(
    { HTTPRoute, GRPCRoute }: Pick<Sources, "HTTPRoute" | "GRPCRoute">,
    deps: AttachedDeps & BackendsDeps & RolloutDeps,
  ) {
    const calls = GRPCRoute.map((one) => ({ ...one, spec: asHttpRoute(one.spec) }));
    this.#attached = [
      new AttachedRoutes("HTTPRoute", HTTPRoute, deps),
      new AttachedRoutes("GRPCRoute", calls, deps),
    ];
    this.#backends = new Backends(deps);
    this.#deps = deps;
  }

  at(listener: Listener): HttpRouteRule[] {
    return this.#attached.flatMap((one) => one.at(listener));
  }

  addTo(drafts: HostDrafts, listeners: readonly Listener[], called: RouteTarget): void {
    const { grants, problems, rollouts } = this.#deps;
    for (const listener of listeners) drafts.listen(listener.host, gatewayName(listener));
    const clientOf = ({ gateway }: Listener) => gatewayClient(gateway, grants, problems);
    for (const own of Map.groupBy(listeners, (one) => clientOf(one).certificate).values()) {
      const at = { ...called, gateway: own[0] && clientOf(own[0]) };
      const ranked = new Map<HttpRouteRule, RankedRoute[]>();
      for (const [name, { routes, gateways }] of this.#byHost(own, listeners)) {
        for (const one of routes)
          if (!ranked.has(one)) ranked.set(one, rankedRoutes(one, this.#backends, at));
        const found = [...routes].map((route) => ({
          route,
          exactness: hostSpecificity(route, name),
        }));
        const key = found.map(({ route, exactness: exact }) => `${exact} ${route.title}`).join();
        for (const { route } of found) problems.work?.spendOn(route.spec);
        const merges = merged(found, (one) => ranked.get(one) ?? []);
        drafts.add(name, key, rollouts.splitRoutes(merges, at), gateways);
      }
    }
  }

  /**
   * A request belongs only to the listener that matches its host most specifically. `all` is every
   * listener of the port.
   */
  #byHost(listeners: readonly Listener[], all: readonly Listener[]): Map<string, HostRoutes> {
    const found = new Map<string, HostRoutes>();
    const names = all.map(({ host }) => host);
    for (const listener of listeners)
      for (const route of this.at(listener))
        for (const name of commonHosts(route, listener)) {
          if (nearest(names, name) !== listener.host) continue;
          const host = found.getOrInsert(name, { routes: new Set(), gateways: new Set() });
          host.routes.add(route);
          host.gateways.add(gatewayName(listener));
        }
    return found;
  }

  /** The routes for a client in the mesh, or undefined if none of the port's routes applies to it. */
  ofService(
    index: number,
    service: ServiceSource,
    port: PortSource,
    clientNamespace: string,
  ): HttpRoute[] | undefined {
    const attached = this.#attached.flatMap((one) => one.ofService(index, port));
    if (attached.length === 0) return undefined;
    const { routes, isConsumer } = routesForClient(attached, clientNamespace, service);
    if (routes.length === 0) return undefined;
    for (const route of routes) this.#deps.problems.work?.spendOn(route.spec);
    const at = { port: port.port, clientNamespace, isConsumer, service: index };
    return merged(
      routes.map((route) => ({ route, exactness: 0 })),
      (one) => rankedRoutes(one, this.#backends, at),
    );
  }

  hasConsumerRoutes(client: string, service?: number): boolean {
    return this.#attached.some((one) => one.hasConsumerRoutes(client, service));
  }
}

interface HostRoutes {
  readonly routes: Set<HttpRouteRule>;
  readonly gateways: Set<string>;
}

interface CalledRoute {
  readonly route: HttpRouteRule;
  /** How specifically the route matches the called host. */
  readonly exactness: number;
}

/**
 * Merges the rules of several routes into one ranked list. If both kinds are present, gRPC calls
 * try the GRPCRoutes first, and other requests skip them.
 */
function merged(
  called: readonly CalledRoute[],
  rankedOf: (route: HttpRouteRule) => readonly RankedRoute[],
): HttpRoute[] {
  const isMixed = new Set(called.map(({ route }) => route.kind)).size > 1;
  const all = called.flatMap(({ route: one, exactness: exact }) => {
    const isGrpcOnly = isMixed && one.kind === "GRPCRoute";
    return rankedOf(one).map(({ rank, route }) => ({
      rank: [isGrpcOnly ? 1 : 0, exact, ...rank],
      route: isGrpcOnly ? onlyGrpc(route) : route,
    }));
  });
  return reachable(all.sort((a, b) => byRank(a.rank, b.rank)).map(({ route }) => route));
}

const GRPC = {
  name: "content-type",
  match: { is: "regex", value: "application/grpc(?:[+;].*)?" },
} as const;
const onlyGrpc = (route: HttpRoute): HttpRoute => ({
  ...route,
  matches: (route.matches.length === 0 ? [{}] : route.matches).map((match: HttpMatch) => ({
    ...match,
    headers: [...(match.headers ?? []), GRPC],
  })),
});

/** The listener host that matches the name most specifically. */
function nearest(hosts: readonly string[], name: string): string | undefined {
  if (hosts.includes(name)) return name;
  const above = hosts.filter((host) => wildcardMatches(host, name));
  return above.reduce((best, host) => (host.length > best.length ? host : best), above[0] ?? "");
}
