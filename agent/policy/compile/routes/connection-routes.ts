// Compiles TCPRoutes, TLSRoutes and UDPRoutes for gateway listeners and for Service ports.
import type {
  TcpRouteSpec,
  TlsRouteSpec,
  UdpRouteSpec,
} from "#agent/api/gateway-api/connection-route.ts";
import type { Sources } from "#agent/policy/compile/inputs/sources.ts";
import { gatewayClient } from "#agent/policy/compile/services/backend-tls.ts";
import type { ServiceSource } from "#agent/policy/compile/services/services.ts";
import { NO_HEADERS } from "#agent/policy/default-route.ts";
import type { Destination, TcpMatch, TcpRoute } from "#agent/policy/routing.ts";
import {
  type AttachedDeps,
  AttachedRoutes,
  commonHosts,
  EXACT,
  hostSpecificity,
  type Route,
  routesForClient,
} from "./attached-routes.ts";
import { type BackendClient, Backends, type BackendsDeps } from "./backends.ts";
import { byRank } from "./http-route-match.ts";
import type { Listener } from "./listeners.ts";

type ConnectionRoute = Route<TcpRouteSpec & TlsRouteSpec>;

export class ConnectionRoutes {
  readonly #tcp: AttachedRoutes<TcpRouteSpec>;
  readonly #tls: AttachedRoutes<TlsRouteSpec>;
  readonly #udp: AttachedRoutes<UdpRouteSpec>;
  readonly #backends: Backends;
  readonly #deps: Pick<BackendsDeps, "grants" | "problems">;

  constructor(
    { TCPRoute, TLSRoute, UDPRoute }: Pick<Sources, "TCPRoute" | "TLSRoute" | "UDPRoute">,
    deps: AttachedDeps & BackendsDeps,
  ) {
    this.#tcp = new AttachedRoutes("TCPRoute", TCPRoute, deps);
    this.#tls = new AttachedRoutes("TLSRoute", TLSRoute, deps);
    this.#udp = new AttachedRoutes("UDPRoute", UDPRoute, deps);
    this.#backends = new Backends(deps);
    this.#deps = deps;
  }

  at(listener: Listener, clientNamespace: string): TcpRoute[] {
    const { grants, problems } = this.#deps;
    const isTerminated = listener.spec.tls?.mode !== "Passthrough"; // With passthrough, clients bring their own TLS.
    const gateway = isTerminated ? gatewayClient(listener.gateway, grants, problems) : undefined;
    const caller = { clientNamespace, gateway };
    const byName = this.#tls.at(listener).flatMap((route) =>
      commonHosts(route, listener).map((name) => ({
        rank: [name.startsWith("*") ? name.length : EXACT, hostSpecificity(route, name)],
        route: this.#compile(route, { serverNames: [name] }, caller),
      })),
    );
    return [
      ...byName.sort((a, b) => byRank(a.rank, b.rank)).map(({ route }) => route),
      ...this.#tcp.at(listener).map((route) => this.#compile(route, undefined, caller)),
    ];
  }

  /** The routes of a UDP listener. */
  datagramsAt(listener: Listener, clientNamespace: string): TcpRoute[] {
    return this.#udp
      .at(listener)
      .map((route) => this.#compile(route, undefined, { clientNamespace }));
  }

  /** The routes for clients in the mesh. They come before the Service's default route. */
  ofService(
    index: number,
    service: ServiceSource,
    port: { readonly port: number; readonly name: string },
    clientNamespace: string,
  ): { readonly tcp: TcpRoute[]; readonly tls: TcpRoute[] } {
    const compiled = (
      attached: readonly ConnectionRoute[],
      matchOf: (route: ConnectionRoute) => TcpMatch,
    ): TcpRoute[] => {
      const { routes, isConsumer } = routesForClient(attached, clientNamespace, service);
      return routes.map((one) => this.#compile(one, matchOf(one), { clientNamespace, isConsumer }));
    };
    return {
      tcp: compiled(this.#tcp.ofService(index, port), () => ({})),
      tls: compiled(this.#tls.ofService(index, port), ({ spec }) => ({
        serverNames: spec.hostnames ?? ["*"],
      })),
    };
  }

  hasConsumerRoutes(client: string, service?: number): boolean {
    return [this.#tcp, this.#tls].some((one) => one.hasConsumerRoutes(client, service));
  }

  /** The share of an unresolved backend is rejected. */
  #compile(route: ConnectionRoute, match: TcpMatch = {}, caller: BackendClient): TcpRoute {
    const [{ name, backendRefs } = { name: undefined, backendRefs: [] }] = route.spec.rules;
    const destinations = backendRefs.map((ref, i): Destination => {
      const path = `spec.rules[0].backendRefs[${i}]`;
      const cluster = this.#backends.find(route, ref, path, caller);
      return { cluster, weight: ref.weight ?? 1, headers: NO_HEADERS };
    });
    return {
      name: `${route.namespace}/${route.name}:${name ?? 0}`,
      matches: Object.keys(match).length === 0 ? [] : [match],
      destinations: destinations.filter(({ weight }) => weight > 0),
    };
  }
}
