// Looks up the virtual host of a request on a gateway port.

import type { AuthzInput, GatewayRoutes } from "#agent/policy/authz/attributes.ts";
import {
  type GatewayDatagrams,
  type GatewayHttp,
  type GatewayPort,
  tlsServerFor,
  type VirtualHost,
} from "#agent/policy/gateway-ports.ts";
import { bareHost } from "#agent/policy/match/hosts.ts";
import type { RequestView } from "#agent/policy/request-view.ts";
import { HostTable } from "./host-table.ts";
import { PrefixRewrites } from "./prefix-rewrites.ts";

/** Matches the exact name first, then the longest wildcard. */
class VirtualHosts implements GatewayRoutes {
  readonly hasAuthorizers: boolean;
  readonly #rewrites = new Map<VirtualHost, PrefixRewrites>();
  readonly #byName = new HostTable<VirtualHost>();
  /** Caches the last lookup, because most clients of a gateway request the same host. */
  #authority: string | undefined;
  #found: VirtualHost | undefined;

  constructor(hosts: readonly VirtualHost[]) {
    for (const host of hosts) for (const name of host.names) this.#byName.set(name, host);
    this.hasAuthorizers = hosts.some(({ routes }) => routes.some(({ authorizer }) => authorizer));
  }

  /** `authority`: Host or :authority as it was sent, with or without a port. */
  find(authority: string): VirtualHost | undefined {
    if (authority !== this.#authority) {
      this.#found = this.#byName.find(bareHost(authority), itself);
      this.#authority = authority;
    }
    return this.#found;
  }

  gatewaysFor(authority = ""): readonly string[] {
    return this.find(authority)?.gateways ?? NONE;
  }

  equivalentPaths(request: RequestView): readonly string[] {
    const host = this.find(request.authority);
    if (host === undefined) return NONE;
    let rewrites = this.#rewrites.get(host);
    if (rewrites === undefined) {
      rewrites = new PrefixRewrites(host.routes);
      this.#rewrites.set(host, rewrites);
    }
    return rewrites.equivalentPaths(request);
  }
}

const NONE: readonly string[] = [];
const itself = (host: VirtualHost): VirtualHost => host;

const known = new WeakMap<GatewayHttp, VirtualHosts>();
/** Returns the index, which is built once and shared by all clients. */
export function virtualHostsOf(http: GatewayHttp): VirtualHosts {
  const hosts = known.get(http) ?? new VirtualHosts(http.hosts);
  known.set(http, hosts);
  return hosts;
}

/** The routes of the server that a client reaches. Undefined if no server has its SNI. */
export function gatewayRoutes(
  gateway: GatewayPort | GatewayDatagrams,
  isMember: boolean,
  serverName: string | undefined,
): GatewayRoutes | undefined {
  const port = "serves" in gateway ? (isMember && gateway.members) || gateway.serves : gateway;
  const server = "servers" in port ? tlsServerFor(port, serverName)?.serves : port;
  if (server === undefined) return undefined;
  if ("hosts" in server) return virtualHostsOf(server);
  const { gateways = NONE } = server;
  return { gatewaysFor: () => gateways, equivalentPaths: () => NONE };
}

/** Adds the routes to a recorded or simulated call, if it reaches one of these ports. */
export function withGatewayRoutes<Input extends AuthzInput>(
  input: Input,
  gateways: readonly GatewayPort[] = [],
): Input {
  const { caller, destination, request, serverName } = input;
  if (!destination.isGateway) return input;
  const atPort = gateways.filter(({ at }) => at.appPort === destination.port);
  const gateway = atPort.find(({ at }) => at.appAddress === destination.address) ?? atPort[0];
  const name = serverName ?? (request && bareHost(request.authority));
  const routes = gateway && gatewayRoutes(gateway, caller.identity !== undefined, name);
  return { ...input, destination: { ...destination, routes } };
}
